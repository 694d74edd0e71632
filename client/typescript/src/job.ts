// What the handler of a worker gets, and the errors with which it steers a retry.

import {
  addTime,
  checkFunction,
  checkIterable,
  checkPlainOptions,
  millis,
  optionsCheck,
  text,
  timeLeft,
} from "./arguments.js";
import {
  hasCause,
  JobLostError,
  lacksRoom,
  messageOf,
  refusalWith,
  UnavailableError,
  UsageError,
} from "./errors.js";
import { idempotencyKey } from "./idempotency-key.js";
import { nextTurn, now } from "./io/time.js";
import type { Transport } from "./io/transport.js";
import { checkBase, LIFETIME_MS, RESULT_HEADER } from "./job-format.js";
import { JobLocks } from "./job-locks.js";
import { ProgressKeeper } from "./job-progress.js";
import { progressWords } from "./job-results.js";
import { ENDED, Lease, type LeaseKeeper } from "./leases.js";
import type { LockLease, LockTable } from "./lock-table.js";
import {
  countHeaders,
  type Delivery,
  extendWords,
  Message,
  publishWords,
  type Row,
  type Source,
  textsOf,
} from "./messages.js";
import type { Fence, JobLockOptions, SpawnOptions, Value, WaitOptions } from "./options.js";
import type { Word } from "./protocol/frames.js";
import { isFromLoop, refuseSurplusName } from "./surplus-names.js";
import type { TopicShard } from "./topic-shard.js";
import { Transaction } from "./transaction.js";
import type { Values } from "./values.js";

const NO_LONGER_LEASED = "it was removed, or its lease or connection has ended";

const checkLock = optionsCheck<JobLockOptions>("wait", "ttl", "shared", "slots", "timeout");
const checkSpawn = optionsCheck<SpawnOptions>("tenant", "priority", "delay", "at", "ttl", "json", "headers");

/** A job that `Job.spawn` or `Job.spawnMany` has published. */
export interface Child<Result = unknown> {
  /** Its name in its parent. */
  readonly name: string;
  /** Its topic. */
  readonly topic: string;
  /** Its id, for `Client.job`. */
  readonly id: number;
  /**
   * Returns the value of the child's handler, and waits like `Job.join` if it must. It throws
   * `StepFailedError` if the child has died or was removed.
   */
  result(): Promise<Result>;
}

/** The PUB of a child, without PARENT. Its last words are so many `headers`. */
export interface Spawn {
  readonly name: string;
  readonly words: Word[];
  readonly headers: number;
}

/** The steps of one delivery. */
export interface StepCalls {
  step(name: string, work: () => unknown): Promise<unknown>;
  wait(name: string, awaited: Word[]): Promise<unknown>;
  spawn(spawns: Spawn[]): Promise<number[]>;
  join(names: string[]): Promise<void>;
  result(name: string): Promise<unknown>;
}

/** The run of a handler for one delivery. It decides how the delivery ends. */
export interface Run {
  readonly steps: StepCalls;
  /** Whether the handler can go on with the next delivery of its job, after a late lease. */
  readonly mayTakeNextDelivery: boolean;
  /** Throws if the ending is decided, or the job is lost. */
  checkOpen(): void;
  /** Makes a call that the handler must await. */
  call<T>(work: () => Promise<T>): Promise<T>;
  /** The short way of a step that is stored. After `undefined`, the step needs `call`. */
  replay(name: string): Promise<unknown> | undefined;
  /** Resolves when a call after the end may throw. For an endless loop of such calls, that is never. */
  refuse(): Promise<void>;
  /** Returns the job without a failure, because it needs an upgrade. Returns the error to throw. */
  waitForLevel(refusal: Error): unknown;
  /** Answers now, because the worker's grace is over. */
  abort(): void;
}

/** A lock that ends with its job. */
export interface JobLock extends Fence {
  /** The fencing token. It is higher than those of all earlier holders. */
  readonly token: number;
  /** Aborts with a `LockLostError` when the lock is lost or released. */
  readonly signal: AbortSignal;
}

