// What the handler of a worker gets. Its methods check their arguments, and call the delivery.

import {
  addTime,
  anyText,
  checkFunction,
  checkIterable,
  checkPlainOptions,
  millis,
  optionsCheck,
  text,
  timeLeft,
} from "../arguments.js";
import { UsageError } from "../errors.js";
import { IDENTITY_HEADER, LIFETIME_MS, SCHEDULED_HEADER } from "../jobs/format.js";
import { Message, publication, type Publication, textsOf, withResult } from "../messages.js";
import type { Fence, JobLockOptions, SpawnOptions, Value, WaitOptions } from "../options.js";
import type { Word } from "../protocol/frames.js";
import { isFromLoop, refuseSurplusName } from "../surplus-names.js";
import type { TaskUse } from "../tasks/setup.js";
import { nameText } from "../text.js";
import type { Transaction } from "../transaction.js";
import type { Values } from "../values.js";
import { libraryReject } from "./errors.js";
import type { CallGuard } from "./guard.js";
import type { JobLease } from "./lease.js";
import type { Outcome } from "./rules/outcome.js";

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

/** The PUB of a child, without PARENT and its identity. */
export type Spawn = Publication & { readonly name: string };

/** What a job needs from `StepCalls`. */
export interface Steps {
  replay(name: string): unknown;
  step(name: string, work: () => unknown): Promise<unknown>;
  wait(name: string, awaited: Word[]): Promise<unknown>;
  receive(
    name: string,
    options: Word[],
    orClose: boolean,
    parse: (json: unknown) => unknown,
  ): Promise<unknown>;
  /** Each of several messages gets a number after `name`. */
  spawn(
    name: string,
    messages: Publication | Publication[],
    use?: TaskUse,
  ): Promise<Pick<Child, "name" | "id">[]>;
  join(names: string[]): Promise<void>;
  result(name: string): Promise<unknown>;
}

/** What a job needs from its `Delivery`. */
export interface JobDelivery {
  readonly data: unknown;
  readonly transaction: Transaction;
  readonly steps: Steps;
  readonly guard: CallGuard;
  decide(outcome: Outcome): unknown;
  fail(error: unknown): unknown;
  onOutcome(listener: (error: unknown) => unknown): void;
  setProgress(value: unknown): Promise<void>;
  takeLock(name: string, options: JobLockOptions): Promise<JobLock>;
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

export function timeoutWords(call: "waitFor" | "receive", options: WaitOptions): Word[] {
  checkPlainOptions(options);
  const { timeout, ...others } = options;
  if (Object.keys(others).some((name) => call === "waitFor" || name !== "orClose")) {
    const besides = call === "receive" ? ", besides { orClose }" : "";
    throw new UsageError(`the only option of ${call} is { timeout }${besides}`);
  }
  const words: Word[] = [];
  addTime(words, "TIMEOUT", "timeout", timeout === Infinity ? undefined : timeLeft(timeout));
  return words;
}

function textOrNull(name: Buffer | null | undefined): string | null {
  return name ? nameText(name) : null;
}

/** How the children of one call are published and read. */
export interface ChildKind {
  readonly topic: string;
  readonly use?: TaskUse;
  message(body: unknown): Publication;
  read(result: unknown): unknown;
}

/** A message that a worker has given to its handler. */
export class Job<Body = unknown> extends Message {
  readonly #lease: JobLease;
  readonly #delivery: JobDelivery;
  readonly #values: Values;

  /** @internal */
  constructor(lease: JobLease, delivery: JobDelivery, values: Values) {
    super(lease, lease.row);
    this.#delivery = delivery;
    this.#values = values;
    this.#lease = lease;
  }

  /**
   * The parsed body, in a worker with the option `json`. Nothing checks that it has this type. The
   * client's option `exactValues` says which integers are a `bigint`.
   */
  get data(): Body {
    const { data } = this.#delivery;
    if (data === undefined) throw new UsageError("job.data needs a worker with the option json: true");
    return data as Body;
  }

