// The public worker: an app with one handler.

import { duration, optionsCheck, text } from "../arguments.js";
import type { Core } from "../core.js";
import { UsageError } from "../errors.js";
import type { ScheduleOptions, Value } from "../options.js";
import { Ticker } from "../schedules.js";
import type { Settings } from "../worker/context.js";
import { AppRun, GRACE_MS } from "./run.js";
import { checkSchedule } from "./settings.js";

const checkRun = optionsCheck<{ signal?: unknown }>("signal");
const checkStop = optionsCheck<{ grace?: unknown }>("grace");

/** Runs a handler for each job of a topic. `Client.worker` creates it, and `run` starts it. */
export class Worker<Body = Value> {
  readonly #core: Core;
  readonly #settings: Settings;
  readonly #tickers = new Map<string, Ticker>();
  readonly #grace: number;
  readonly #runs = new Set<AppRun>();
  #hasRun = false;
  #isStopped = false;

  /** @internal */
  constructor(core: Core, settings: Settings, grace: number | undefined) {
    this.#core = core;
    this.#settings = settings;
    this.#grace = duration("grace", grace ?? GRACE_MS);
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
    if (this.#hasRun) throw new UsageError("add schedules before the worker runs");
    if (this.#tickers.has(text("name", name))) {
      throw new UsageError(`the worker has the schedule ${JSON.stringify(name)} already`);
    }
    this.#tickers.set(name, new Ticker(this.#core, this.#settings, name, options));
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
    if (this.#hasRun) throw new UsageError("the worker was already started; create a new one");
    this.#hasRun = true;
    await this.#untilStopped(false, options.signal);
  }

  /**
   * For tests: handles jobs until its group has none that is ready or leased. Delayed jobs stay,
   * also those that wait after a failure, and so do those of a paused group or tenant.
   * Schedules do not run. No commit waits for room.
   * It can be called again.
   */
  async runUntilEmpty(options: { signal?: AbortSignal | undefined } = {}): Promise<void> {
    checkRun(options);
    await this.#untilStopped(true, options.signal);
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
    const grace = duration("grace", options.grace ?? this.#grace);
    this.#isStopped = true;
    await Promise.all(Array.from(this.#runs, (run) => run.stop(grace)));
  }

  /** Calls `stop`, at the end of the block of `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  async #untilStopped(untilEmpty: boolean, signal: AbortSignal | undefined): Promise<void> {
    const plan = { core: this.#core, settings: this.#settings, tickers: [...this.#tickers.values()] };
    const run = new AppRun([plan], {
      concurrency: plan.settings.concurrency,
      grace: this.#grace,
      untilEmpty,
    });
    this.#runs.add(run);
    await run.untilStopped(this.#isStopped ? AbortSignal.abort() : signal, () => this.#runs.delete(run));
  }
}