/** Where and why a job has died. */
export interface DeadLetter {
  /** Its first topic. */
  readonly topic: string;
  /** The consumer group in which it has failed. */
  readonly group: string;
  /** That of its last failure. The first line is the summary. */
  readonly reason: string | null;
}

/** What jobs need from their client. */
export interface JobCrew {
  readonly transport: Transport;
  readonly keeper: LeaseKeeper;
  readonly locks: LockTable;
  readonly values: Values;
  readonly hooks: { readonly publish: unknown };
}

export function labelOf(job: Pick<Delivery, "topic" | "id">): string {
  return `job ${job.id} of ${JSON.stringify(job.topic)}`;
}

/**
 * It is lost only when the cluster says so, because it stands still during an outage, and a late
 * commit is refused anyway.
 */
export class JobLease extends Lease {
  readonly job: Job;
  readonly receivedAt: number;
  readonly crew: JobCrew;
  readonly row: Row;
  /** No handler was idle for this job when the worker asked for it. */
  isAhead = false;
  startedAt = 0;
  /** It is set when the handler begins. */
  run!: Run;
  shard: TopicShard | undefined;
  locks: JobLocks | undefined;
  /** It is set when the handler writes progress. */
  progress: ProgressKeeper | undefined;
  /** The plain locks under which the handler seems to have written to its transaction. */
  plainLocks: Set<LockLease> | undefined;
  #listeners: ((error: unknown) => unknown)[] | undefined;
  #isReported = false;
  #outcome: unknown;

  constructor(source: Source, row: Row, ttl: number, receivedAt: number, crew: JobCrew) {
    super(ttl);
    this.crew = crew;
    this.row = row;
    this.job = new Job(source, row, this);
    this.receivedAt = receivedAt;
    this.restart(receivedAt);
  }

