// The locks of one job. They fence its transaction, and end with its commit or failure.

import { randomUUID } from "node:crypto";
import { fenceWords } from "./arguments.js";
import { DeadlockError, FencedError, lacksRoom, LockLostError, UsageError } from "./errors.js";
import { now } from "./io/time.js";
import { type Claim, claimOf, type LockLease, type LockTable } from "./lock-table.js";
import type { JobLockOptions } from "./options.js";
import type { Word } from "./protocol/frames.js";

export class JobLocks {
  readonly #table: LockTable;
  readonly #checkShard: (claim: Claim) => Promise<void> | undefined;
  // With one owner for all, the cluster can detect a deadlock.
  readonly #owner = randomUUID();
  #ended = new AbortController();
  readonly #requested = new Map<string, { mode: string; lease: Promise<LockLease> }>();
  readonly #held: LockLease[] = [];
  readonly #refusals = new Set<unknown>();
  #waits = 0;
  #waitingSince = 0;
  #waited = 0;

  constructor(table: LockTable, checkShard: (claim: Claim) => Promise<void> | undefined) {
    this.#checkShard = checkShard;
    this.#table = table;
  }

  get isWaiting(): boolean {
    return this.#waits > 0;
  }

  get isInUse(): boolean {
    return this.isWaiting || this.#held.length > 0;
  }

  /** Returns how long the job has waited for locks. Waits that overlap count once. */
  waitedUntil(time: number): number {
    return this.#waited + (this.isWaiting ? time - this.#waitingSince : 0);
  }

  /** Returns whether a handler's error comes from these locks, and so is no failure. */
  explains(error: unknown): boolean {
    if (!(error instanceof FencedError || error instanceof LockLostError))
      return error instanceof DeadlockError;
    return this.#held.some((lease) => this.#table.lossOf(lease) !== undefined);
  }

  /** Returns whether a full node has refused a lock with this error. */
  lackedRoom(error: unknown): boolean {
    return this.#refusals.has(error);
  }

  acquire(name: string, options: JobLockOptions, ttl: number): Promise<LockLease> {
    const { signal } = this.#ended;
    const claim = claimOf("job", name, { ...options, owner: this.#owner, signal }, ttl, Infinity);
    const mode = claim.mode.join(" ").toLowerCase() || "exclusive";
    const first = this.#requested.get(name);
    if (first?.mode === mode) return first.lease;
    if (first) {
      throw new UsageError(
        `the job cannot change the lock ${JSON.stringify(name)} from ${first.mode} to ${mode}; ` +
          "use the same mode in each call of job.lock",
      );
    }
    const lease = this.#acquire(claim);
    this.#requested.set(name, { mode, lease });
    lease.catch(() => this.#requested.delete(name));
    return lease;
  }

  /** Returns the commands that the job's transaction needs. */
  commands(): Word[][] {
    return this.#held.flatMap((lease) => [fenceWords(lease), lease.unlock()]);
  }

  /** The first `count` commands of `commands` have committed. */
  onCommit(count: number): void {
    for (const lease of this.#held.splice(0, count / 2)) this.#table.forget(lease);
  }

  /** Calls that still wait throw `reason`. The handler may still run, so it keeps its locks. */
  endWaits(reason: Error): void {
    this.#ended.abort(reason);
  }

  /** Also releases the locks. */
  end(reason: Error): void {
    this.endWaits(reason);
    this.release();
  }

  /** Afterwards, the job can take its locks again. */
  release(): void {
    // The wait of a failed step would count as a lock outside of the steps, and prevent the undo.
    if (this.isWaiting && !this.#ended.signal.aborted) {
      this.endWaits(new LockLostError("the step that has asked for this lock has ended"));
      this.#ended = new AbortController();
    }
    this.#requested.clear();
    for (const lease of this.#held.splice(0)) this.#table.discard(lease);
  }

  async #acquire(claim: Claim): Promise<LockLease> {
    const { signal } = this.#ended;
    if (this.#waits++ === 0) this.#waitingSince = now();
    try {
      await this.#checkShard(claim);
      signal.throwIfAborted();
      const lease = await this.#table.acquireOrThrow(claim);
      if (signal.aborted) this.#table.discard(lease);
      signal.throwIfAborted();
      this.#held.push(lease);
      return lease;
    } catch (error) {
      if (lacksRoom(error)) this.#refusals.add(error);
      throw error;
    } finally {
      if (--this.#waits === 0) this.#waited += now() - this.#waitingSince;
    }
  }
}

/** The promise of `job.lock` or a step. It is in `ignored` until someone asks for its result. */
export class JobCall<T> extends Promise<T> {
  static override readonly [Symbol.species] = Promise;
  #ignored: Set<unknown> | undefined;

  static of<T>(result: Promise<T>, ignored: Set<unknown>): Promise<T> {
    const call = new JobCall<T>((resolve) => resolve(result));
    // An ignored call fails its job, and must not end the process.
    call.catch(() => undefined);
    call.#ignored = ignored.add(call);
    return call;
  }

  /** Like `of`, for a call that has its value already. The value must be no promise. */
  static ofValue<T>(value: T, ignored: Set<unknown>): Promise<T> {
    const call = new JobCall<T>((resolve) => resolve(value));
    call.#ignored = ignored.add(call);
    return call;
  }

  // For a subclass of Promise, `await` calls this too.
  override then<A = T, B = never>(
    onValue?: ((value: T) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.#ignored?.delete(this);
    return super.then(onValue, onError);
  }
}
