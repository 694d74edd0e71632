// Follows and steers one job, from any process.

import { addOption, CALL, checkCall, flag, jobId, optionsCheck, text } from "../arguments.js";
import { currentCaller } from "../callers.js";
import type { Core } from "../core.js";
import { itemsOf } from "../cursor.js";
import { AuthError, JobFailedError, JobGoneError, TooLargeError, UnavailableError } from "../errors.js";
import { now, TIMER_MAX_MS } from "../io/time.js";
import { childrenFlag, removalFlags } from "../messages.js";
import { WAIT_MAX_MS } from "../observers.js";
import type {
  CallOptions,
  CancelOptions,
  HistoryOptions,
  JobHistoryOptions,
  JobId,
  JobInfoOptions,
  JobState,
  RemoveOptions,
  RetryOptions,
} from "../options.js";
import type { RawReply, Word } from "../protocol/frames.js";
import { Request } from "../protocol/request.js";
import { requestFor } from "../protocol/routing.js";
import type { EntryRow } from "../worker/steps/cache.js";
import { EVENT_RESULT_BYTES_MAX, keyOf, labelOf, PROGRESS_TIMEOUT_MS, TIMED_OUT } from "./format.js";
import { historyFilter, jobEvent, type JobEvent, newestEvent } from "./history.js";
import { jobInfo, type JobInfo } from "./info.js";

const EXPLAIN_WITHIN_MS = 3000;
const GONE = "it was removed, has expired or never existed, or its result has expired or was not stored";

export const checkRemove = optionsCheck<RemoveOptions>("forgetId", "children", "deadChildren", ...CALL);
export const checkRetry = optionsCheck<RetryOptions>("children", ...CALL);
const checkHistory = optionsCheck<JobHistoryOptions>("maxBody", "since", "until", ...CALL);
const checkInfo = optionsCheck<JobInfoOptions>("maxBody", ...CALL);

/** The stored result, and the reply to QGET. */
type Sight = [result: Buffer | null, job: RawReply];

function endOf({ outcome, endedAt, resultTooLarge }: JobEvent): string | undefined {
  const at = endedAt.toISOString();
  if (resultTooLarge) {
    const limit = `the history keeps at most ${EVENT_RESULT_BYTES_MAX} bytes`;
    return `it was done at ${at}; its result has no key any more, and was too large: ${limit}`;
  }
  return {
    done: `it was done at ${at}; a result is stored only after submit, and only for its resultTtl`,
    dead: `it became a dead letter at ${at}, which is no longer there`,
    removed: `it was removed at ${at}`,
    expired: `it expired at ${at}`,
    // A purge has ended it later, and has left no event.
    failed: undefined,
  }[outcome];
}

function restOf(until: number): number {
  return Math.max(Math.min(until - now(), TIMER_MAX_MS), 1);
}

/** A job that `submit`, `job` or `findJob` of a client has returned. */
export class JobHandle<Result = unknown, Progress = unknown> {
  /** The topic to which the job was submitted. */
  readonly topic: string;
  /** Names the job for life. Another process passes it to `Client.job`. */
  readonly id: number;
  readonly #core: Core;
  readonly #duplicate: boolean | null;

  /** @internal */
  constructor(core: Core, topic: string, id: JobId, duplicate: boolean | null = null) {
    this.#core = core;
    this.topic = text("topic", topic);
    this.id = jobId(id);
    this.#duplicate = duplicate;
  }

  /**
   * True if `submit` stored nothing because of `name`, `id` or `unique`: this is the earlier job.
   * It is null for a handle from another call.
   */
  get duplicate(): boolean | null {
    return this.#duplicate;
  }

  /**
   * Waits for what the handler has returned: its JSON value, or a `Buffer` for bytes. It throws
   * `JobFailedError` for a dead letter, and `JobGoneError` if no result can come.
   *
   * It outlasts outages, and has no time limit by default. At `timeout` it throws
   * `UnavailableError`. Neither that nor `signal` cancels the job.
   *
   * A handler that has waited here for 10 s lends its slot to the other tasks of its app.
   */
  async result(options: CallOptions = {}): Promise<Result> {
    checkCall(options);
    const result = this.#result(options);
    return await (currentCaller()?.lendDuring(result) ?? result);
  }

