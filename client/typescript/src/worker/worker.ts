// The public worker: its options, its schedules, its start and its stop.

import { checkFunction, count, duration, flag, optionsCheck, positiveMillis, text } from "../arguments.js";
import type { Core } from "../core.js";
import { UsageError } from "../errors.js";
import { Source } from "../messages.js";
import type { ScheduleOptions, Value, WorkerOptions } from "../options.js";
import { Ticker } from "../schedules.js";
import type { Settings, TaskSettings } from "./context.js";
import type { Job } from "./job.js";
import { WorkerRun } from "./run.js";

const checkWorker = optionsCheck<WorkerOptions>(
  "concurrency",
  "grace",
  "timeLimit",
  "group",
  "lease",
  "detached",
  "json",
  "resultsInHistory",
);
/** @internal */
export const checkSchedule = optionsCheck<ScheduleOptions<unknown>>(
  "every",
  "cron",
  "timezone",
  "body",
  "overlap",
);
const checkRun = optionsCheck<{ signal?: unknown }>("signal");
const checkStop = optionsCheck<{ grace?: unknown }>("grace");

/** Does the work of a job. The worker awaits what it returns: the result of a submitted job. */
export type Handler<Body = unknown> = (job: Job<Body>) => unknown;

/** @internal */
export function settingsOf(
  topic: string,
  handler: Handler,
  options: WorkerOptions,
  ofTask?: TaskSettings,
): Settings {
  checkFunction("the handler", handler);
  checkWorker(options);
  const lease = positiveMillis("lease", options.lease ?? 30_000);
  const { timeLimit = Infinity } = options;
  return {
    handler,
    lease,
    isJson: Boolean(options.json),
    resultsInHistory: flag("resultsInHistory", options.resultsInHistory),
    grace: duration("grace", options.grace ?? 30_000),
    timeLimit: timeLimit === Infinity ? timeLimit : positiveMillis("timeLimit", timeLimit),
    source: new Source(topic, { ...options, lease }),
    concurrency: count("concurrency", options.concurrency ?? 1),
    ...ofTask,
  };
}

/** Runs a handler for each job of a topic. `Client.worker` creates it, and `run` starts it. */
export class Worker<Body = Value> {
  readonly #core: Core;
  readonly #settings: Settings;
  readonly #tickers = new Map<string, Ticker>();
  readonly #run: WorkerRun;

  /** @internal */
  constructor(core: Core, settings: Settings) {
    this.#core = core;
    this.#settings = settings;
    this.#run = new WorkerRun(core, this.#settings);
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
    if (this.#run.ended) throw new UsageError("add schedules before the worker runs");
    if (this.#tickers.has(text("name", name))) {
      throw new UsageError(`the worker has the schedule ${JSON.stringify(name)} already`);
    }
    this.#tickers.set(name, new Ticker(this.#core, this.#run.stopSignal, this.#settings, name, options));
    return this;
  }

  /**
   * Handles jobs, and outlasts every outage of the cluster. A worker runs only once.
   *
   * It resolves when the worker has stopped: after `stop`, after `signal` has aborted, or when the
   * client closes. An error that needs a person, such as `AuthError`, stops the worker and is
   * thrown.
   */
  async run(options: { signal?: AbortSignal | undefined } = {}): Promise<void> {
    checkRun(options);
    if (this.#run.ended) throw new UsageError("the worker was already started; create a new one");
    await this.#run.untilStopped([...this.#tickers.values()], this.#settings.lease, options.signal);
  }

  /**
   * For tests: handles jobs until its group has none that is ready or leased. Delayed jobs stay,
   * also those that wait after a failure, and so do those of a paused group or tenant.
   * Schedules do not run. No commit waits for room.
   * It can be called again.
   */
  async runUntilEmpty(options: { signal?: AbortSignal | undefined } = {}): Promise<void> {
    checkRun(options);
    const run = new WorkerRun(this.#core, this.#settings);
    await Promise.all([run.untilStopped([], 0, options.signal), run.stopWhenEmpty(this.#run.stopSignal)]);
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
    await this.#run.stop(duration("grace", options.grace ?? this.#settings.grace));
  }

  /** Calls `stop`, at the end of the block of `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }
}
