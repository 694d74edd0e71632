// One delivery, from the start of its handler to its answer.
//
// Invariants:
// - No call sends anything once the delivery has an outcome, or its handler has ended.
// - `#finish` alone tells the cluster, the log and the listeners. It runs once: when the handler has
//   ended or is given up and `#requests` is 0, or else at the end of the worker's grace.

import { AsyncResource } from "node:async_hooks";
import { types } from "node:util";
import { type Block, type CallerPlace, callerPlaces, type ClientLock } from "../callers.js";
import { messageOf, UsageError } from "../errors.js";
import { nextTurn, now, pause, TimerAlarm } from "../io/time.js";
import { EVENT_RESULT_BYTES_MAX } from "../jobs/format.js";
import { ENDED } from "../leases.js";
import type { Claim, LockLease } from "../lock-table.js";
import type { JobLockOptions } from "../options.js";
import type { RawReply, Word } from "../protocol/frames.js";
import type { Request } from "../protocol/request.js";
import { Transaction } from "../transaction.js";
import type { Commit } from "./commits.js";
import type { WorkerContext } from "./context.js";
import {
  classify,
  decidingError,
  deferred,
  diesOfError,
  encodeOrReject,
  failed,
  lost,
  mentionsStopSignal,
  outcomeFor,
  libraryReject,
  returned,
  Suspended,
} from "./errors.js";
import { CallGuard, type GuardedDelivery, NOT_AWAITED } from "./guard.js";
import { Job, type JobDelivery, type JobLock } from "./job.js";
import type { Holder, JobLease } from "./lease.js";
import { lockIsBusy, takeUnlessBusy } from "./lock-waits.js";
import { JobLocks } from "./locks.js";
import { earlyRelease, ownName } from "./mistakes.js";
import { Progress } from "./progress.js";
import { storedResult, type StoredResult } from "./results.js";
import { Decision } from "./rules/decision.js";
import { isFailure, isWorkersNack, type Outcome } from "./rules/outcome.js";
import { JobSlot, slotChanges } from "./slot.js";
import { StepCalls } from "./steps/calls.js";
import type { EndOf, StepDelivery } from "./steps/store.js";

const JOB_SCOPE = "quorate.job";
// Each job begins with a copy of this context. In that of `run`, all jobs would share the stores of its
// caller, such as the database session or the tenant of a request.
const EMPTY_SCOPE = new AsyncResource(JOB_SCOPE);
const STOP_SIGNAL_WAIT_MS = 500;
const LIMIT_CHECK_MIN_MS = 100;
const OVER_LIMIT = "it has run for longer than its timeLimit";
const STOPPED = "the worker has stopped";
const DONE: Outcome = { kind: "done" };

export class Delivery implements Holder, JobDelivery, StepDelivery, GuardedDelivery {
  readonly job: Job;
  data: unknown;
  hasReturned = false;
  readonly #place: CallerPlace = { caller: this };
  readonly #lease: JobLease;
  readonly #worker: WorkerContext;
  readonly #decision = new Decision();
  /** The outcome from the end of the handler, its commit, the time limit or the stop. */
  #outcomeAtEnd: Outcome | undefined;
  #finished: Outcome | undefined;
  #isGivenUp = false;
  /** Hooks see a wait as a return, although it has left the handler with an error. */
  #isSuspended = false;
  /** The requests of steps that have no reply yet. */
  #requests = 0;
  /** The waits before the start of the handler, which use no time limit. */
  #setUpMs = 0;
  /** The waits for a slot after a result use none either. */
  #slotWaitsMs = 0;
  #slotWaitSince: number | undefined;
  #hasWarnedOfLoop = false;
  #hasWarnedOfLateCall = false;

  // Most jobs need none of these, so they are created at their first use.
  locks: JobLocks | undefined;
  progress: Progress | undefined;
  #transaction: Transaction | undefined;
  #steps: StepCalls | undefined;
  #guard: CallGuard | undefined;
  #limitAlarm: TimerAlarm | undefined;
  #listeners: ((error: unknown) => unknown)[] | undefined;
  #slot: JobSlot | undefined;
  /** The locks that the handler has taken through a client. Unless it is tracked, they may be those of others. */
  #clientLocks: ClientLock[] | undefined;

