// The durable steps of one delivery. docs/coding/writing-a-library.md has the rules.
//
// Invariant: once `end` is set, the delivery ends with it, whatever the handler does afterwards.

import {
  ClosedError,
  ConflictError,
  FencedError,
  hasCause,
  hasCode,
  InDoubtError,
  JobGoneError,
  lacksRoom,
  messageOf,
  RefusedError,
  StepFailedError,
  TooLargeError,
  UnavailableError,
  UsageError,
  WaitTimeoutError,
} from "./errors.js";
import type { Hooks } from "./hooks.js";
import { decodeValue, encodeValue, keyOf, shorten, TIMED_OUT } from "./job-format.js";
import type { Nack } from "./job-nacks.js";
import { type JobLease, Reject, type StepCalls, Suspended } from "./job.js";
import { receipt } from "./messages.js";
import type { RawReply, Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";
import { execReplies } from "./transaction.js";

const NAME_BYTES_MAX = 256;
const JOINED_MAX = 1024;
const FAILED = "error:";

/** What steps need from their worker. */
export interface StepCrew {
  readonly hooks: Hooks;
  readonly stop: AbortSignal;
  hasLevel4: boolean;
  /** Repeats a request while it finds no room. */
  write(lease: JobLease, nextRequest: () => Request): Promise<RawReply>;
  /** Each of these three logs the error, and says how the job returns. */
  onFailure(lease: JobLease, error: unknown): Nack | undefined;
  afterLackOfRoom(lease: JobLease, error: unknown): Nack;
  afterLostLock(lease: JobLease, error: unknown): Nack;
}

/** A map of QSTEPS. */
export interface Entry {
  kind: Buffer;
  name: Buffer;
  state: Buffer;
  value: Buffer | null;
  topic: Buffer | null;
  id: number | null;
}

function failure(name: string, reason: string): StepFailedError {
  return new StepFailedError(`${JSON.stringify(name)} has failed: ${reason}`, reason);
}

function isFailure(stored: Buffer): boolean {
  return stored.toString("latin1", 0, FAILED.length) === FAILED;
}

export class Steps implements StepCalls {
  end: { outcome: Nack | undefined; error: unknown } | undefined;
  mayHaveWaited = false;
  runningCalls = 0;
  readonly #lease: JobLease;
  readonly #crew: StepCrew;
  readonly #steps = new Map<string, Buffer>();
  /** Signals and children, by their kind and name. */
  readonly #entries = new Map<string, Entry>();
  readonly #names = new Set<string>();
  #isLoaded: boolean;
  /** An error that the handler has caught if another call follows. */
  #thrown: { name: string; reason: string } | undefined;
  #mayOverlap = false;
  #preparation: Promise<void> | undefined;

  constructor(lease: JobLease, crew: StepCrew) {
    this.#lease = lease;
    this.#crew = crew;
    this.#isLoaded = crew.hasLevel4 && !lease.row.steps;
  }

  step(name: string, work: () => unknown): Promise<unknown> {
    return this.#call(name, false, async () => {
      if (!this.#steps.has(name)) await this.#run(name, work);
      return this.#valueOfStep(name);
    });
  }

  wait(name: string, awaited: Word[]): Promise<unknown> {
    return this.#call(name, false, async () => {
      if (this.#isOpen("signal", name)) await this.#wait(awaited);
      const { state, value } = this.#entries.get(`signal:${name}`)!;
      if (awaited[0] === "SLEEP") return undefined;
      if (String(state) !== "timeout" && !value?.equals(TIMED_OUT)) return value && decodeValue(name, value);
      this.#thrown = { name, reason: "the signal has not come in time" };
      throw new WaitTimeoutError(`the signal ${JSON.stringify(name)} has not come in time`);
    });
  }

  spawn(name: string, words: Word[], headers: number): Promise<number> {
    return this.#call(name, true, async () => {
      const known = this.#entries.get(`child:${name}`)?.id;
      if (known) return known;
      const id = await this.#crew.hooks
        .around([{ words, headers }], (rewrite) =>
          this.#write(() =>
            this.#request([...(rewrite?.(words) ?? words), "PARENT", ...this.#delivery(), name]),
          ),
        )
        .catch((error) => this.#throwRefusal(error));
      this.#noteProgress(id);
      return id as number;
    });
  }

  join(names: string[]): Promise<void> {
    return this.#call(undefined, false, () => this.#join(names));
  }

  result(name: string): Promise<unknown> {
    return this.#call(undefined, false, async () => {
      await this.#join([name]);
      if (!this.#steps.has(name)) {
        const entry = this.#entries.get(`child:${name}`)!;
        if (String(entry.state) === "failed") {
          this.#thrown = { name, reason: String(entry.value) };
          throw failure(name, this.#thrown.reason);
        }
        if (entry.value) return decodeValue(name, entry.value);
        await this.#adoptResultKey(name, entry);
      }
      return this.#valueOfStep(name);
    });
  }

  async #call<T>(name: string | undefined, mayOverlap: boolean, work: () => Promise<T>): Promise<T> {
    this.#checkRunning();
    if (this.#crew.stop.aborted) throw this.#endWith(new Suspended("the worker stops"), { keep: true });
    const misuse = this.#misuse(name, mayOverlap);
    if (misuse) throw this.#fail(new Reject(misuse));
    if (name !== undefined) this.#names.add(name);
    this.#mayOverlap = mayOverlap;
    this.runningCalls++;
    try {
      // Of spawns that overlap, only one prepares.
      await (this.#preparation ??= this.#prepare().finally(() => (this.#preparation = undefined)));
      return await work();
    } finally {
      this.runningCalls--;
    }
  }

  #misuse(name: string | undefined, mayOverlap: boolean): string | undefined {
    const { job, row, locks } = this.#lease;
    if ((job.group ?? "default") !== "default" || row.topic !== undefined)
      return "neither dead letters nor other groups than default have steps; publish a job for this";
    if (this.runningCalls > 0 && !(mayOverlap && this.#mayOverlap))
      return "steps, waits and joins run one at a time; do not nest them, and await each";
    if (locks?.isInUse)
      return "the job holds a lock outside of its steps; call job.lock inside the step that needs it";
    if (name === undefined) return undefined;
    if (this.#names.has(name))
      return `the name ${JSON.stringify(name)} is used twice; in a loop, put a number into it`;
    const bytes = Buffer.byteLength(name);
    if (bytes === 0 || bytes > NAME_BYTES_MAX)
      return `a name must have 1 to ${NAME_BYTES_MAX} bytes, not ${bytes}`;
    // Otherwise the name would not be found among the stored ones.
    return Buffer.from(name).toString() === name
      ? undefined
      : "a name must not have half of a surrogate pair";
  }

  #checkRunning(): void {
    const lease = this.#lease;
    if (this.end) throw this.end.error;
    if (lease.loss !== undefined) throw lease.error(lease.loss);
    if (lease.job.isSealed)
      throw new UsageError("the handler of this job has ended; is an await missing in it?");
  }

  async #prepare(): Promise<void> {
    if (!this.#isLoaded) await this.#load();
    if (this.#thrown && !this.#steps.has(this.#thrown.name)) {
      const { name, reason } = this.#thrown;
      await this.#store(name, FAILED + shorten(reason));
      if (!isFailure(this.#steps.get(name)!))
        throw this.#endWith(new Suspended("the step has committed after all"), { keep: true });
    }
    this.#thrown = undefined;
  }

  async #load(): Promise<void> {
    const { topic, id } = this.#lease.job;
    const rows = await this.#send(["QSTEPS", topic, String(id)]);
    if (rows === null) throw this.#endAsStale();
    this.#note(rows);
    this.#isLoaded = this.#crew.hasLevel4 = true;
  }

  #note(rows: RawReply): void {
    for (const row of rows as unknown as Entry[]) {
      const [kind, name] = [String(row.kind), String(row.name)];
      if (kind === "step") this.#steps.set(name, row.value!);
      else this.#entries.set(`${kind === "sleep" ? "signal" : kind}:${name}`, row);
    }
  }

  async #run(name: string, work: () => unknown): Promise<void> {
    const lease = this.#lease;
    const restore = lease.job.transaction.setAside();
    try {
      await this.#crew.hooks.aroundStep(lease.job, name, async () => {
        const stored = this.#encode(name, await work());
        if (lease.locks?.isWaiting) throw new UsageError("a step has returned without waiting for job.lock");
        this.#checkRunning();
        await (lease.job.transaction.isEmpty && !lease.locks?.isInUse
          ? this.#store(name, stored)
          : this.#commit(name, stored));
      });
    } catch (error) {
      if (this.end || lease.loss !== undefined) throw error;
      const nack = this.#crew.onFailure(lease, error);
      if (!nack || nack.keep || !(nack.dead || lease.job.isLastAttempt)) throw this.#endWith(error, nack);
      this.#thrown = { name, reason: nack.reason ?? "" };
      throw Object.assign(failure(name, this.#thrown.reason), { cause: error });
    } finally {
      restore();
      lease.locks?.release();
    }
  }

  #encode(name: string, value: unknown): Word {
    try {
      return encodeValue(value);
    } catch (error) {
      const fault = `the value of the step ${JSON.stringify(name)} is neither JSON nor bytes`;
      throw this.#fail(new Reject(`${fault}: ${messageOf(error)}`));
    }
  }

  async #store(name: string, stored: Word): Promise<void> {
    await this.#noteStep(name, stored, await this.#send(["QSTEP", ...this.#delivery(), name, stored]));
  }

  async #commit(name: string, stored: Word): Promise<void> {
    const { job, locks } = this.#lease;
    const { transaction } = job;
    const ofLocks = locks?.commands() ?? [];
    let reply = 1;
    try {
      await this.#crew.hooks.around(transaction.publications, async (rewrite) => {
        const last = [["QSTEP", ...this.#delivery(), name, stored], ...ofLocks];
        execReplies(await this.#write(() => transaction.request("repeat", last, rewrite, true)), true);
      });
      locks?.onCommit(ofLocks.length);
    } catch (error) {
      const isOwn = error instanceof RefusedError && (error.command ?? 0) > transaction.length;
      if (isOwn && error instanceof FencedError)
        throw this.#endWith(error, this.#crew.afterLostLock(this.#lease, error));
      if (!isOwn || !hasCause(error, "step_stored", "delivery_ended")) {
        this.#endUnlessRefused(error);
        throw error;
      }
      reply = hasCause(error, "step_stored") ? 2 : 0;
    }
    await this.#noteStep(name, stored, reply);
  }

  async #noteStep(name: string, stored: Word, reply: RawReply): Promise<void> {
    this.#noteProgress(reply);
    this.#steps.set(name, Buffer.from(stored));
    if (reply === 2) await this.#load();
  }

  #noteProgress(reply: RawReply): void {
    if (reply === 0) throw this.#endAsStale();
    this.#lease.row.failures = 0;
  }

  #valueOfStep(name: string): unknown {
    const stored = this.#steps.get(name);
    if (!stored) throw this.#fail(new UsageError("a step hook has returned without awaiting next"));
    if (isFailure(stored)) throw failure(name, stored.toString("utf8", FAILED.length));
    return decodeValue(name, stored);
  }

  #isOpen(kind: string, name: string): boolean {
    return String(this.#entries.get(`${kind}:${name}`)?.state ?? "open") === "open";
  }

  async #join(names: string[]): Promise<void> {
    const open = names.filter((name) => !this.#steps.has(name) && this.#isOpen("child", name));
    while (open.length > 0) await this.#wait(["CHILDREN", ...open.splice(0, JOINED_MAX)]);
  }

  async #wait(awaited: Word[]): Promise<void> {
    this.mayHaveWaited = true;
    const rows = await this.#send(["QWAIT", ...this.#delivery(), ...awaited]);
    if (rows === null) throw this.#endWith(new Suspended(`the job waits for ${JSON.stringify(awaited[1])}`));
    if (rows === 0) throw this.#endAsStale();
    this.mayHaveWaited = false;
    this.#note(rows);
  }

  /** A worker from before feature level 4 only sets a key, which expires. */
  async #adoptResultKey(name: string, { topic, id }: Entry): Promise<void> {
    const read = (): Request =>
      new Request(["GET", keyOf(String(topic), "result", id!)], "read").inDatabase0();
    const stored = await this.#write(read).catch((error) => this.#throwRefusal(error));
    if (stored) return this.#store(name, stored as Buffer);
    const why = "its worker has stored no result, or that has expired";
    throw new JobGoneError(`the child ${JSON.stringify(name)} is done, but ${why}`, why);
  }

  #send(words: Word[]): Promise<RawReply> {
    return this.#write(() => this.#request(words)).catch((error) => this.#throwRefusal(error));
  }

  #write(nextRequest: () => Request): Promise<RawReply> {
    return this.#crew.write(this.#lease, nextRequest);
  }

  /** The name of an entry makes a repetition harmless, so this needs no session. */
  #request(words: Word[]): Request {
    return new Request(words, "repeat");
  }

  /** Leaves alone the refusal of a command, which is an error of its step. */
  #endUnlessRefused(error: unknown): void {
    if (lacksRoom(error) || hasCause(error, "needs_level"))
      throw this.#endWith(error, this.#crew.afterLackOfRoom(this.#lease, error));
    if (error instanceof TooLargeError) throw this.#fail(new Reject(messageOf(error)));
    if ([ConflictError, UnavailableError, InDoubtError, ClosedError].some((type) => error instanceof type))
      throw this.#endWith(error, { keep: true });
  }

  #throwRefusal(error: unknown): never {
    this.#endUnlessRefused(error);
    if (hasCode(error, "CROSSSLOT"))
      throw this.#fail(new Reject(`a child needs the {tag} of its parent's topic: ${messageOf(error)}`));
    throw this.#fail(hasCause(error, "bad_syntax") ? new Reject(messageOf(error)) : error);
  }

  #delivery(): Word[] {
    return [this.#lease.job.topic, receipt(this.#lease.job)];
  }

  #fail(error: unknown): unknown {
    return this.end?.error ?? this.#endWith(error, this.#crew.onFailure(this.#lease, error));
  }

  #endAsStale(): unknown {
    // The NACK matters only if this handler has taken over a later delivery meanwhile.
    return this.#endWith(new Suspended("this delivery has ended"), { keep: true });
  }

  #endWith(error: unknown, outcome?: Nack): unknown {
    return (this.end ??= { outcome, error: error ?? new Error(`a step threw ${error}`) }).error;
  }
}
