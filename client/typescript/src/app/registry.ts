// The handlers and schedules of an app. They need no connection until the app runs.

import { checkFunction, optionsCheck, positiveMillis, text } from "../arguments.js";
import { Client } from "../client.js";
import type { Core } from "../core.js";
import { messageOf, UsageError } from "../errors.js";
import type { AppHandlerOptions, ScheduleOptions } from "../options.js";
import { Ticker } from "../schedules.js";
import { Task } from "../tasks/task.js";
import type { Settings } from "../worker/context.js";
import { checkSchedule, type Handler } from "../worker/worker.js";

const checkHandler = optionsCheck<AppHandlerOptions>(
  "concurrency",
  "timeLimit",
  "lockWait",
  "lease",
  "detached",
);
const checkDefaults = optionsCheck<AppHandlerOptions>("timeLimit", "lockWait", "lease", "detached");

/** One task of an app, bound to a client. */
export interface TaskPlan {
  readonly core: Core;
  readonly settings: Settings;
  readonly tickers: Ticker[];
}

export function labelOfTask(topic: string): string {
  return `the task ${JSON.stringify(topic)}`;
}

export class Registry {
  readonly #handlers = new Map<string, { task: Task; handler: Handler; options: AppHandlerOptions }>();
  /** The options of each schedule, by topic and name. */
  readonly #schedules = new Map<string, Map<string, ScheduleOptions<unknown>>>();

  readonly #defaults: AppHandlerOptions;

  constructor(defaults: AppHandlerOptions) {
    try {
      if (defaults instanceof Client) throw new TypeError("this is a client");
      checkDefaults(defaults);
    } catch (error) {
      const rule = "new App takes no arguments except defaults for its handlers";
      throw new TypeError(
        `${rule} (${messageOf(error)}); pass the client and the options of the run to app.run`,
        { cause: error },
      );
    }
    this.#defaults = { ...defaults };
  }

  get tasks(): Task[] {
    return Array.from(this.#handlers.values(), ({ task }) => task);
  }

  addHandler(task: Task, handler: Handler, options: AppHandlerOptions): void {
    const label = labelOfTask(task.topic);
    checkFunction(`the handler of ${label}`, handler);
    naming(label, () => checkHandler(options));
    if (this.#handlers.has(task.topic)) throw new UsageError(`${label} has two handlers; remove one`);
    this.#handlers.set(task.topic, { task, handler, options: withDefaults(options, this.#defaults) });
  }

  addSchedule({ topic }: Task, name: string, options: ScheduleOptions<unknown>): void {
    const label = labelOfTask(topic);
    text(`the name of a schedule of ${label}`, name);
    naming(`the schedule ${JSON.stringify(name)} of ${label}`, () => checkSchedule(options));
    const schedules = this.#schedules.get(topic) ?? new Map<string, ScheduleOptions<unknown>>();
    if (schedules.has(name))
      throw new UsageError(`${label} has two schedules named ${JSON.stringify(name)}; rename one`);
    this.#schedules.set(topic, schedules.set(name, { ...options }));
  }

  /** Checks all tasks, also those that `only` leaves out. `stop` ends the schedules. */
  plans(client: Client, only: unknown, concurrency: number, stop: AbortSignal): TaskPlan[] {
    if (!(client instanceof Client))
      throw new TypeError("an app needs a client, as in app.run(await connect())");
    for (const topic of this.#schedules.keys()) {
      if (!this.#handlers.has(topic))
        throw new UsageError(
          `${labelOfTask(topic)} has a schedule but no handler; import the handler's module`,
        );
    }
    if (this.#handlers.size === 0)
      throw new UsageError("the app has no handler; import the modules that add handlers before it runs");
    const plans = new Map<string, TaskPlan>();
    for (const [topic, { task, handler, options }] of this.#handlers) {
      const label = labelOfTask(topic);
      const { lockWait = Infinity, ...others } = options;
      if (lockWait !== Infinity) naming(label, () => positiveMillis("lockWait", lockWait));
      const all = { ...others, concurrency: options.concurrency ?? concurrency };
      const { core, settings } = naming(label, () => client.task(task).bind(handler, all));
      const tickers = Array.from(this.#schedules.get(topic) ?? [], ([name, rule]) =>
        naming(
          `the schedule ${JSON.stringify(name)} of ${label}`,
          () => new Ticker(core, stop, settings, name, rule),
        ),
      );
      plans.set(topic, { core, settings: { ...settings, lockWait }, tickers });
    }
    return Array.from(this.#selected(only), (topic) => plans.get(topic)!);
  }

  #selected(only: unknown): Iterable<string> {
    if (only === undefined) return this.#handlers.keys();
    if (!Array.isArray(only)) throw new TypeError("only must be an array of tasks or topics");
    if (only.length === 0) throw new UsageError("the 'only' option is empty; leave it out to run all");
    const topics = Array.from(only as (Task | string)[], (it) =>
      it instanceof Task ? it.topic : text("a topic in only", it),
    );
    for (const topic of topics) {
      if (!this.#handlers.has(topic))
        throw new UsageError(
          `the 'only' option lists ${labelOfTask(topic)}, but the app has no handler for it`,
        );
    }
    return new Set(topics);
  }
}

function withDefaults(options: AppHandlerOptions, defaults: AppHandlerOptions): AppHandlerOptions {
  const given = Object.entries(options).filter(([, value]) => value !== undefined);
  return { ...defaults, ...Object.fromEntries(given) };
}

function naming<T>(subject: string, check: () => T): T {
  try {
    return check();
  } catch (error) {
    const message = `${subject}: ${messageOf(error)}`;
    throw error instanceof TypeError ? new TypeError(message) : new UsageError(message);
  }
}