  constructor(lease: JobLease, worker: WorkerContext) {
    this.#lease = lease;
    this.#worker = worker;
    this.job = worker.newJob?.(lease, this, worker.values) ?? new Job(lease, this, worker.values);
    lease.keep = worker.task?.keep;
    lease.scope = EMPTY_SCOPE;
    lease.holder = this;
  }

  /** Each delivery has its own function, because `block` names it. */
  readonly runHandler = async (): Promise<void> => {
    try {
      if (this.#lease.row.suspect) {
        await this.#ownSlot().beAlone();
        this.#setUpMs = now() - this.#lease.begunAt;
        if (this.#worker.stopSignal.aborted) this.suspend("the worker stops");
        this.checkOpen();
      }
      // Without its settings, the topic would forget the name of this job too early.
      const setUp = this.#worker.setup?.compare(this.#lease.row.retention);
      if (setUp) {
        await setUp.catch((error) => this.decide(deferred("no_room", this.#lease, error)));
        this.#setUpMs = now() - this.#lease.begunAt;
        this.checkOpen();
      }
      const rejection = this.#worker.isJson ? this.#parseBody() : undefined;
      if (rejection) await this.#showToHooks(rejection);
      if (this.#worker.timeLimit !== Infinity) this.#watchTimeLimit();
      const value = await EMPTY_SCOPE.runInAsyncScope(() =>
        callerPlaces.run(this.#place, () => this.callHandler()),
      );
      if (this.#isGivenUp) return;
      this.#close();
      this.hasReturned = !this.#isSuspended;
      const commit = this.#onReturn(value);
      if (commit) this.#answer(await commit);
    } catch (thrown) {
      this.#close();
      const verifying = this.#outcome() ? undefined : this.locks?.verify(decidingError(thrown));
      if (verifying) await verifying;
      const outcome = this.#outcome() ?? (this.#outcomeAtEnd = this.#outcomeOf(thrown));
      if (outcome.kind === "failed" && !this.#finished) await this.awaitStopSignal(outcome.error);
      this.#answer(outcome);
    } finally {
      if (this.#isGivenUp) this.#worker.app.countOverrun(-1);
    }
  };

  // For the lease

  onLoss(loss: string): void {
    this.locks?.endWaits(this.#lease.error(loss));
    slotChanges.ring();
  }

  takeNextDelivery(): boolean {
    if (this.#steps?.mayHaveWaited || this.#outcome()) return false;
    Object.assign(this.job, { attempt: ++this.#lease.attempt });
    return true;
  }

  waitsForLockUntil(time: number): boolean {
    return this.locks?.waitsUntil(time) ?? false;
  }

  returnAtStop(): void {
    this.#giveUp(STOPPED, outcomeFor("returned", this.#lease, this.#lease.error(STOPPED)));
    this.#finish(this.#outcome()!);
  }

  // For the client

  block(): Block | undefined {
    return this.locks && { waiter: this.#steps?.stepWaiter ?? this.runHandler, holds: this.locks.held };
  }

  noteLock(lock: ClientLock): void {
    this.#clientLocks = [...(this.#clientLocks ?? []).filter((other) => !other.isReleased), lock];
  }

  checkOwnName(command: Word[], cluster: string): void {
    const fault = ownName(this.#lease, command);
    if (fault && cluster === this.#worker.transport.cluster) throw this.decide(this.#mistake(fault));
  }

  async lendDuring<T>(result: Promise<T>): Promise<T> {
    if (this.isOver) return await result;
    try {
      return await this.#ownSlot().lendDuring(result.finally(() => (this.#slotWaitSince ??= now())));
    } finally {
      this.#slotWaitsMs = this.#slotWaitsUntil(now());
      this.#slotWaitSince = undefined;
    }
  }

  #slotWaitsUntil(time: number): number {
    return this.#slotWaitsMs + time - (this.#slotWaitSince ?? time);
  }

  // For the job

  get steps(): StepCalls {
    return (this.#steps ??= new StepCalls(this.#lease, this.#worker, this));
  }

  get guard(): CallGuard {
    return (this.#guard ??= new CallGuard(this));
  }

  get transaction(): Transaction {
    this.#transaction ??= new Transaction();
    this.#transaction.values = this.#worker.values;
    this.#transaction.keepsContexts = this.#worker.hooks.publish !== undefined;
    this.#transaction.onCommand ??= (command) => this.#checkCommand(command);
    if (this.#decision.isClosed) this.#transaction.seal();
    return this.#transaction;
  }

  onOutcome(listener: (error: unknown) => unknown): void {
    (this.#listeners ??= []).push(listener);
    if (this.#finished) this.#callListeners(this.#finished);
  }

  setProgress(value: unknown): Promise<void> {
    this.progress ??= new Progress(this.#lease, this.#worker, this.#decision);
    const mayReplay = !this.#decision.isClosed;
    const stored = mayReplay ? this.steps.report(this.progress, value) : this.progress.store(value, false);
    return stored.catch(async (error) => {
      // Without a turn, a loop that catches this error would stop the event loop for ever.
      await (this.#lease.loss === undefined ? nextTurn() : this.guard.refuse());
      throw error;
    });
  }

  takeLock(name: string, options: JobLockOptions): Promise<JobLock> {
    const { locks, shardCheck } = this.#worker;
    this.checkOpen();
    this.locks ??= new JobLocks(locks, this.#lease.id, {
      checkShard: (claim) =>
        shardCheck.check(claim, this.#lease.renewal()).catch((error) => {
          throw this.fail(libraryReject(messageOf(error)));
        }),
      acquire: (claim) => this.#ownSlot().lendDuring(this.#acquire(claim)),
    });
    return this.locks.take(name, options, this.#lease.ttl);
  }

  #acquire(claim: Claim): Promise<LockLease> {
    const { locks, lockWait } = this.#worker;
    if (lockWait === Infinity || claim.wait !== Infinity) return locks.acquireOrThrow(claim);
    return takeUnlessBusy(this.#worker, claim, {
      onBusy: (heldMs) => this.decide(lockIsBusy(this.#lease, claim.name, heldMs)),
      onStop: () => this.suspend("the worker stops"),
    });
  }

  #ownSlot(): JobSlot {
    return (this.#slot ??= new JobSlot(this.#lease, this.#worker, this));
  }

  // For the steps and the guard

  get isOver(): boolean {
    return !this.#decision.isOpen || this.#lease.loss !== undefined;
  }

  checkOpen(): void {
    if (!this.isOver) return;
    const mayStillRun = !this.#decision.isClosed || this.#isGivenUp;
    const outcome = this.#outcome();
    if (outcome && mayStillRun) throw outcome.error;
    if (this.#lease.loss !== undefined) throw this.#lease.error(this.#lease.loss);
    throw new UsageError("the handler of this job has ended; is an await missing in it?");
  }

  /** Precedes the commit of a step. */
  checkLocksOf(transaction: Transaction): void {
    const fault = earlyRelease(transaction.locks);
    if (fault) throw this.decide(this.#mistake(fault));
  }

  /** A child process can die of the signal for a stop before this process has handled its own. */
  async awaitStopSignal(error: unknown): Promise<void> {
    if (mentionsStopSignal(error)) return await pause(STOP_SIGNAL_WAIT_MS, this.#worker.stopSignal);
    // Signals are read between these two turns.
    await nextTurn();
    await nextTurn();
  }

  /** Only the first outcome counts. Returns the error that the call must throw. */
  decide(outcome: Outcome): unknown {
    const { error } = this.#decision.decide(this.#excusedInStop(outcome));
    return this.#outcome()?.error ?? error;
  }

  /** Decides as if the handler had thrown this error. */
  fail(error: unknown): unknown {
    return this.decide(classify(this.#lease, error, this.locks));
  }

  /** Decides that the job runs again at once, without a failure. */
  suspend(why: string): unknown {
    return this.decide(outcomeFor("returned", this.#lease, new Suspended(why)));
  }

  /** Sends a request unless `isOver`. An outcome from `endOf` overrules others, and its error is thrown. */
  async write(nextRequest: () => Request, endOf?: EndOf): Promise<RawReply> {
    const checked = (): Request => {
      this.checkOpen();
      return nextRequest();
    };
    this.#requests++;
    try {
      const reply = await this.#worker.committer.write(this.#lease, checked);
      const outcome = endOf?.(reply);
      if (outcome) throw this.#overrule(outcome);
      return reply;
    } finally {
      this.#requests--;
      const decided = this.#outcome();
      if (decided) this.#answer(decided);
    }
  }

  onEndlessLoop(): void {
    const { label, loss = ENDED } = this.#lease;
    if (this.#hasWarnedOfLoop) return;
    this.#hasWarnedOfLoop = true;
    this.#worker.transport.warn(
      `the handler of ${label} is still running after its delivery has ended; a loop probably catches ` +
        "every error. Let Suspended and step errors propagate",
    );
    if (this.#decision.isClosed) return;
    this.#giveUp("its delivery has ended", lost(this.#lease, this.#lease.error(loss), loss));
  }

  onLateError(error: unknown): void {
    if (this.#hasWarnedOfLateCall || this.#outcome()?.warning) return;
    this.#hasWarnedOfLateCall = true;
    const message = `a call of ${this.#lease.label} has failed after its handler had returned`;
    this.#worker.transport.warn(`${message}; await each call`, error);
  }

  // The handler

  /** Returns the error for which the handler must not run. */
  #parseBody(): Error | undefined {
    const { values, task } = this.#worker;
    try {
      task?.checkResult();
    } catch (error) {
      return libraryReject(messageOf(error));
    }
    try {
      const data = values.parse(this.job.body);
      this.data = task ? (task.fromStored("body", data) ?? null) : data;
      return undefined;
    } catch (error) {
      // During a deploy, another worker of a task may be able to read this body.
      if (task) return new TypeError(`this worker cannot read the body: ${messageOf(error)}`);
      return libraryReject(`the body is not JSON: ${messageOf(error)}`);
    }
  }

  callHandler(): unknown {
    const { job } = this;
    const { handler, hooks } = this.#worker;
    const scope = new AsyncResource(JOB_SCOPE);
    this.#lease.scope = scope;
    if (!hooks.handle) return scope.runInAsyncScope(handler, undefined, job);
    return scope.runInAsyncScope(hooks.handle, undefined, job, async () => {
      this.#lease.scope = new AsyncResource(JOB_SCOPE);
      try {
        return await handler(job);
      } catch (error) {
        if (!(error instanceof Suspended && this.#outcome())) throw error;
        this.#isSuspended = true;
        return undefined;
      }
    });
  }

  /** Hooks also see a job whose body is wrong, so that it has a trace. They cannot change its outcome. */
  async #showToHooks(rejection: Error): Promise<never> {
    const { hooks } = this.#worker;
    const scope = EMPTY_SCOPE.runInAsyncScope(() => new AsyncResource(JOB_SCOPE));
    const next = (): Promise<never> => {
      this.#lease.scope = new AsyncResource(JOB_SCOPE);
      return Promise.reject(rejection);
    };
    try {
      await scope.runInAsyncScope(() => hooks.handle?.(this.job, next));
    } catch {
      // This is the rejection itself, or the error of a hook that has read job.data.
    }
    throw rejection;
  }

  #checkCommand(command: Word[]): void {
    const fault = ownName(this.#lease, command);
    if (fault) throw this.fail(libraryReject(fault));
    const { locks } = this.#transaction!;
    for (const lock of this.#clientLocks ?? [])
      if (!lock.isReleased && !locks.includes(lock)) locks.push(lock);
  }

  #mistake(fault: string): Outcome {
    return classify(this.#lease, libraryReject(fault));
  }

  /** A wait for a lock does not count: one dead holder would fail all jobs behind it. */
  #timeLeft(): number {
    const time = now();
    const waited = this.#setUpMs + this.#slotWaitsUntil(time) + (this.locks?.waitedUntil(time) ?? 0);
    return this.#lease.begunAt + this.#worker.timeLimit + waited - time;
  }

  #watchTimeLimit(): void {
    const checkAfter = (duration: number): void => {
      const deadline = now() + duration;
      alarm.set(deadline);
      this.#worker.app.noteDeadline(this.#lease, deadline);
    };
    const alarm = new TimerAlarm(() => {
      const left = this.#timeLeft();
      const isPaused = this.locks?.isWaiting || this.#slotWaitSince !== undefined;
      if (left > 0) return checkAfter(Math.max(left, isPaused ? LIMIT_CHECK_MIN_MS : 0));
      this.#onTimeLimit();
    });
    checkAfter(this.#timeLeft());
    this.#limitAlarm = alarm;
  }

  #onTimeLimit(): void {
    const lease = this.#lease;
    const error = lease.error(OVER_LIMIT);
    const reason = `the job has run for longer than its time limit of ${this.#worker.timeLimit} ms`;
    this.#giveUp(OVER_LIMIT, lease.loss ? lost(lease, error, lease.loss) : failed(lease, error, reason));
  }

  // The end

  /** This is a method, because V8 does not optimize private getters. */
  #outcome(): Outcome | undefined {
    return this.#decision.standing ?? this.#outcomeAtEnd;
  }

  #outcomeOf(thrown: unknown): Outcome {
    return classify(this.#lease, thrown, this.locks, this.#steps?.adviceOnRunningStep());
  }

  /** The signal of the stop may have ended a child process, or the program may have closed what jobs need. */
  #excusedInStop(outcome: Outcome): Outcome {
    if (outcome.kind !== "failed" || !this.#worker.stopSignal.aborted) return outcome;
    return returned(this.#lease, outcome.error, "will run again: it failed during the stop", outcome.error);
  }

  #close(): void {
    this.#decision.close();
    this.#place.caller = undefined;
    this.#limitAlarm?.clear();
    if (this.#limitAlarm) this.#worker.app.noteDeadline(this.#lease, Infinity);
    this.#transaction?.seal();
  }

  /** Answers, or returns the commit, or throws the error that decides. */
  #onReturn(value: unknown): Promise<Outcome> | void {
    const { locks, progress } = this;
    const lease = this.#lease;
    // No timer interrupts a handler that blocks the event loop, so the clock decides.
    if (this.#limitAlarm && this.#timeLeft() <= 0) return this.#onTimeLimit();
    const decided = this.#outcome();
    if (decided) return this.#answer(decided);
    this.#checkReturn(value);
    const fault = this.#clientLocks && earlyRelease(this.transaction.locks);
    if (fault) return this.#answer(this.#mistake(fault));
    const result = this.#resultOf(value);
    if (progress?.held) progress.flush().catch(() => undefined);
    const time = now();
    const isOverdue = lease.isOverdue(time);
    // A listener must not hear of success before the cluster has confirmed it.
    if (result || locks || this.#listeners || (this.#transaction && !this.#transaction.isEmpty)) {
      const { transaction } = this;
      return this.#commit(isOverdue, { transaction, locks, result, hasProgress: progress !== undefined });
    }
    if (isOverdue || lease.loss !== undefined || progress?.writing) return this.#commit(isOverdue);
    this.#answer(DONE, time);
  }

  #resultOf(value: unknown): StoredResult | undefined {
    const { values, resultsInHistory, task } = this.#worker;
    const lease = this.#lease;
    if (!lease.hasResult && (!resultsInHistory || lease.isDeadLetter)) return undefined;
    try {
      if (task) value = task.toStored("result", value);
    } catch (error) {
      throw libraryReject(messageOf(error));
    }
    const result = storedResult(lease, encodeOrReject(values, value), resultsInHistory);
    if (result.isTooLargeForEvent && !task) {
      const limit = `an event keeps at most ${EVENT_RESULT_BYTES_MAX} bytes; store large data elsewhere`;
      const warning = `the result of ${lease.label} is too large for the history: ${limit}`;
      values.warnOnce(`large result in ${lease.topic}`, warning);
    }
    return result;
  }

  #checkReturn(value: unknown): void {
    this.#steps?.checkReturn();
    if (this.#guard?.ignored.size || this.locks?.isWaiting) throw new UsageError(NOT_AWAITED);
    if (value && types.isGeneratorObject(value)) {
      throw new UsageError("the handler has returned a generator, which nothing would run; iterate over it");
    }
    if (value instanceof Error)
      throw libraryReject(`the handler has returned ${String(value)}; throw it instead`);
    if (value instanceof Transaction && value !== this.#transaction) {
      throw libraryReject(
        "the handler has returned a transaction, which nothing would commit; use job.transaction",
      );
    }
  }

  async #commit(isOverdue: boolean, commit?: Commit): Promise<Outcome> {
    const lease = this.#lease;
    if (this.progress?.writing) await this.progress.writing;
    if (isOverdue) await this.#worker.supply.endFetch();
    if (lease.loss === undefined) {
      if (!commit) return DONE;
      const committing = this.#worker.committer.commit(lease, commit);
      if (!isOverdue) this.#tryFreeSlot(commit);
      return await committing;
    }
    // A handler that was told of the loss may have returned without doing its work.
    if (commit || lease.hasSignal) throw lease.error(lease.loss);
    // A late ACK still counts until the job is delivered again.
    return { kind: "done", error: lease.error(lease.loss) };
  }

  /**
   * A mere result commits without a slot. The next job could depend on other writes, or on
   * locks. A job that a crash of the next job could kill keeps its slot too.
   */
  #tryFreeSlot({ transaction, locks, result }: Commit): void {
    const { app, supply } = this.#worker;
    if (!result || !transaction.isEmpty || locks?.holdsAny || this.#lease.isAtRiskInCrash) return;
    if (app.pending.tryAdd(this.#lease, result.bytes)) supply.freeSlot(this.#lease);
  }

  /** The cluster has ended the delivery at a QWAIT, so the answer for any other outcome would be stale. */
  #overrule(outcome: Outcome): unknown {
    if (this.#finished) return outcome.error;
    const replaced = this.#decision.overrule(outcome) ?? this.#outcomeAtEnd;
    const mistake = outcome.kind === "waiting" && replaced?.nack?.reason;
    if (mistake) outcome.warning = [`${this.#lease.label} waits, although its handler has a bug: ${mistake}`];
    return outcome.error;
  }

  /** Ends the delivery although its handler may still run. An earlier outcome stands. */
  #giveUp(why: string, outcome: Outcome): void {
    if (!this.#decision.isClosed) {
      this.#isGivenUp = true;
      this.#worker.app.countOverrun(1);
    }
    if (!this.#outcome()) this.#outcomeAtEnd = outcome;
    this.#close();
    this.#worker.keeper.end(this.#lease, why);
    this.#answer(outcome);
  }

  /** An earlier outcome stands. `time` saves a look at the clock, which matters for empty jobs. */
  #answer(outcome: Outcome, time?: number): void {
    const first = this.#outcome() ?? (this.#outcomeAtEnd = outcome);
    if (this.#decision.isClosed && this.#requests === 0) this.#finish(first, time);
  }

  #finish(outcome: Outcome, time?: number): void {
    if (this.#finished) return;
    if (!this.#isGivenUp) outcome = this.#excusedInStop(outcome);
    this.#finished = outcome;
    const { transport, entryCache, supply } = this.#worker;
    if (outcome.warning) {
      const [message, cause] = outcome.warning;
      this.#lease.log(transport, message, cause, diesOfError(this.#lease, outcome));
    }
    if (this.#steps && (outcome.error === undefined || isFailure(outcome)))
      entryCache.take(this.#lease.jobKey);
    this.#worker.app.noteOutcome(this.#lease, outcome);
    if (this.#listeners) this.#callListeners(outcome);
    this.locks?.endWaits(this.#lease.error("it has ended"));
    this.locks?.release();
    const slot = this.#slot;
    let earlier = this.progress?.writing;
    slot?.leave();
    // A NACK clears the crashes of a job that runs alone, although this one has not shown that it is healthy.
    if (slot && this.#lease.row.suspect && isWorkersNack(outcome))
      earlier = Promise.all([earlier, slot.share()]);
    const answered = supply.finish(this.#lease, outcome, earlier, time);
    // Until its answer has arrived, the crash of another job would kill a suspect.
    if (slot) void Promise.resolve(answered).then(() => slot.admitOthers());
  }

  #callListeners(outcome: Outcome): void {
    for (const listener of this.#listeners!.splice(0).reverse()) {
      new Promise((resolve) =>
        resolve(this.#lease.scope!.runInAsyncScope(listener, undefined, outcome.error)),
      ).catch((error) => this.#worker.transport.warn("a job.onOutcome callback failed", error));
    }
  }
}
