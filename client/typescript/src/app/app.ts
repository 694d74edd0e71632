// The public calls of an app.

import { count, duration, flag, optionsCheck } from "../arguments.js";
import type { Client } from "../client.js";
import { UsageError } from "../errors.js";
import type { AppHandlerOptions, ScheduleOptions, TopicHandlerOptions } from "../options.js";
import type { TaskJob } from "../tasks/job.js";
import type { Task } from "../tasks/task.js";
import type { Input, Output } from "../tasks/types.js";
import type { Handler } from "../worker/context.js";
import type { Health } from "./health.js";
import { labelOf, Registry, type Target } from "./registry.js";
import { AppRun } from "./run.js";

const checkRun = optionsCheck<AppRunOptions>("concurrency", "only", "grace", "healthAddress", "signal");
const checkUntilEmpty = optionsCheck<AppRunUntilEmptyOptions>("concurrency", "only", "throwErrors", "signal");
const checkStop = optionsCheck<{ grace?: unknown }>("grace");

/** The options of `App.run`. */
export interface AppRunOptions {
  /** At most so many handlers run at a time, of all tasks together. The default is 1. */
  concurrency?: number | undefined;
  /** Runs only these tasks or topics, with their schedules. */
  only?: readonly (Task | string)[] | undefined;
  /** After a stop, running jobs have so many milliseconds to finish. The default is 20 s. */
  grace?: number | undefined;
  /** Serves the probes `/livez` and `/readyz` over HTTP, at an address such as `":8080"`. */
  healthAddress?: string | undefined;
  /** Stops the app, as `App.stop` does. */
  signal?: AbortSignal | undefined;
}

/** The options of `App.runUntilEmpty`. */
export interface AppRunUntilEmptyOptions extends Pick<AppRunOptions, "concurrency" | "only" | "signal"> {
  /** With false, the errors of jobs are only logged. The default is true. */
  throwErrors?: boolean | undefined;
}

/**
 * Runs the handlers of many tasks and topics in one process, with one limit and one stop. It needs no connection
 * until it runs, so any module can add to it.
 */
export class App {
  readonly #registry: Registry;
  #run: AppRun | undefined;
  #hasRun = false;
  #isStoppedEarly = false;

  /** Creates an app without handlers. It takes the defaults for the options of `handler`. */
  constructor(defaults: Omit<AppHandlerOptions, "concurrency"> = {}) {
    this.#registry = new Registry(defaults);
  }

  /** The tasks that have a handler, for example to configure all their topics. */
  get tasks(): readonly Task[] {
    return this.#registry.tasks;
  }

  /** Adds the handler of a task, and returns the app. The handler's return value is the job's result. */
  handler<Body, Result, Message>(
    task: Task<Body, Result, Message>,
    handler: (job: TaskJob<Output<Body>, Output<Message>>) => Input<Result> | PromiseLike<Input<Result>>,
    options?: AppHandlerOptions,
  ): this;
  /** Adds the handler of a plain topic with JSON bodies, which it finds in `job.data`. */
  handler<Body = unknown>(
    topic: string,
    handler: Handler<Body>,
    options: TopicHandlerOptions & { json: true },
  ): this;
  /** Adds the handler of a plain topic or a dead-letter queue. Each `group` of a topic can have one. */
  handler(topic: string, handler: Handler, options?: TopicHandlerOptions): this;
  handler(target: Target, handler: (job: never) => unknown, options: TopicHandlerOptions = {}): this {
    this.#checkMayAdd(target);
    this.#registry.addHandler(target, handler as Handler, options);
    return this;
  }

  /**
   * Submits a job at regular times, once in the whole cluster, while any app runs this task. Returns the
   * app. `job.scheduledAt` has the planned time. `Worker.schedule` describes missed times and new rules.
   */
  schedule<Body>(
    task: Task<Body>,
    name: string,
    options: ScheduleOptions<unknown> & Record<"body", Input<Body>>,
  ): this;
  /** Like `Worker.schedule`, for a plain topic. The body is JSON if its first handler has `json`. */
  schedule(topic: string, name: string, options: ScheduleOptions<unknown>): this;
  schedule(target: Target, name: string, options: ScheduleOptions<unknown>): this {
    this.#checkMayAdd(target);
    this.#registry.addSchedule(target, name, options);
    return this;
  }

  /**
   * Handles jobs, and outlasts every outage of the cluster. It installs no signal handlers.
   *
   * It resolves when the app has stopped: after `stop`, after `signal` has aborted, or when the client
   * closes. The app can then run again. An error that needs a person, such as `AuthError`, stops all
   * tasks and is thrown.
   */
  async run(client: Client, options: AppRunOptions = {}): Promise<void> {
    checkRun(options);
    await this.#untilStopped(client, options, this.#isStoppedEarly ? AbortSignal.abort() : options.signal);
  }

  /**
   * For tests: handles jobs until no task has one to run now. Schedules do not run.
   *
   * Then it throws the error of a job that has died, or that waits for a retry after an unexpected
   * error. A handler's own `Reject` does not count.
   */
  async runUntilEmpty(client: Client, options: AppRunUntilEmptyOptions = {}): Promise<void> {
    checkUntilEmpty(options);
    const throwErrors = flag("throwErrors", options.throwErrors ?? true);
    const { jobErrors } = await this.#untilStopped(client, { ...options, untilEmpty: true }, options.signal);
    const [first] = jobErrors.values();
    if (throwErrors && jobErrors.size > 0) throw first;
  }

  /**
   * Stops the app, and resolves when that is done. So a handler that calls it must not await it. If the
   * app has never run, its `run` returns at once.
   *
   * No further job starts. Jobs that still run after `grace` milliseconds, by default that of `run`, are
   * requeued without a failure; their `signal` then aborts. Nor does an unexpected error count any longer.
   */
  async stop(options: { grace?: number | undefined } = {}): Promise<void> {
    checkStop(options);
    if (options.grace !== undefined) duration("grace", options.grace);
    this.#isStoppedEarly = !this.#hasRun;
    await this.#run?.stop(options.grace);
  }

  /** Calls `stop`, at the end of the block of `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.stop();
  }

  /** Says whether the app is alive and ready. It waits up to 0.8 s for the cluster. */
  async health(): Promise<Health> {
    return (await this.#run?.health()) ?? { alive: false, ready: false, reason: "the app is not running" };
  }

  #checkMayAdd(target: Target): void {
    if (this.#run)
      throw new UsageError(`add the handler and schedules of ${labelOf(target)} before the app runs`);
  }

  async #untilStopped(
    client: Client,
    options: AppRunOptions & { untilEmpty?: boolean },
    signal: AbortSignal | undefined,
  ): Promise<AppRun> {
    if (this.#run) throw new UsageError("the app is already running; await app.stop() first");
    const concurrency = count("concurrency", options.concurrency ?? 1);
    const plans = this.#registry.plans(client, options.only, concurrency);
    const run = (this.#run = new AppRun(plans, { ...options, concurrency }));
    this.#hasRun = true;
    this.#isStoppedEarly = false;
    await run.untilStopped(signal, () => (this.#run = undefined));
    return run;
  }
}
