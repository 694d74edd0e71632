// The locks of one job. They fence its transaction, and end with its commit or failure.

import { randomUUID } from "node:crypto";
import { fenceWords } from "../arguments.js";
import { DeadlockError, FencedError, lacksRoom, LockLostError, UsageError } from "../errors.js";
import { now } from "../io/time.js";
import { type Claim, claimOf, type LockLease, type LockTable, waitsForItself } from "../lock-table.js";
import type { JobLockOptions } from "../options.js";
import type { Word } from "../protocol/frames.js";

/** Checks a claim, and waits for its lock. */
export interface LockSource {
  checkShard(claim: Claim): Promise<void> | undefined;
  acquire(claim: Claim): Promise<LockLease>;
}

export class JobLocks {
  readonly #table: LockTable;
  readonly #source: LockSource;
  // All locks of a job have one owner, so that the cluster can detect a deadlock.
  readonly #owner: string;
  #ended = new AbortController();
  readonly #requested = new Map<string, { mode: string; lease: Promise<LockLease> }>();
  readonly #held: LockLease[] = [];
  readonly #refusals = new Set<unknown>();
  /** When each call that waits would give up. */
  readonly #waits = new Map<Claim, number>();
  #waitingSince = 0;
  #waited = 0;

  constructor(table: LockTable, jobId: number, source: LockSource) {
    // The id leads an operator from a lock to its job.
    this.#owner = `job-${jobId}-${randomUUID().replaceAll("-", "")}`;
    this.#source = source;
    this.#table = table;
  }

  get held(): readonly LockLease[] {
    return this.#held;
  }

  get isWaiting(): boolean {
    return this.#waits.size > 0;
  }

  waitsUntil(time: number): boolean {
    return [...this.#waits.values()].some((endsAt) => endsAt >= time);
  }

  /** A lock that the job still waits for counts too. */
  get holdsAny(): boolean {
    return this.isWaiting || this.#held.length > 0;
  }

  /** Returns how long the job has waited for locks. Waits that overlap count once. */
  waitedUntil(time: number): number {
    return this.#waited + (this.isWaiting ? time - this.#waitingSince : 0);
  }

  /** Precedes `explains`, because the refusal of a fenced write can arrive before the news of the loss. */
  verify(error: unknown): Promise<unknown> | undefined {
    if (!(error instanceof FencedError) || this.#held.length === 0) return undefined;
    return Promise.all(this.#held.map((lease) => this.#table.verify(lease)));
  }

  /** Returns whether a handler's error comes from these locks, and so is no failure. */
  explains(error: unknown): boolean {
    // A function of Node.js that has got the lock's signal wraps its reason.
    if (error instanceof Error && error.name === "AbortError") error = error.cause;
    if (!(error instanceof FencedError || error instanceof LockLostError))
      return error instanceof DeadlockError && !waitsForItself(error);
    return this.#held.some((lease) => this.#table.lossOf(lease) !== undefined);
  }

  /** Returns whether a full node has refused a lock with this error. */
  lackedRoom(error: unknown): boolean {
    return this.#refusals.has(error);
  }

  take(name: string, options: JobLockOptions, ttl: number): Promise<LockLease> {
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
    // A second listener on one promise would hide the outer locks.
    const lease = this.#acquire(claim).catch((error) => {
      this.#requested.delete(name);
      throw error;
    });
    this.#requested.set(name, { mode, lease });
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
    if (!this.isWaiting) this.#waitingSince = now();
    this.#waits.set(claim, now() + claim.wait);
    try {
      await this.#source.checkShard(claim);
      signal.throwIfAborted();
      const lease = await this.#source.acquire(claim);
      if (signal.aborted) this.#table.discard(lease);
      signal.throwIfAborted();
      this.#held.push(lease);
      return lease;
    } catch (error) {
      if (lacksRoom(error)) this.#refusals.add(error);
      throw error;
    } finally {
      this.#waits.delete(claim);
      if (!this.isWaiting) this.#waited += now() - this.#waitingSince;
    }
  }
}
