// Follows and steers one job, from any process.

import { addOption, CALL, jobId, optionsCheck, text } from "./arguments.js";
import { explainLevel, JobFailedError, JobGoneError, UnavailableError } from "./errors.js";
import { now, TIMER_MAX_MS } from "./io/time.js";
import type { Transport } from "./io/transport.js";
import { decodeValue, keyOf } from "./job-format.js";
import { type JobInfo, jobInfo } from "./job-info.js";
import { labelOf } from "./job.js";
import { removalFlags } from "./messages.js";
import type { CallOptions, JobId, JobInfoOptions, JobState, RemoveOptions } from "./options.js";
import type { RawReply, Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";
import { requestFor } from "./protocol/routing.js";

// A result ends the wait at once. These times only decide how soon a death is noticed.
const FIRST_WAIT_MS = 100;
const WAIT_MAX_MS = 1000;
const CHECKS_PER_SECOND = 200;
const CHECKS_PER_SECOND_MIN = 20;
const GAP_PER_LAG = 30;
const GONE = "it was removed, has expired or never existed, or its result has expired or was not stored";

const checkCall = optionsCheck<CallOptions>(...CALL);
const checkRemove = optionsCheck<RemoveOptions>("forgetId", ...CALL);
const checkInfo = optionsCheck<JobInfoOptions>("maxBody", ...CALL);

/** The calls of `result` that wait in each client. */
const waitingOf = new WeakMap<Transport, { count: number }>();

/** Grows with the callers and with slow replies, or the checks would crowd out all other calls. */
function gapBetweenChecks(callers: number, lag: number): number {
  const at = (rate: number): number => (1000 * callers) / rate;
  return Math.max(at(CHECKS_PER_SECOND), Math.min(lag * GAP_PER_LAG, at(CHECKS_PER_SECOND_MIN)));
}

/** A job that `Client.submit` or `Client.job` has returned. It needs feature level 3. */
export class JobHandle<Result = unknown, Progress = unknown> {
  /** The topic to which the job was submitted. */
  readonly topic: string;
  /** Names the job for life. Another process passes it to `Client.job`. */
  readonly id: number;
  readonly #transport: Transport;
  readonly #duplicate: boolean | null;

  /** @internal */
  constructor(transport: Transport, topic: string, id: JobId, duplicate: boolean | null = null) {
    this.#transport = transport;
    this.topic = text("topic", topic);
    this.id = jobId(id);
    this.#duplicate = duplicate;
  }

  /**
   * True if `submit` stored nothing because of `id` or `unique`: this is the earlier job. It is
   * null if that is unknown: for a handle from `Client.job`, and below feature level 4.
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
   */
  async result(options: CallOptions = {}): Promise<Result> {
    checkCall(options);
    const { timeout = Infinity, signal } = options;
    const key = keyOf(this.topic, "result", this.id);
    const until = now() + timeout;
    let cause: unknown;
    const waiting = waitingOf.get(this.#transport) ?? { count: 0 };
    waitingOf.set(this.#transport, waiting);
    for (let step = FIRST_WAIT_MS, lag = 0; now() < until; step = Math.min(2 * step, WAIT_MAX_MS)) {
      const start = now();
      const left = until - start;
      const gap = gapBetweenChecks(++waiting.count, lag);
      // A short time limit must leave time for the question whether the job is dead.
      const wait = step === FIRST_WAIT_MS || left > gap ? Math.min(Math.max(step, gap), left / 2) : left;
      try {
        const stored = await this.#look(key, wait, until, signal);
        if (stored) return decodeValue(key, stored) as Result;
      } catch (error) {
        if (!(error instanceof UnavailableError) || signal?.aborted) throw error;
        cause = error;
      } finally {
        waiting.count--;
      }
      lag = now() - start - wait;
    }
    throw new UnavailableError(`${labelOf(this)} has no result after ${timeout} ms; it may still run`, {
      cause,
    });
  }

  /** Returns the last value of `Job.setProgress`, or null. */
  async progress(options: CallOptions = {}): Promise<Progress | null> {
    checkCall(options);
    const key = keyOf(this.topic, "progress", this.id);
    const stored = (await this.#send(["GET", key], options)) as Buffer | null;
    return stored && (decodeValue(key, stored) as Progress);
  }

  /** Returns the state. It is "done" while a result is stored, and "gone" if nothing is known. */
  async state(options: CallOptions = {}): Promise<JobState | "done" | "gone"> {
    checkCall(options);
    // In the other order, a job that commits between the reads would seem to be gone.
    const info = await this.info({ ...options, maxBody: 0 });
    const isDone = await this.#send(["EXISTS", keyOf(this.topic, "result", this.id)], options);
    return isDone ? "done" : (info?.state ?? "gone");
  }

  /** Returns the job with its failures and their last reason, or null if it is done or gone. */
  async info(options: JobInfoOptions = {}): Promise<JobInfo | null> {
    checkInfo(options);
    const words = ["QGET", this.topic, String(this.id)];
    addOption(words, "MAXBODY", options.maxBody);
    const reply = await this.#send(words, options);
    return reply === null ? null : jobInfo(reply);
  }

  /** Removes the job, so that a running handler cannot commit. False if it is done or gone. */
  async cancel(options: RemoveOptions = {}): Promise<boolean> {
    checkRemove(options);
    return Boolean(
      await this.#send(["QREMOVE", this.topic, String(this.id), ...removalFlags(options)], options),
    );
  }

  /** Makes a dead or delayed job ready. Returns false for any other state. */
  async retry(options: CallOptions = {}): Promise<boolean> {
    checkCall(options);
    return Boolean(await this.#send(["QRETRY", this.topic, String(this.id)], options));
  }

  /** Waits once for the result, and throws if none can come. */
  async #look(key: string, wait: number, until: number, signal?: AbortSignal): Promise<Buffer | null> {
    const request = Request.waiting(["GETV", key, "AFTER", "0"], "WAIT", Math.max(wait, 1)).inDatabase0();
    // With the client's timeout, a large result on a slow link would be requested again for ever.
    const rest = (): number => Math.max(Math.min(until - now(), TIMER_MAX_MS), 1);
    const [value] = (await this.#transport.send(request, rest() - wait, signal)) as [Buffer | null];
    if (value) return value;
    const info = await this.info({ maxBody: 0, timeout: rest(), signal });
    if (info && info.state !== "dead") return null;
    // The job may have committed since the wait has ended.
    const late = (await this.#send(["GET", key], { timeout: rest(), signal })) as Buffer | null;
    if (late) return late;
    if (!info) throw new JobGoneError(`${labelOf(this)} is gone: ${GONE}`, GONE);
    const reason = info.reason ?? "no reason was stored";
    throw new JobFailedError(`${labelOf(this)} has failed: ${reason.split("\n", 1)[0]}`, reason);
  }

  #send(words: Word[], { timeout, signal }: CallOptions): Promise<RawReply> {
    return this.#transport.send(requestFor(words).inDatabase0(), timeout, signal).catch(explainLevel);
  }
}
