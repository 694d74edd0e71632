// Runs a handler for each job of a topic.

import { AsyncResource } from "node:async_hooks";
import { types } from "node:util";
import { checkFunction, count, duration, optionsCheck, positiveMillis, text } from "./arguments.js";
import {
  ClosedError,
  ConflictError,
  FencedError,
  hasCause,
  isTransient,
  lacksRoom,
  messageOf,
  RefusedError,
  StepFailedError,
  TooLargeError,
  UsageError,
  WaitTimeoutError,
} from "./errors.js";
import type { Hooks } from "./hooks.js";
import { after, Bell, now, onAbort, TimerAlarm } from "./io/time.js";
import { SETTLE_WITHIN_MS } from "./io/transport.js";
import { describe } from "./job-format.js";
import { doubledDelay, type Nack, withJitter } from "./job-nacks.js";
import { isSubmitted, resultWords } from "./job-results.js";
import { type StepCrew, Steps } from "./job-steps.js";
import { JobSupply, type Outcome, REMOVED, TOO_LATE } from "./job-supply.js";
import { type Job, type JobCrew, type JobLease, labelOf, Postpone, Reject, Retry, Suspended } from "./job.js";
import { ENDED } from "./leases.js";
import { RELEASED } from "./lock-table.js";
import { ackWords, isDrained, Source } from "./messages.js";
import type { ScheduleOptions, Value, WorkerOptions } from "./options.js";
import { backoff } from "./protocol/connection.js";
import type { RawReply, Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";
import { RoomWait } from "./room.js";
import { Ticker } from "./schedules.js";
import { TopicShard } from "./topic-shard.js";
import { execReplies, Transaction } from "./transaction.js";

const REFUSED_PAUSE_MS = 1000;
const LEVEL_WARNING_PAUSE_MS = 60_000;
const LIMIT_CHECK_MIN_MS = 100;
const EMPTY_CHECK_MS = 20;
const OVER_LIMIT = "it has run for longer than its timeLimit";
const CONTEXT = "quorate.job";

const checkWorker = optionsCheck<WorkerOptions>(
  "concurrency",
  "grace",
  "timeLimit",
  "group",
  "lease",
  "detached",
  "json",
);
const checkSchedule = optionsCheck<ScheduleOptions<unknown>>("every", "cron", "timezone", "body", "overlap");
const checkRun = optionsCheck<{ signal?: unknown }>("signal");
const checkStop = optionsCheck<{ grace?: unknown }>("grace");

/** Returns a read that the cluster refuses unless it has strict transactions. */
function strictProbe(): Request {
  return new Request(["EXEC", "0", "1", "STRICT"], "read");
}

/** Returns the command that stores a result. Another attempt would not repair a wrong one. */
function storing(lease: JobLease, result: unknown): Word[] {
  let words: Word[];
  try {
    words = resultWords(lease, result);
  } catch (error) {
    throw new Reject(`the result is neither JSON nor bytes: ${messageOf(error)}`);
  }
  // A larger one would commit the child, and still count as failed for its parent.
  const bytes = lease.row.parent ? Buffer.byteLength(words[2]!) : 0;
  if (bytes > 1 << 20)
    throw new Reject(`the result has ${bytes} bytes, but that of a child may have only 1 MiB`);
  return words;
}

function rejects(error: unknown): error is Error {
  return error instanceof Reject || error instanceof StepFailedError || error instanceof WaitTimeoutError;
}

/** How a delivery has ended. Without `error`, the job is done. */
interface End {
  readonly outcome: Outcome;
  readonly error?: unknown;
}

const NEEDS_ACK: End = { outcome: "ack" };

/** Does the work of a job. The worker awaits what it returns: the result of a submitted job. */
export type Handler<Body = unknown> = (job: Job<Body>) => unknown;

/** What a worker needs from its client. */
export interface Crew extends JobCrew {
  readonly hooks: Hooks;
  readonly isStrict: boolean;
  /** The workers that run. */
  readonly workers: Set<Worker<unknown>>;
}

/** Runs a handler for each job of a topic. `Client.worker` creates it, and `run` starts it. */
export class Worker<Body = Value> {
  readonly #crew: Crew;
  readonly #topic: string;
  readonly #handler: Handler;
  readonly #options: WorkerOptions;
  readonly #grace: number;
  readonly #timeLimit: number;
  readonly #supply: JobSupply;
  readonly #shard: TopicShard;
  readonly #tickers = new Map<string, Ticker>();
  readonly #stopper = new AbortController();
  readonly #bell = new Bell();
  readonly #newSteps: (lease: JobLease) => Steps;
  /** The asynchronous context of the call of `run`. Each job gets a copy. */
  #context: AsyncResource | undefined;
  #room: RoomWait;
  #hasWarnedOfLock = false;
  #graceEndsAt = Infinity;
  #errors: unknown[] = [];
  #running: Promise<void> | undefined;

  /** @internal */
  constructor(crew: Crew, topic: string, handler: Handler, options: WorkerOptions) {
    checkFunction("the handler", handler);
    checkWorker(options);
    const lease = positiveMillis("lease", options.lease ?? 30_000);
    this.#crew = crew;
    this.#topic = topic;
    this.#handler = handler;
    this.#options = { ...options };
    this.#grace = duration("grace", options.grace ?? 30_000);
    const { timeLimit = Infinity } = options;
    this.#timeLimit = timeLimit === Infinity ? timeLimit : positiveMillis("timeLimit", timeLimit);
    this.#supply = new JobSupply(crew, {
      source: new Source(topic, { ...options, lease }),
      lease,
      concurrency: count("concurrency", options.concurrency ?? 1),
      start: (jobLease) => void this.#handle(jobLease),
      onError: (error) => this.#fail(error),
      onProgress: () => this.#bell.ring(),
    });
    this.#room = new RoomWait(lease);
    this.#shard = new TopicShard(crew.transport, topic);
    const stepCrew: StepCrew = {
      hooks: crew.hooks,
      stop: this.#stopper.signal,
      hasLevel4: false,
      write: (job, nextRequest) => this.#sendUntilRoom(job, nextRequest, true),
      onFailure: (job, error) => this.#onFailure(job, error),
      afterLackOfRoom: (job, error) => this.#afterLackOfRoom(job, error),
      afterLostLock: (job, error) => this.#afterLostLock(job, error),
    };
    this.#newSteps = (job) => new Steps(job, stepCrew);
  }

  /**
   * Publishes a job to the worker's topic at regular times, once in the whole cluster. Call it
   * before `run`, with the same arguments in each process. Returns the worker.
   *
   * - Times that pass while no worker runs give one job together, when the first worker starts.
   * - A worker that starts with another rule replaces the rule for all, from the next time on.
   *   When no worker with that rule is left, the rule of those that run returns.
   * - A fixed time that daylight saving time skips runs at the end of the gap, and one that it
   *   repeats runs once. An expression whose minute or hour begins with `*` follows real time.
   */
  schedule(name: string, options: ScheduleOptions<Body>): this {
    checkSchedule(options);
    if (this.#running) throw new UsageError("add schedules before the worker runs");
    if (this.#tickers.has(text("name", name))) {
      throw new UsageError(`the worker has the schedule ${JSON.stringify(name)} already`);
    }
    this.#tickers.set(
      name,
      new Ticker(
        this.#crew.transport,
        this.#stopper.signal,
        this.#topic,
        name,
        options,
        Boolean(this.#options.json),
      ),
    );
    return this;
  }

  /**
   * Handles jobs, and outlasts every outage of the cluster. A worker runs only once.
   *
   * It resolves when the worker has stopped: after `stop`, after `signal` has aborted, or when the
   * client closes. An error that needs a person, such as `AuthError`, stops the worker and is
   * thrown. Below feature level 4, a strict worker warns, and takes no job until the upgrade.
   */
  async run(options: { signal?: AbortSignal | undefined } = {}): Promise<void> {
    checkRun(options);
    if (this.#running) throw new UsageError("the worker was started before; create a new one");
    if (this.#crew.transport.isClosing) throw new ClosedError();
    const { signal } = options;
    if (signal?.aborted) this.#beginStop(this.#grace);
    const unlisten = signal && onAbort(signal, () => this.#beginStop(this.#grace));
    this.#context = new AsyncResource(CONTEXT);
    this.#crew.workers.add(this);
    await (this.#running = this.#runUntilStopped());
    this.#crew.workers.delete(this);
    unlisten?.();
    if (this.#errors.length > 0) throw this.#errors[0];
  }

  /**
   * For tests: handles jobs until its group has none that is ready or leased. Delayed jobs stay,
   * also those that wait after a failure, and so do those of a paused group or tenant.
   * Schedules do not run. No commit waits for room. Below feature level 4, a strict worker throws `RefusedError`.
   * It can be called again.
   */
  async runUntilEmpty(options: { signal?: AbortSignal | undefined } = {}): Promise<void> {
    checkRun(options);
    const copy = new Worker(this.#crew, this.#topic, this.#handler, this.#options);
    copy.#room = new RoomWait(0);
    const { signal } = copy.#stopper;
    const watch = async (): Promise<void> => {
      if (this.#crew.isStrict) await this.#crew.transport.send(strictProbe(), undefined, signal);
      while (
        !this.#stopper.signal.aborted &&
        !(await isDrained(this.#crew.transport, this.#topic, this.#options.group, signal))
      ) {
        await copy.#bell.until(() => signal.aborted, after(EMPTY_CHECK_MS));
      }
      await copy.stop();
    };
    await Promise.all([copy.run(options), watch().catch((error) => signal.aborted || copy.#fail(error))]);
  }

  /**
   * Stops the worker, also if it has not begun yet, and resolves when that is done. So a handler
   * that calls it must not await it.
   *
   * Jobs that have not begun go back to the topic, without a failure. So do those that are still
   * running after `grace` milliseconds, by default the worker's; their `signal` then aborts.
   */
  async stop(options: { grace?: number | undefined } = {}): Promise<void> {
    checkStop(options);
    this.#beginStop(duration("grace", options.grace ?? this.#grace));
    await this.#running;
  }

  /** Calls `stop`, at the end of the block of `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  #beginStop(grace: number): void {
    this.#graceEndsAt = Math.min(this.#graceEndsAt, now() + grace);
    this.#supply.stop();
    this.#stopper.abort();
    this.#bell.ring();
  }

  #fail(error: unknown): void {
    this.#errors.push(error);
    this.#beginStop(this.#grace);
  }

  async #runUntilStopped(): Promise<void> {
    const supply = this.#supply;
    const tickers = [...this.#tickers.values()].map((ticker) =>
      ticker.run().catch((error) => this.#fail(error)),
    );
    if (this.#crew.isStrict) await this.#waitForLevel();
    supply.begin();
    await this.#bell.until(
      () => this.#stopper.signal.aborted && supply.isDrained,
      () => this.#graceEndsAt,
    );
    supply.abort();
    await Promise.all(tickers);
    await this.#bell.until(() => supply.isDrained, after(SETTLE_WITHIN_MS));
  }

  /** Waits until the cluster accepts STRICT, or the worker stops. No job could commit before. */
  async #waitForLevel(): Promise<void> {
    const { transport } = this.#crew;
    const { signal } = this.#stopper;
    for (let warnAt = 0; !signal.aborted; await this.#pause(REFUSED_PAUSE_MS)) {
      try {
        await transport.send(strictProbe(), undefined, signal);
        return;
      } catch (error) {
        if (signal.aborted) return;
        if (!transport.level.isRefused(4, error) && !isTransient(error)) return this.#fail(error);
        if (now() < warnAt) continue;
        warnAt = now() + LEVEL_WARNING_PAUSE_MS;
        transport.warn(
          `the strict worker of ${JSON.stringify(this.#topic)} takes no job yet: ${messageOf(error)}`,
        );
      }
    }
  }

  /** A stop ends the pause. */
  async #pause(duration: number): Promise<void> {
    await this.#bell.until(() => this.#stopper.signal.aborted, after(duration));
  }

  readonly #callHandler = (job: Job): unknown =>
    new AsyncResource(CONTEXT).runInAsyncScope(
      this.#crew.hooks.handle ? this.#callHooks : this.#handler,
      undefined,
      job,
    );

  readonly #callHooks = (job: Job): unknown =>
    this.#crew.hooks.handle!(job, async () => {
      try {
        return await this.#handler.call(undefined, job);
      } catch (error) {
        if (error instanceof Suspended && job.hasEndedItsSteps) return undefined;
        throw error;
      }
    });

  async #handle(lease: JobLease): Promise<void> {
    const { job } = lease;
    lease.shard = this.#shard;
    lease.newSteps = this.#newSteps;
    let end = NEEDS_ACK;
    try {
      if (this.#options.json) {
        try {
          job.parse();
        } catch (rejection) {
          await this.#showToHooks(job, rejection as Reject);
          throw rejection;
        }
      }
      const result = this.#context!.runInAsyncScope(this.#callHandler, undefined, job);
      const value = await (this.#timeLimit === Infinity ? result : this.#withinLimit(lease, result));
      const transaction = job.seal();
      if (lease.steps?.end) return this.#finish(lease, lease.steps.end);
      if (lease.ignoredCalls?.size || lease.locks?.isWaiting || lease.steps?.runningCalls) {
        throw new UsageError(
          "the handler has returned without waiting for job.lock or a step; await each call of it",
        );
      }
      if (value && types.isGeneratorObject(value)) {
        throw new UsageError(
          "the handler has returned a generator, which nothing would run; iterate over it",
        );
      }
      if (lease.plainLocks) this.#checkPlainLocks(lease);
      const store = isSubmitted(lease) ? storing(lease, value) : undefined;
      const needsCommit = transaction || lease.locks || store;
      const time = now();
      if (lease.isLate(time)) await this.#supply.endFetch();
      else if (!needsCommit && lease.loss === undefined) return this.#finish(lease, end, time);
      if (lease.loss !== undefined) {
        // A handler that was told of the loss may have given up.
        if (needsCommit || lease.hasSignal) throw lease.error(lease.loss);
        // A late ACK still counts until the job is delivered again.
        end = { outcome: "ack", error: lease.error(lease.loss) };
      } else if (needsCommit) {
        end = await this.#commit(lease, transaction ?? new Transaction(), store);
      }
    } catch (thrown) {
      job.seal();
      end = lease.steps?.end ?? {
        outcome: this.#onFailure(lease, thrown),
        error: thrown ?? new Error(`the handler threw ${thrown}`),
      };
    }
    this.#finish(lease, end);
  }

  #finish(lease: JobLease, { outcome, error }: End, time?: number): void {
    lease.report(error);
    this.#supply.finish(lease, outcome, time);
  }

  /** So a job whose body is wrong has a trace too. No hook can change its outcome. */
  async #showToHooks(job: Job, rejection: Reject): Promise<void> {
    try {
      await this.#context!.runInAsyncScope(() =>
        this.#crew.hooks.handle?.(job, () => Promise.reject(rejection)),
      );
    } catch {
      // It is the rejection, or a hook has missed job.data.
    }
  }

  /** Waits for the result of a handler, and ends its job at the time limit. */
  async #withinLimit(lease: JobLease, result: unknown): Promise<unknown> {
    // A wait for a lock does not count: one dead holder would fail all jobs behind it.
    const left = (time = now()): number =>
      lease.startedAt + this.#timeLimit + (lease.locks?.waitedUntil(time) ?? 0) - time;
    let alarm: TimerAlarm | undefined;
    const limit = new Promise<void>((resolve) => {
      alarm = new TimerAlarm(() => {
        if (left() <= 0) resolve();
        else alarm?.set(now() + Math.max(left(), lease.locks?.isWaiting ? LIMIT_CHECK_MIN_MS : 0));
      });
      alarm.set(now() + left());
    });
    const value = await Promise.race([result, limit]).finally(() => alarm?.clear());
    // No timer interrupts a handler that blocks the event loop, so the clock decides.
    if (left() > 0) return value;
    this.#crew.keeper.end(lease, OVER_LIMIT);
    throw lease.error(OVER_LIMIT);
  }

  #checkPlainLocks({ job, plainLocks = new Set() }: JobLease): void {
    const lock = [...plainLocks].find(({ loss }) => loss === RELEASED);
    if (!lock || this.#hasWarnedOfLock) return;
    this.#hasWarnedOfLock = true;
    const name = JSON.stringify(lock.name);
    this.#crew.transport.warn(
      `${labelOf(job)} wrote to job.transaction while the lock ${name} was held, but commits after its ` +
        `release; to protect the transaction, use job.lock(${name})`,
    );
  }

  /** Throws the errors that are failures of the job. A NACK after a commit changes nothing. */
  async #commit(lease: JobLease, transaction: Transaction, store?: Word[]): Promise<End> {
    const { transport, hooks, isStrict } = this.#crew;
    const { job, locks } = lease;
    const ofLocks = locks?.commands() ?? [];
    const storing = store ? [...transaction.switchToDatabase0(transport.database), store] : [];
    const forParent = store && lease.row.parent ? ["RESULT", store[2]!] : [];
    const last = [[...ackWords(job), ...forParent], ...ofLocks, ...storing];
    let request: Request | undefined;
    try {
      const replies = await hooks.around(transaction.publications, async (rewrite) => {
        // The ACK aborts a repetition, so this needs no session.
        const next = (): Request => (request = transaction.request("repeat", last, rewrite, isStrict));
        return execReplies(await this.#sendUntilRoom(lease, next), isStrict);
      });
      locks?.onCommit(ofLocks.length);
      for (const reply of replies) {
        if (reply instanceof RefusedError) {
          const advice = "connect with { strict: true }, so that such a job commits nothing and fails";
          transport.warn(`${labelOf(job)} is committed, but one command failed: ${reply.message}; ${advice}`);
        }
      }
      return { outcome: undefined };
    } catch (error) {
      if (store && error instanceof TooLargeError) {
        throw new Reject(`the result, together with job.transaction, is too large: ${error.message}`);
      }
      if (!request) throw error;
      const outcome = this.#onCommitError(lease, error, transaction.length, request.maybeApplied);
      if (hasCause(error, "delivery_ended"))
        return { outcome, error: request.maybeApplied ? undefined : lease.error(ENDED) };
      return { outcome, error };
    }
  }

  /** `length` is the number of the handler's own commands. */
  #onCommitError(lease: JobLease, error: unknown, length: number, maybeApplied: boolean): Outcome {
    const { transport } = this.#crew;
    if (error instanceof ConflictError) return { keep: true };
    if (this.#mayCommitLater(error)) {
      if (lease.loss !== undefined) throw lease.error(lease.loss);
      return this.#afterLackOfRoom(lease, error);
    }
    if (!(error instanceof RefusedError)) {
      transport.warn(`${labelOf(lease.job)} may run again: ${messageOf(error)}`);
      return { keep: true };
    }
    if ((error.command ?? 0) <= length) throw error;
    if (error instanceof FencedError) return this.#afterLostLock(lease, error);
    if (!hasCause(error, "delivery_ended")) throw error;
    // An earlier attempt may have committed the job. Otherwise the worker has lost it.
    if (!maybeApplied) transport.warn(`${labelOf(lease.job)} ${TOO_LATE}`);
    return undefined;
  }

  async #sendUntilRoom(lease: JobLease, nextRequest: () => Request, isStep = false): Promise<RawReply> {
    let refusedSince: number | undefined;
    for (let refusals = 0; ; await this.#pause(backoff(refusals++))) {
      const request = nextRequest();
      request.reportsFullDisk = true;
      try {
        const reply = await this.#crew.transport.send(request);
        if (refusals > 0) this.#room.noteSuccess();
        return reply;
      } catch (error) {
        if (!this.#mayCommitLater(error, isStep) || this.#stopper.signal.aborted || lease.loss !== undefined)
          throw error;
        if (!this.#room.mayWait(error, (refusedSince ??= now()))) throw error;
      }
    }
  }

  #afterLostLock({ job }: JobLease, error: unknown): Nack {
    this.#crew.transport.warn(`${labelOf(job)} will run again: ${messageOf(error)}`);
    return { delay: withJitter(REFUSED_PAUSE_MS), keep: true };
  }

  /** A refusal that passes must not turn healthy jobs into dead letters. */
  #afterLackOfRoom({ job }: JobLease, error: unknown): Nack {
    this.#crew.transport.warn(`${labelOf(job)} will run again: ${messageOf(error)}`);
    return { delay: doubledDelay(job.attempt - 1), keep: true, reason: messageOf(error) };
  }

  #mayCommitLater(error: unknown, isStep = false): boolean {
    // After a failover, the next node may not know the new level yet.
    return lacksRoom(error) || ((isStep || this.#crew.isStrict) && hasCause(error, "needs_level"));
  }

  #onFailure(lease: JobLease, error: unknown): Nack | undefined {
    const { transport } = this.#crew;
    const { job } = lease;
    // The handler has probably given up because of the job's signal.
    if (lease.loss !== undefined && lease.loss !== OVER_LIMIT) {
      if (this.#supply.has(lease))
        transport.warn(`${labelOf(job)} ${lease.loss === REMOVED ? "was removed" : TOO_LATE}`);
      return undefined;
    }
    if (error instanceof Postpone) return { delay: error.delay, keep: true };
    if (lease.locks?.explains(error)) return this.#afterLostLock(lease, error);
    if (lease.locks?.lackedRoom(error)) return this.#afterLackOfRoom(lease, error);
    const reason = this.#reasonOf(lease, error);
    if (error instanceof Retry) {
      if (error.isCut) transport.warn(`${labelOf(job)} is delayed by only 400 days`);
      return { delay: error.delay, reason };
    }
    const isRejected = rejects(error);
    transport.warn(
      `${labelOf(job)} ${isRejected ? "is rejected" : "failed"} in attempt ${job.attempt}`,
      error,
    );
    // A dead letter cannot become one again.
    const isDead = job.topic.endsWith(".dlq") || lease.row.topic !== undefined;
    return isRejected && !isDead ? { dead: true, reason } : { backoff: true, reason };
  }

  #reasonOf(lease: JobLease, error: unknown): string {
    if (lease.loss === OVER_LIMIT)
      return `the job has run for longer than its time limit of ${this.#timeLimit} ms`;
    return describe((rejects(error) && error.message) || error);
  }
}
