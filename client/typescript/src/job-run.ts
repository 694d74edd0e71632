// Runs the handler for one delivery, and decides how this delivery ends.
//
// Invariants:
// - The first `#ending` stands, and no call sends anything after it. Only the reply to a QWAIT that
//   was on its way can replace it, because the cluster has ended the delivery by then.
// - `#answer` alone tells the cluster, the log and the listeners. It runs once: when the handler has
//   ended or is given up and `#requests` is 0, or else at the end of the worker's grace.

import { AsyncResource } from "node:async_hooks";
import { types } from "node:util";
import { messageOf, UsageError } from "./errors.js";
import { nextTurn, now, TimerAlarm } from "./io/time.js";
import type { CommitCrew, Commits } from "./job-commits.js";
import {
  afterError,
  afterLackOfRoom,
  type Ending,
  failure,
  type Return,
  withoutFailure,
} from "./job-endings.js";
import { JobCall } from "./job-locks.js";
import { isSubmitted, resultWords } from "./job-results.js";
import { type StepContext, type StepCrew, Steps } from "./job-steps.js";
import type { JobSupply } from "./job-supply.js";
import { type Job, type JobLease, labelOf, Reject, type Run, Suspended } from "./job.js";
import type { RawReply, Word } from "./protocol/frames.js";
import type { Request } from "./protocol/request.js";
import type { TopicShard } from "./topic-shard.js";
import { Transaction } from "./transaction.js";

export const CONTEXT = "quorate.job";
const LIMIT_CHECK_MIN_MS = 100;
const OVER_LIMIT = "it has run for longer than its timeLimit";
const STOPPED = "the worker has stopped";
// A `catch` or a `finally` may well make a few calls after the end.
const REFUSALS_UNTIL_GIVEN_UP = 10;
// No job has more entries, so a loop with an end has run its `finally` by then.
const REFUSALS_MAX = 10_000;
const CALLS_IN_A_TURN = 256;

/** The handler has returned, and only the commit can still fail. */
const RETURNED: Ending = { answer: "ack" };

/** What the runs of one worker share. */
export interface RunCrew extends StepCrew {
  readonly client: CommitCrew;
  readonly handler: (job: Job) => unknown;
  /** The asynchronous context of the call of `Worker.run`. Each job gets a copy. */
  readonly context: AsyncResource;
  readonly isJson: boolean;
  readonly timeLimit: number;
  readonly supply: JobSupply;
  readonly commits: Commits;
  readonly shard: TopicShard;
}

/** Another attempt would not repair a result that cannot be stored. */
function storing(lease: JobLease, result: unknown): Word[] {
  try {
    return resultWords(lease, result);
  } catch (error) {
    throw new Reject(messageOf(error));
  }
}

export class JobRun implements Run, StepContext {
  readonly #lease: JobLease;
  readonly #crew: RunCrew;
  #ending: Ending | undefined;
  #handler: "running" | "ended" | "given up" = "running";
  #isCommitting = false;
  #isAnswered = false;
  #steps: Steps | undefined;
  #limitAlarm: TimerAlarm | undefined;
  #calls = 0;
  /** The calls of locks and steps that nothing has awaited. */
  #ignoredCalls: Set<unknown> | undefined;
  /** The requests of steps that have no reply yet. */
  #requests = 0;
  /** The turns of the event loop in which a call was refused because the delivery had ended. */
  #refusals = 0;
  #refusalTurn: Promise<void> | undefined;
  #hasWarnedOfLoop = false;
  /** Hooks see a wait as a return, although it has left the handler with an error. */
  #isSuspended = false;
  #hasReturned = false;
  #hasWarnedOfLateCall = false;

  constructor(lease: JobLease, crew: RunCrew) {
    this.#lease = lease;
    this.#crew = crew;
    lease.run = this;
    lease.shard = crew.shard;
  }