  listen(listener: (error: unknown) => unknown): void {
    (this.#listeners ??= []).push(listener);
    if (this.#isReported) this.#callListeners();
  }

  /** Only the first outcome counts. */
  report(fault: unknown): void {
    if (this.#isReported) return;
    this.#isReported = true;
    this.#outcome = fault;
    if (this.#listeners) this.#callListeners();
  }

  #callListeners(): void {
    for (const listener of this.#listeners!.splice(0).reverse()) {
      new Promise((resolve) => resolve(listener(this.#outcome))).catch((error) =>
        this.crew.transport.warn("a function of job.onOutcome has failed", error),
      );
    }
  }

  /** Returns whether a blocked event loop may have let the lease end. */
  isLate(time: number): boolean {
    return time < this.toleratedUntil || (!this.request && time > this.renewAt + this.ttl / 2);
  }

  /**
   * A handler that has blocked the event loop would do so in each attempt. It gets the time to
   * finish, because a late commit counts until the job is delivered again.
   */
  override beforeRenewal(): void {
    if (now() > this.renewAt + this.ttl / 2) this.toleratedUntil = now() + this.ttl;
  }

  override onEnd(loss: string): void {
    super.onEnd(loss);
    this.locks?.endWaits(this.error(loss));
  }

  /** It goes by time, because AsyncLocalStorage would slow each promise of the process. */
  notePlainLocks(): void {
    for (const lock of this.crew.locks.plainLocksSince(this.startedAt))
      (this.plainLocks ??= new Set()).add(lock);
  }

  renewal(): Word[] {
    return extendWords(this.job, this.ttl);
  }

  error(loss: string): JobLostError {
    const why = loss === ENDED ? NO_LONGER_LEASED : loss;
    return new JobLostError(`the worker no longer has ${labelOf(this.job)}: ${why}`);
  }
}

async function writeProgress(lease: JobLease, value: unknown): Promise<void> {
  const { transport, keeper } = lease.crew;
  if (lease.loss !== undefined) throw lease.signal.reason;
  const set = progressWords(lease, value);
  // A late job may still commit. Its renewal decides whether it is lost.
  const wasLate = lease.isLate(now());
  try {
    await (lease.progress ??= new ProgressKeeper(lease)).write(set);
  } catch (error) {
    if (error instanceof UnavailableError || lacksRoom(error)) {
      return transport.warn(`the progress of ${labelOf(lease.job)} is not stored: ${messageOf(error)}`);
    }
    if (!hasCause(error, "delivery_ended")) throw error;
    if (wasLate || lease.isLate(now()) || lease.job.isSealed) return;
    keeper.end(lease, NO_LONGER_LEASED);
    throw lease.signal.reason;
  }
}

function known<T>(name: string, value: T | undefined): T {
  if (value === undefined) throw new UsageError(`job.${name} needs feature level 3; upgrade the cluster`);
  return value;
}

/** A message that a worker has given to its handler. */
export class Job<Body = unknown> extends Message {
  readonly #lease: JobLease;
  #data: Body | undefined;
  #transaction: Transaction | undefined;
  #isSealed = false;

  /** @internal */
  constructor(source: Source, row: Row, lease: JobLease) {
    super(source, row);
    this.#lease = lease;
  }

  /**
   * The parsed body, in a worker with the option `json`. Nothing checks that it has this type. The
   * client's option `exactValues` says which integers are a `bigint`.
   */
  get data(): Body {
    if (this.#data === undefined) throw new UsageError("job.data needs a worker with the option json: true");
    return this.#data;
  }

  /** The headers of the message, decoded as UTF-8. */
  get headers(): Readonly<Record<string, string>> {
    return textsOf(this.#lease.row.headers);
  }

  /**
   * The id from `publish` or `submit`, also after a retry of its dead letter. Needs level 3.
   *
   * Jobs of two topics can have the same id. So in the name of a key or a lock, add `topic`, and
   * `group` if there are several. For another system, use `idempotencyKey`.
   */
  get firstId(): number {
    return known("firstId", this.#lease.row.first_id);
  }

  /** The option `name` of the message, or null. */
  get name(): string | null {
    return this.#lease.row.name?.toString() ?? null;
  }

  /**
   * Returns a UUID with which another system can drop a repeated request. It stays the same in each
   * attempt, after a retry of the dead letter and in a backup. Each job, group and label has its own.
   *
   * A job that this one spawns or publishes can be a new job after a restore. So make its key here,
   * and pass that in its body.
   *
   * Below feature level 5 it throws, and the job waits for the upgrade without a failure.
   */
  idempotencyKey(label: string): string;
  idempotencyKey(label: string, ...surplus: unknown[]): string {
    // Without a part of its label, even a number, two payments would have one key.
    if (surplus.some((part) => part !== undefined) && !isFromLoop(label, surplus))
      throw new TypeError("job.idempotencyKey takes at most 1 argument; put all parts into one label");
    text("the label", label);
    const { row, run } = this.#lease;
    if (row.salt === undefined) {
      const why = "job.idempotencyKey needs feature level 5, so upgrade the cluster";
      throw run.waitForLevel(refusalWith("ERR", why, "needs_level"));
    }
    return idempotencyKey([row.salt, this.topic, this.group ?? "default", this.firstId, label]);
  }

  /** The option `key` of the message, or null. It needs feature level 3. */
  get key(): string | null {
    return known("key", this.#lease.row.key)?.toString() ?? null;
  }

  /** The option `tenant` of the message, or null. */
  get tenant(): string | null {
    return this.#lease.row.tenant?.toString() ?? null;
  }

  /** The milliseconds from `publish` to this delivery, if known. It needs feature level 3. */
  get age(): number | null {
    return known("age", this.#lease.row.age);
  }

  /** Where and why the job has died, if it is a dead letter. It needs feature level 3. */
  get deadLetter(): DeadLetter | null {
    const { first_id, topic, group, reason } = this.#lease.row;
    known("deadLetter", first_id);
    return topic ? { topic: String(topic), group: String(group), reason: reason?.toString() ?? null } : null;
  }

  /**
   * Calls a function when this delivery has ended, for example to end the span of a trace. It gets
   * `undefined` if the job is done. Otherwise it gets the error: that of the handler, of the commit,
   * or `JobLostError`. A worker that dies calls nothing, so work that must follow belongs into
   * `transaction`.
   */
  onOutcome(listener: (error: unknown) => unknown): void {
    checkFunction("the listener", listener);
    this.#lease.listen(listener);
  }

  /** @internal */
  get assumedFirstId(): number {
    return this.#lease.row.first_id ?? this.id;
  }

  /** @internal */
  get isSealed(): boolean {
    return this.#isSealed;
  }

  /**
   * Returns the error if the body is wrong.
   * @internal
   */
  parse(): Reject | undefined {
    try {
      this.#data = this.#lease.crew.values.parse(this.body) as Body;
      return undefined;
    } catch (error) {
      return new Reject(`the body is not JSON: ${messageOf(error)}`);
    }
  }

  /**
   * Stores a JSON value for `JobHandle.progress`. It throws `JobLostError` if the job was removed
   * or lost. During an outage, it drops the value after 3 s, with a warning.
   *
   * The progress of a submitted job stays while the job exists, and for `resultTtl` after it is done.
   */
  setProgress(value: unknown): Promise<void> {
    const lease = this.#lease;
    // It may be the listener of an event, where an error would end the process.
    if (arguments.length > 1)
      lease.crew.values.warnOnce("arguments of progress", "job.setProgress stores only its first argument");
    const written = writeProgress(lease, value).catch(async (error) => {
      // Without a turn, a loop that catches this error would stop the event loop for ever.
      await (lease.loss === undefined ? nextTurn() : lease.run.refuse());
      throw error;
    });
    // A callback often cannot await it, and a cancelled job must not end the process.
    written.catch(() => undefined);
    return written;
  }

  /** How often the job has failed before. It throws `UsageError` below feature level 3. */
  get failures(): number {
    if (this.#lease.row.failures !== undefined) return this.#lease.row.failures;
    throw new UsageError(
      "job.failures and job.isLastAttempt need feature level 3; upgrade the cluster, or use job.attempt",
    );
  }

  /** Whether a failure makes the job a dead letter. Like `failures`, it needs feature level 3. */
  get isLastAttempt(): boolean {
    return this.failures + 1 >= (this.#lease.row.max_deliver || Infinity);
  }

  /**
   * If the cluster does not say the failures, each earlier attempt counts.
   * @internal
   */
  get assumedFailures(): number {
    return this.#lease.row.failures ?? this.attempt - 1;
  }

  /**
   * Waits for a lock that fences `transaction`, and is released with the job's commit or failure.
   * A second call with this name returns the same lock, or throws `UsageError` if it asks for
   * another mode. In a cluster with several shards, the name needs the `{tag}` of the topic.
   */
  lock(name: string, options: JobLockOptions = {}): Promise<JobLock> {
    return this.#lease.run.call(() => this.#lock(name, options));
  }

  async #lock(name: string, options: JobLockOptions): Promise<JobLock> {
    checkLock(options);
    const lease = this.#lease;
    lease.run.checkOpen();
    lease.locks ??= new JobLocks(lease.crew.locks, (claim) => lease.shard?.check(claim, lease.renewal()));
    const { token, signal } = await lease.locks.acquire(name, options, lease.ttl);
    return { name, token, signal };
  }

  /**
   * Calls a function, and stores its value: JSON or bytes. Each delivery gets the stored value, so
   * return `Date.now()` and not a `Date`, which would come back as a string.
   *
   * Inside the function, `transaction` and `lock` belong to the step, which commits exactly once.
   * The function itself may run again. Its error fails the delivery, even if the handler catches
   * it. After `Reject`, and in the last attempt, this throws `StepFailedError` instead.
   *
   * This call and the five below need feature level 4, and each needs a name of its own.
   */
  step<T>(name: string, work: () => T | PromiseLike<T>): Promise<T> {
    const replayed = typeof work === "function" && this.#lease.run.replay(name);
    if (replayed) return replayed as Promise<T>;
    return this.#callSteps(async (steps) => {
      checkFunction("a step", work);
      return (await steps.step(text("name", name), work)) as T;
    });
  }

  /**
   * Leaves the handler, which runs again after `duration` ms, or after a signal with this name. A
   * negative time means now, as it does for `waitFor`, `spawn`, `Retry` and `Postpone`.
   */
  sleep(name: string, duration: number): Promise<void> {
    return this.#callSteps(async (steps) => {
      await steps.wait(text("name", name), ["SLEEP", name, String(millis("duration", timeLeft(duration)))]);
    });
  }

  /** Returns the value of a signal. If none has come, it leaves the handler until one does. */
  waitFor<T = unknown>(name: string, options: WaitOptions = {}): Promise<T> {
    return this.#callSteps(async (steps) => {
      checkPlainOptions(options);
      const { timeout, ...others } = options;
      if (Object.keys(others).length > 0) throw new UsageError("the only option of waitFor is { timeout }");
      const awaited = ["SIGNAL", text("name", name)];
      addTime(awaited, "TIMEOUT", "timeout", timeout === Infinity ? undefined : timeLeft(timeout));
      return (await steps.wait(name, awaited)) as T;
    });
  }

  /** Publishes a value as JSON, as a child of this job. */
  spawn<Result = unknown>(
    name: string,
    topic: string,
    body: unknown,
    options: SpawnOptions & { json: true },
  ): Promise<Child<Result>>;
  /** Publishes a child of this job, once. With several shards, both topics need one `{tag}`. */
  spawn<Result = unknown>(
    name: string,
    topic: string,
    body: Value,
    options?: SpawnOptions,
  ): Promise<Child<Result>>;
  spawn(name: string, topic: string, body: unknown, options: SpawnOptions = {}): Promise<Child> {
    return this.#callSteps(async (steps) => {
      const [child] = await this.#spawn(steps, topic, [[text("name", name), body]], options);
      return child!;
    });
  }

  /** Publishes values as JSON, as children of this job. */
  spawnMany<Result = unknown>(
    name: string,
    topic: string,
    bodies: Iterable<unknown>,
    options: SpawnOptions & { json: true },
  ): Promise<Child<Result>[]>;
  /**
   * Like `spawn` for each body, but in few commits. With the name "photo", the children are "photo 0",
   * "photo 1" and so on. So each delivery must pass the bodies in the same order. After an error, some
   * children may be published, and the next delivery publishes the others.
   */
  spawnMany<Result = unknown>(
    name: string,
    topic: string,
    bodies: Iterable<Value>,
    options?: SpawnOptions,
  ): Promise<Child<Result>[]>;
  spawnMany(
    name: string,
    topic: string,
    bodies: Iterable<unknown>,
    options: SpawnOptions = {},
  ): Promise<Child[]> {
    return this.#callSteps(async (steps) => {
      text("name", name);
      checkIterable("bodies", bodies);
      const named = Array.from(bodies, (body, number): [string, unknown] => [`${name} ${number}`, body]);
      return await this.#spawn(steps, topic, named, options);
    });
  }

  /** Leaves the handler until all these children have ended, well or not. */
  join(children: Iterable<Child>): Promise<void>;
  join(children: Iterable<Child>, ...surplus: unknown[]): Promise<void> {
    refuseSurplusName(
      children,
      surplus,
      "job.join takes at most 1 argument; use job.join([...some, ...others])",
    );
    return this.#callSteps(async (steps) => {
      const what = "the name of a child (await job.spawn first)";
      await steps.join([...children].map((child) => text(what, child?.name)));
    });
  }

  /** Takes the bodies by the names of their children. */
  async #spawn(
    steps: StepCalls,
    topic: string,
    bodies: [string, unknown][],
    options: SpawnOptions,
  ): Promise<Child[]> {
    checkSpawn(options);
    const shared = publishWords(topic, "", {
      ...options,
      delay: timeLeft(options.delay),
      ttl: timeLeft(options.ttl),
      tenant: options.tenant ?? this.#lease.row.tenant,
    });
    checkBase(topic);
    const isGiven = options.headers?.[RESULT_HEADER] !== undefined;
    if (!isGiven) shared.push("HEADER", RESULT_HEADER, String(LIFETIME_MS));
    const headers = countHeaders(options) + Number(!isGiven);
    const spawns = bodies.map(([name, body]) => {
      const words = ["PUB", topic, this.#lease.crew.values.body(body, options.json), ...shared.slice(3)];
      return { name, words, headers };
    });
    const ids = await steps.spawn(spawns);
    return spawns.map(({ name }, at) => this.#child(name, topic, ids[at]!));
  }

  #child(name: string, topic: string, id: number): Child {
    return { name, topic, id, result: () => this.#callSteps((steps) => steps.result(name)) };
  }

  #callSteps<T>(call: (steps: StepCalls) => Promise<T>): Promise<T> {
    const { run } = this.#lease;
    return run.call(() => call(run.steps));
  }

  /** Commits together with the acknowledgement when the handler returns, and so exactly once. */
  get transaction(): Transaction {
    this.#transaction ??= new Transaction();
    this.#transaction.belongsToJob = true;
    this.#transaction.values = this.#lease.crew.values;
    this.#transaction.keepsContexts = this.#lease.crew.hooks.publish !== undefined;
    this.#transaction.onCommand ??= () => this.#lease.notePlainLocks();
    if (this.#isSealed) this.#transaction.seal();
    return this.#transaction;
  }

  /**
   * Aborts with a `JobLostError` when the worker learns that it no longer has the job, at its
   * `timeLimit`, and at the end of its `grace`. The handler cannot commit then, and should give up.
   */
  get signal(): AbortSignal {
    return this.#lease.signal;
  }

  /**
   * Refuses further commands, and returns the transaction unless it is empty.
   * @internal
   */
  seal(): Transaction | undefined {
    this.#isSealed = true;
    this.#transaction?.seal();
    return this.#transaction?.isEmpty ? undefined : this.#transaction;
  }
}

const DELAY_MS_MAX = 400 * 86_400_000;

/** Throw it in a handler to let the job fail, and run again after `delay`. There is no warning. */
export class Retry extends Error {
  /** The name of the class. */
  override name = "Retry";
  /** The time until the next attempt, in milliseconds. */
  readonly delay: number;
  /** @internal */
  readonly isCut: boolean;

  /** Takes the delay in milliseconds. It counts as at most 400 days, with a warning. */
  constructor(delay: number) {
    super(`run the job again after ${delay} ms`);
    this.delay = Math.min(millis("delay", timeLeft(delay)), DELAY_MS_MAX);
    this.isCut = delay > DELAY_MS_MAX;
  }
}

/** Throw it in a handler to run the job again after `delay`, without a failure or a commit. */
export class Postpone extends Error {
  /** The name of the class. */
  override name = "Postpone";
  /** The time until the next attempt, in milliseconds. */
  readonly delay: number;

  /** Takes the delay in milliseconds, at most 400 days. */
  constructor(delay: number) {
    super(`postpone the job by ${delay} ms`);
    this.delay = millis("delay", timeLeft(delay));
    if (delay > DELAY_MS_MAX) throw new UsageError("a job can be postponed by at most 400 days");
  }
}

/** Throw it in a handler to make the job a dead letter at once. Its message is the reason. */
export class Reject extends Error {
  /** The name of the class. */
  override name = "Reject";
}

/** Leaves a handler whose job waits. A `catch` should throw it again. */
export class Suspended extends Error {
  /** The name of the class. */
  override name = "Suspended";
}