  /** The headers of the message, decoded as UTF-8. */
  get headers(): Readonly<Record<string, string>> {
    const headers = textsOf(this.#lease.row.headers);
    // A job that is published with these headers must not get the idempotency keys of this one.
    delete headers[IDENTITY_HEADER];
    delete headers[SCHEDULED_HEADER];
    return headers;
  }

  /**
   * The id from `publish` or `submit`, also after a retry of its dead letter.
   *
   * Jobs of two topics can have the same id. So in the name of a key or a lock, add `topic`, and
   * `group` if there are several. For another system, use `idempotencyKey`.
   */
  get firstId(): number {
    return this.#lease.row.first_id;
  }

  /** The option `name` of the message, or null. */
  get name(): string | null {
    return textOrNull(this.#lease.row.name);
  }

  /**
   * Returns a UUID with which another system can drop a repeated request. It stays the same in each
   * attempt, after a retry of the dead letter and in a backup. Each job, group and label has its own.
   *
   * A child, and a job from `transaction`, keeps its keys if it is published again after a restore.
   */
  idempotencyKey(label: string): string;
  idempotencyKey(label: string, ...surplus: unknown[]): string {
    // Without a part of its label, even a number, two payments would have one key.
    if (surplus.some((part) => part !== undefined) && !isFromLoop(label, surplus))
      throw new TypeError("job.idempotencyKey takes at most 1 argument; put all parts into one label");
    return this.#lease.idempotencyKey(text("the label", label));
  }

  /** The option `key` of the message, or null. */
  get key(): string | null {
    return textOrNull(this.#lease.row.key);
  }

  /** The option `tenant` of the message, or null. */
  get tenant(): string | null {
    return textOrNull(this.#lease.row.tenant);
  }

  /** The milliseconds from `publish` to this delivery, if known. */
  get age(): number | null {
    return this.#lease.row.age;
  }

  /** Where and why the job has died, if it is a dead letter. */
  get deadLetter(): DeadLetter | null {
    const { topic, group, reason } = this.#lease.row;
    return topic ? { topic: String(topic), group: String(group), reason: reason?.toString() ?? null } : null;
  }

  /**
   * Calls a function when this delivery has ended, for example to end the span of a trace. It gets
   * `undefined` if the job is done. Otherwise it gets the error: that of the handler, of the commit,
   * or `JobLostError`. A worker that dies calls nothing, so work that must follow belongs into
   * `transaction`.
   *
   * It gets `InDoubtError` if the connection broke during the commit, and the worker cannot tell whether
   * that took effect. A job without a result or a transaction has no commit, and can still run again.
   */
  onOutcome(listener: (error: unknown) => unknown): void {
    checkFunction("the listener", listener);
    this.#delivery.onOutcome(listener);
  }

  /**
   * Stores a JSON value for `JobHandle.progress`. It throws `JobLostError` if the job was removed
   * or lost. During an outage, it drops the value after 3 s, with a warning.
   *
   * The progress of a submitted job stays while the job exists, and for `resultTtl` after it is done.
   */
  setProgress(value: unknown): Promise<void> {
    // This method may be the listener of an event, where an error would end the process.
    if (arguments.length > 1)
      this.#values.warnOnce("arguments of progress", "job.setProgress stores only its first argument");
    const written = this.#delivery.setProgress(value);
    // A callback often cannot await it, and a cancelled job must not end the process.
    written.catch(() => undefined);
    return written;
  }

  /** How often the job has failed before. */
  get failures(): number {
    return this.#lease.row.failures;
  }

  /** Whether a failure makes the job a dead letter. */
  get isLastAttempt(): boolean {
    return this.#lease.isLastAttempt;
  }

  /**
   * Waits for a lock that fences `transaction`, and is released with the job's commit or failure.
   * A second call with this name returns the same lock, or throws `UsageError` if it asks for
   * another mode. In a cluster with several shards, the name needs the `{tag}` of the topic.
   * Without a `wait`, an app's `lockWait` applies. After 10 s in the line, the job lends its slot.
   */
  lock(name: string, options: JobLockOptions = {}): Promise<JobLock> {
    return this.#delivery.guard.call(async () => {
      checkLock(options);
      const { token, signal } = await this.#delivery.takeLock(name, options);
      return { name, token, signal };
    });
  }

  /**
   * Calls a function, and stores its value: JSON or bytes. Each delivery gets the stored value, so
   * return `Date.now()` and not a `Date`, which would come back as a string.
   *
   * Inside the function, `transaction` and `lock` belong to the step, which commits exactly once.
   * The function itself may run again. Its error fails the delivery, even if the handler catches
   * it. After `Reject`, and in the last attempt, this throws `StepFailedError` instead.
   *
   * This call and the five below each need a name of their own.
   */
  step<T>(name: string, work: () => T | PromiseLike<T>): Promise<T>;
  step<T>(name: string, work: () => T | PromiseLike<T>, ...surplus: unknown[]): Promise<T> {
    if (surplus[0] !== undefined) return this.refuseStepArguments();
    const replayed = typeof work === "function" && this.#delivery.guard.replay(this.#delivery.steps, name);
    if (replayed) return replayed as Promise<T>;
    return this.callSteps(async (steps) => {
      checkFunction("a step", work);
      return (await steps.step(anyText("name", name), work)) as T;
    });
  }

  /**
   * Leaves the handler, which runs again after `duration` ms, or after a signal with this name. A
   * negative time means now, as it does for `waitFor`, `spawn`, `Retry` and `Postpone`.
   */
  sleep(name: string, duration: number): Promise<void>;
  sleep(name: string, duration: number, ...surplus: unknown[]): Promise<void> {
    if (surplus[0] !== undefined)
      return this.#refuse("job.sleep takes only a name and a number of milliseconds");
    return this.callSteps(async (steps) => {
      await steps.wait(anyText("name", name), [
        "SLEEP",
        name,
        String(millis("duration", timeLeft(duration))),
      ]);
    });
  }

  /** Returns the value of a signal. If none has come, it leaves the handler until one does. */
  waitFor<T = unknown>(name: string, options: WaitOptions = {}): Promise<T> {
    return this.callSteps(async (steps) => {
      return (await steps.wait(name, [
        "SIGNAL",
        anyText("name", name),
        ...timeoutWords("waitFor", options),
      ])) as T;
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
    return this.callSteps(async (steps) => {
      const kind = this.childKind(topic, options);
      return this.#child(kind, (await steps.spawn(name, kind.message(body), kind.use))[0]!);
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
   * "photo 1" and so on. A later delivery finds the child of each body, also in another order. If they
   * exceed a limit of the job, none is published. After another error, some may be published, and the
   * next delivery publishes the others.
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
    return this.callSteps(async (steps) => {
      checkIterable("bodies", bodies);
      const kind = this.childKind(topic, options);
      const messages = Array.from(bodies, (body) => kind.message(body));
      return (await steps.spawn(name, messages, kind.use)).map((child) => this.#child(kind, child));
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
    return this.callSteps(async (steps) => {
      const what = "the name of a child (await job.spawn first)";
      await steps.join([...children].map((child) => text(what, child?.name)));
    });
  }

  /** @internal */
  protected childKind(topic: string, options: SpawnOptions): ChildKind {
    checkSpawn(options);
    const shared = publication(topic, "", {
      ...options,
      delay: timeLeft(options.delay),
      ttl: timeLeft(options.ttl),
      tenant: options.tenant ?? this.#lease.row.tenant,
    });
    const { words, headers } = withResult(shared, options, String(LIFETIME_MS));
    return {
      topic,
      message: (body) => ({ words: words.with(2, this.#values.body(body, options.json)), headers }),
      read: (result) => result,
    };
  }

  #child(kind: ChildKind, { name, id }: Pick<Child, "name" | "id">): Child {
    const result = (): Promise<unknown> =>
      this.callSteps(async (steps) => kind.read(await steps.result(name)));
    return { name, topic: kind.topic, id, result };
  }

  /** @internal */
  protected refuseStepArguments(): Promise<never> {
    return this.#refuse(
      "job.step passes no arguments to its function; write job.step(name, () => work(argument))",
    );
  }

  #refuse(fault: string): Promise<never> {
    return this.callSteps(() => Promise.reject(this.#delivery.fail(libraryReject(fault)) as Error));
  }

  /** @internal */
  protected callSteps<T>(call: (steps: Steps) => Promise<T>): Promise<T> {
    return this.#delivery.guard.call(() => call(this.#delivery.steps));
  }

  /** Commits together with the acknowledgement when the handler returns, and so exactly once. */
  get transaction(): Transaction {
    return this.#delivery.transaction;
  }

  /**
   * Aborts with a `JobLostError` when the worker learns that it no longer has the job, at its
   * `timeLimit`, and at the end of its `grace`. The handler cannot commit then, and should give up.
   */
  get signal(): AbortSignal {
    return this.#lease.signal;
  }
}