  get steps(): Steps {
    return (this.#steps ??= new Steps(this.#lease, this.#crew, this));
  }

  get isOver(): boolean {
    return this.#ending !== undefined || this.#lease.loss !== undefined;
  }

  get mayTakeNextDelivery(): boolean {
    return !this.#steps?.mayHaveWaited && (this.#ending === undefined || this.#ending === RETURNED);
  }

  async start(): Promise<void> {
    try {
      const rejection = this.#crew.isJson ? this.#lease.job.parse() : undefined;
      if (rejection) await this.#showToHooks(rejection);
      if (this.#crew.timeLimit !== Infinity) this.#watchTimeLimit();
      const value = await this.#crew.context.runInAsyncScope(this.#callHandler, this);
      if (!this.#endHandler("ended")) return;
      this.#hasReturned = !this.#isSuspended;
      const commit = this.#onReturn(value);
      if (commit) this.#ending = await commit;
    } catch (thrown) {
      if (this.#ending === RETURNED) this.#ending = undefined;
      else if (this.#handler === "running") this.#endHandler("ended");
      this.#ending ??= afterError(this.#lease, thrown, this.#steps?.adviceOnRunningStep());
    }
    this.#isCommitting = false;
    this.#answerIfDue();
  }

  decide(ending: Return): unknown {
    this.#ending ??= ending;
    return this.#ending.error ?? ending.error;
  }

  waitForLevel(refusal: Error): unknown {
    return this.decide(afterLackOfRoom(this.#lease, refusal));
  }

  checkOpen(): void {
    const lease = this.#lease;
    if (this.#ending && this.#handler !== "ended") throw this.#ending.error;
    if (lease.loss !== undefined) throw lease.error(lease.loss);
    if (this.#ending) throw new UsageError("the handler of this job has ended; is an await missing in it?");
  }

  async write(
    nextRequest: () => Request,
    endOf?: (reply: RawReply) => Return | undefined,
  ): Promise<RawReply> {
    const checked = (): Request => {
      this.checkOpen();
      return nextRequest();
    };
    this.#requests++;
    try {
      const reply = await this.#crew.commits.sendStep(this.#lease, checked);
      const ending = endOf?.(reply);
      if (ending) throw this.#overrule(ending);
      return reply;
    } finally {
      this.#requests--;
      this.#answerIfDue();
    }
  }

  call<T>(work: () => Promise<T>): Promise<T> {
    const isLate = this.isOver;
    // A call may need no I/O. Without these turns, a loop of such calls would stop the event loop.
    const done = ++this.#calls % CALLS_IN_A_TURN === 0 ? work().finally(nextTurn) : work();
    const result = done.catch(async (error) => {
      await (isLate ? this.refuse() : nextTurn());
      if (this.#refusals >= REFUSALS_UNTIL_GIVEN_UP) this.#giveUpLoop();
      if (this.#hasReturned) return this.#dropLateError(error);
      throw error;
    });
    return JobCall.of(result, (this.#ignoredCalls ??= new Set()));
  }

  replay(name: string): Promise<unknown> | undefined {
    // `call` gives the event loop its turns.
    if ((this.#calls + 1) % CALLS_IN_A_TURN === 0) return undefined;
    const value = this.#steps?.replay(name);
    if (value === undefined) return undefined;
    this.#calls++;
    return JobCall.ofValue(value, (this.#ignoredCalls ??= new Set()));
  }

  refuse(): Promise<void> {
    if (this.#refusals >= REFUSALS_MAX) return new Promise(() => undefined);
    return (this.#refusalTurn ??= nextTurn().then(() => {
      this.#refusalTurn = undefined;
      this.#refusals++;
    }));
  }

  abort(): void {
    const lease = this.#lease;
    if (this.#ending === RETURNED) this.#ending = undefined;
    this.#ending ??= withoutFailure(lease.error(STOPPED));
    this.#endHandler("given up");
    this.#answer(this.#ending);
    lease.crew.keeper.end(lease, STOPPED);
  }

  #callHandler(): unknown {
    const { job } = this.#lease;
    const { handler, client } = this.#crew;
    const scope = new AsyncResource(CONTEXT);
    if (!client.hooks.handle) return scope.runInAsyncScope(handler, undefined, job);
    return scope.runInAsyncScope(client.hooks.handle, undefined, job, async () => {
      try {
        return await handler(job);
      } catch (error) {
        if (!(error instanceof Suspended && this.#ending)) throw error;
        this.#isSuspended = true;
        return undefined;
      }
    });
  }

  /** So a job whose body is wrong has a trace too. No hook can change its outcome. */
  async #showToHooks(rejection: Reject): Promise<never> {
    const { context, client } = this.#crew;
    try {
      await context.runInAsyncScope(() =>
        client.hooks.handle?.(this.#lease.job, () => Promise.reject(rejection)),
      );
    } catch {
      // It is the rejection, or a hook has missed job.data.
    }
    throw rejection;
  }

  /** Returns false if the handler was given up before. */
  #endHandler(state: "ended" | "given up"): boolean {
    if (this.#handler !== "running") return false;
    this.#handler = state;
    this.#limitAlarm?.clear();
    this.#lease.job.seal();
    return true;
  }

  /** Decides, or throws the error that does. Returns the commit, unless an ACK is enough. */
  #onReturn(value: unknown): Promise<Ending> | undefined {
    const lease = this.#lease;
    // No timer interrupts a handler that blocks the event loop, so the clock decides.
    if (this.#limitAlarm && this.#timeLeft() <= 0) this.#onTimeLimit();
    if (this.#ending) return undefined;
    this.#steps?.checkNoWaitIsOpen();
    if (this.#ignoredCalls?.size || lease.locks?.isWaiting || this.#steps?.isBusy) {
      throw new UsageError(
        "the handler has returned without waiting for job.lock or a step; await each call of it",
      );
    }
    if (value && types.isGeneratorObject(value)) {
      throw new UsageError("the handler has returned a generator, which nothing would run; iterate over it");
    }
    if (lease.plainLocks) this.#crew.commits.checkPlainLocks(lease);
    const store = isSubmitted(lease) ? storing(lease, value) : undefined;
    const transaction = lease.job.seal() ?? (lease.locks || store ? new Transaction() : undefined);
    this.#ending = RETURNED;
    const time = now();
    const isLate = lease.isLate(time);
    if (!transaction && !isLate && lease.loss === undefined && !lease.progress?.writing) {
      this.#answerIfDue(time);
      return undefined;
    }
    this.#isCommitting = true;
    return this.#commit(transaction, store, isLate);
  }

  async #commit(
    transaction: Transaction | undefined,
    store: Word[] | undefined,
    isLate: boolean,
  ): Promise<Ending> {
    const lease = this.#lease;
    if (lease.progress?.writing) await lease.progress.writing;
    if (isLate) await this.#crew.supply.endFetch();
    if (lease.loss === undefined) {
      return transaction ? await this.#crew.commits.commit(lease, transaction, store) : RETURNED;
    }
    // A handler that was told of the loss may have given up.
    if (transaction || lease.hasSignal) throw lease.error(lease.loss);
    // A late ACK still counts until the job is delivered again.
    return { answer: "ack", error: lease.error(lease.loss) };
  }

  /** A wait for a lock does not count: one dead holder would fail all jobs behind it. */
  #timeLeft(): number {
    const time = now();
    return this.#lease.startedAt + this.#crew.timeLimit + (this.#lease.locks?.waitedUntil(time) ?? 0) - time;
  }

  #watchTimeLimit(): void {
    const alarm = new TimerAlarm(() => {
      const left = this.#timeLeft();
      if (left > 0)
        return alarm.set(now() + Math.max(left, this.#lease.locks?.isWaiting ? LIMIT_CHECK_MIN_MS : 0));
      this.#onTimeLimit();
      this.#endHandler("given up");
      this.#answerIfDue();
    });
    alarm.set(now() + this.#timeLeft());
    this.#limitAlarm = alarm;
  }

  #onTimeLimit(): void {
    const lease = this.#lease;
    const error = lease.error(OVER_LIMIT);
    const reason = `the job has run for longer than its time limit of ${this.#crew.timeLimit} ms`;
    this.#ending ??= lease.loss === undefined ? failure(lease, error, reason) : afterError(lease, error);
    lease.crew.keeper.end(lease, OVER_LIMIT);
  }

  /**
   * Never settles. Nothing may await the function that made this call, as in `forEach(async …)`, and
   * its rejection would end the process. After an error of the handler, calls do reject, because
   * `Promise.all` leaves correct code behind, whose `finally` must run.
   */
  #dropLateError(error: unknown): Promise<never> {
    if (!this.#hasWarnedOfLateCall && !this.#ending?.warning) {
      this.#hasWarnedOfLateCall = true;
      const message = `a call of ${labelOf(this.#lease.job)} has failed after its handler had returned`;
      this.#lease.crew.transport.warn(`${message}; await each call`, error);
    }
    return new Promise(() => undefined);
  }

  #giveUpLoop(): void {
    const lease = this.#lease;
    if (this.#hasWarnedOfLoop) return;
    this.#hasWarnedOfLoop = true;
    lease.crew.transport.warn(
      `the handler of ${labelOf(lease.job)} goes on after its delivery has ended; a loop probably catches ` +
        "every error. Let Suspended and the errors of steps pass",
    );
    if (!this.#endHandler("given up")) return;
    this.#ending ??= afterError(lease, lease.error(lease.loss!));
    lease.crew.keeper.end(lease, "its delivery has ended");
    this.#answerIfDue();
  }

  /** The cluster has ended the delivery at a QWAIT, so the answer to a later decision would be stale. */
  #overrule(ending: Return): unknown {
    const { answer } = this.#ending ?? {};
    const mistake = typeof answer === "object" && !ending.answer && answer.reason;
    const message = `${labelOf(this.#lease.job)} waits, although its handler has a mistake: ${mistake}`;
    if (!this.#isAnswered) this.#ending = mistake ? { ...ending, warning: [message] } : ending;
    return ending.error;
  }

  /** `time` saves a look at the clock, which is a part of the cost of an empty job. */
  #answerIfDue(time?: number): void {
    if (this.#ending && this.#handler !== "running" && this.#requests === 0 && !this.#isCommitting) {
      this.#answer(this.#ending, time);
    }
  }

  #answer({ answer, error, warning }: Ending, time?: number): void {
    if (this.#isAnswered) return;
    this.#isAnswered = true;
    if (warning) this.#lease.crew.transport.warn(...warning);
    if (this.#steps && (error === undefined || (typeof answer === "object" && !answer.keep)))
      this.#crew.entryCache.take(this.#lease.job.id);
    this.#lease.report(error);
    this.#crew.supply.finish(this.#lease, answer, time);
  }
}