  async #result({ timeout = Infinity, signal }: CallOptions): Promise<Result> {
    const key = keyOf(this.topic, "result", this.id);
    const until = now() + timeout;
    let cause: unknown;
    while (now() < until) {
      try {
        const [stored, job] = await this.#wait(key, until, signal);
        if (stored) return this.#core.values.decode(key, stored) as Result;
        if (job === null)
          return this.#core.values.decode(key, await this.#resultInHistory(until, signal)) as Result;
        this.#throwIfDead(job);
      } catch (error) {
        if (!(error instanceof UnavailableError) || signal?.aborted) throw error;
        cause = error;
      }
    }
    const fault = `${labelOf(this)} has no result after ${timeout} ms; it may still run`;
    const advice = "check that a worker runs (`quorate show problems`)";
    throw new UnavailableError(`${fault}; ${advice}`, { cause });
  }

  /** Returns the last value of `Job.setProgress`, or null. */
  async progress(options: CallOptions = {}): Promise<Progress | null> {
    checkCall(options);
    const key = keyOf(this.topic, "progress", this.id);
    const stored = (await this.#send(["GET", key], options)) as Buffer | null;
    return stored && (this.#core.values.decode(key, stored) as Progress);
  }

  /**
   * Returns the state. It is "done" while a result is stored or the topic's history says so, and
   * "gone" if nothing is known. So a job can be done although its result has expired.
   */
  async state(options: CallOptions = {}): Promise<JobState | "done" | "gone"> {
    checkCall(options);
    // In the other order, a job that commits between the reads would seem to be gone.
    const info = await this.info({ ...options, maxBody: 0 });
    const isDone = await this.#send(["EXISTS", keyOf(this.topic, "result", this.id)], options);
    if (isDone) return "done";
    return info?.state ?? ((await this.#doneEvent(0, options)) ? "done" : "gone");
  }

  /** Returns the job with its failures and their last reason, or null if it is done or gone. */
  async info(options: JobInfoOptions = {}): Promise<JobInfo | null> {
    checkInfo(options);
    const words = ["QGET", this.topic, String(this.id)];
    addOption(words, "MAXBODY", options.maxBody);
    const reply = await this.#send(words, options);
    return reply === null ? null : jobInfo(reply);
  }

  /**
   * Returns the job's failures and ends, the newest first. There are none until `configureTopic`
   * gets the option `history`.
   */
  async history(options: JobHistoryOptions = {}): Promise<JobEvent[]> {
    checkHistory(options);
    return await this.#events(options, options);
  }

  /**
   * Removes the job with its progress and its open and dead children, so that a running handler cannot
   * commit. Returns false if it is done or gone.
   */
  async cancel(options: CancelOptions = {}): Promise<boolean> {
    checkRemove(options);
    const deadChildren = flag("deadChildren", options.deadChildren ?? options.children === undefined);
    options = { ...options, children: flag("children", options.children ?? true), deadChildren };
    if (!options.children && !deadChildren) return await this.#remove(options);
    return await this.#remove(options).catch((error) => {
      if (!(error instanceof TooLargeError)) throw error;
      return this.#removeOneByOne(options);
    });
  }

  /**
   * Gives a value to the job's `waitFor` with this name, or ends such a `sleep`, also in advance.
   * Returns false if the name has a value already, or its time is over. It throws `JobGoneError` if
   * the job is done or gone.
   */
  async signal(name: string, value?: unknown, options: CallOptions = {}): Promise<boolean> {
    return await this.#signal(name, this.#core.values.encode("signal", value), options);
  }

  /** Like `signal`, but the `waitFor` throws `WaitTimeoutError`. So a test need not wait. */
  async timeOut(name: string, options: CallOptions = {}): Promise<boolean> {
    return await this.#signal(name, TIMED_OUT, options);
  }

  /** Makes a dead or delayed job ready, and revives its failed children. Returns false if nothing has changed. */
  async retry(options: RetryOptions = {}): Promise<boolean> {
    checkRetry(options);
    const flags = childrenFlag({ children: options.children ?? true });
    return Boolean(await this.#send(["QRETRY", this.topic, String(this.id), ...flags], options));
  }

  /** An outage must throw `UnavailableError` here, or a result that exists would be reported as gone. */
  async #resultInHistory(until: number, signal?: AbortSignal): Promise<Buffer> {
    const done = await this.#doneEvent(EVENT_RESULT_BYTES_MAX, { timeout: restOf(until), signal });
    if (done?.result) return done.result;
    throw await this.#goneError(GONE, until, signal);
  }

  /** With several groups, the first result counts, as it does in the key. */
  async #doneEvent(maxBody: number, options: CallOptions): Promise<JobEvent | undefined> {
    try {
      const events = await this.#events({ outcome: "done", maxBody }, options);
      return events.findLast(({ result }) => result) ?? events[0];
    } catch (error) {
      // A user may have the rights to single commands, and none to QHISTORY.
      if (!(error instanceof AuthError) || this.needsHistory) throw error;
      return undefined;
    }
  }

  /** @internal Whether a job that is done would seem to be lost without its events. */
  protected get needsHistory(): boolean {
    return false;
  }

  async #events(wanted: HistoryOptions, options: CallOptions): Promise<JobEvent[]> {
    const filter = historyFilter({ ...wanted, job: this.id });
    const events: JobEvent[] = [];
    const command = ["QHISTORY", this.topic, "CURSOR"];
    for await (const event of itemsOf((words) => this.#send(words, options), command, filter))
      events.push(jobEvent(event));
    return events;
  }

  async #remove(options: CancelOptions): Promise<boolean> {
    const words = ["QREMOVE", this.topic, String(this.id), ...removalFlags(options)];
    if (!(await this.#send(words, options))) return false;
    // The job is removed already, so a failure must not reach the caller. The key then expires.
    const request = new Request(["DEL", keyOf(this.topic, "progress", this.id)], "repeat").inDatabase0();
    const timeout = Math.min(PROGRESS_TIMEOUT_MS, this.#core.transport.timeout);
    await this.#core.transport.send(request, timeout).catch(() => null);
    return true;
  }

  /** Removes a family that is too large for one command. */
  async #removeOneByOne(options: CancelOptions): Promise<boolean> {
    const { timeout, signal, deadChildren } = options;
    const states = deadChildren ? ["open", "failed"] : ["open"];
    const entries = await this.#send(["QSTEPS", this.topic, String(this.id), "MAXBODY", "0"], options);
    const isRemoved = await this.#remove({ ...options, children: false, deadChildren: false });
    for (const { kind, state, topic, id } of (entries ?? []) as unknown as EntryRow[]) {
      if (String(kind) !== "child" || !states.includes(String(state))) continue;
      const child = new JobHandle(this.#core, String(topic), id!);
      await child.cancel({ children: true, deadChildren, timeout, signal });
    }
    return isRemoved;
  }

  async #signal(name: string, stored: Word, options: CallOptions): Promise<boolean> {
    checkCall(options);
    const words = ["QSIGNAL", this.topic, String(this.id), text("name", name), stored];
    return await this.sendSignal(words, options);
  }

  /** @internal */
  protected async sendSignal(words: Word[], options: CallOptions): Promise<boolean> {
    const reply = await this.#send(words, options);
    if (reply !== null) return Boolean(reply);
    const closed = words[5] === "INBOX" ? ", or has closed its inbox" : "";
    const guess = `it is done, was removed, has expired or is unknown${closed}`;
    throw await this.#goneError(guess, now() + (options.timeout ?? Infinity), options.signal);
  }

  /** The job is gone in any case. The history may only say it better than `guess`. */
  async #goneError(guess: string, until: number, signal?: AbortSignal): Promise<JobGoneError> {
    const send = (words: Word[]): Promise<RawReply> =>
      this.#send(words, { timeout: Math.min(restOf(until), EXPLAIN_WITHIN_MS), signal });
    // As in `state`, a job that one group has done is done, whatever another did later.
    const event = await newestEvent(send, this.topic, { job: this.id, outcome: "done" })
      .then((done) => done ?? newestEvent(send, this.topic, { job: this.id }))
      .catch(() => undefined);
    signal?.throwIfAborted();
    const why = (event && endOf(event)) ?? guess;
    return new JobGoneError(`${labelOf(this)} is gone: ${why}`, why);
  }

  #throwIfDead(job: RawReply): void {
    const info = jobInfo(job);
    if (info.state !== "dead") return;
    const reason = info.reason ?? "no reason was stored";
    throw new JobFailedError(`${labelOf(this)} has failed: ${reason.split("\n", 1)[0]}`, reason);
  }

  async #wait(key: string, until: number, signal?: AbortSignal): Promise<Sight> {
    const words = ["QGET", this.topic, String(this.id), "MAXBODY", "0", "RESULT", key];
    const wait = Math.min(WAIT_MAX_MS, restOf(until));
    const request = Request.waiting(words, "WAIT", wait).inDatabase0();
    // With the client's timeout, a large result on a slow link would be requested again for ever.
    return (await this.#core.transport.send(request, restOf(until) - wait, signal)) as Sight;
  }

  #send(words: Word[], { timeout, signal }: CallOptions): Promise<RawReply> {
    return this.#core.transport.send(requestFor(words).inDatabase0(), timeout, signal);
  }
}
