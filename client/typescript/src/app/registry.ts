// The handlers and schedules of an app. They need no connection until the app runs.

import { checkFunction, optionsCheck, text } from "../arguments.js";
import { Client } from "../client.js";
import { messageOf, UsageError } from "../errors.js";
import type { AppHandlerOptions, ScheduleOptions, TopicHandlerOptions } from "../options.js";
import { Ticker } from "../schedules.js";
import { Task } from "../tasks/task.js";
import type { Handler } from "../worker/context.js";
import type { Plan } from "./run.js";
import { checkSchedule, HANDLER_OPTIONS, TOPIC_OPTIONS } from "./settings.js";

const checkForTask = optionsCheck<AppHandlerOptions>(...HANDLER_OPTIONS, "lockWait");
const checkForTopic = optionsCheck<TopicHandlerOptions>(...HANDLER_OPTIONS, "lockWait", ...TOPIC_OPTIONS);
const checkDefaults = optionsCheck<AppHandlerOptions>("timeLimit", "lockWait", "lease", "detached");

/** A task, or the name of a plain topic. */
export type Target = Task | string;

interface Entry {
  readonly target: Target;
  readonly topic: string;
  readonly handler: Handler;
  readonly options: TopicHandlerOptions;
}

function topicOf(target: Target): string {
  if (target instanceof Task) return target.topic;
  if (typeof target === "string") return target;
  throw new TypeError("an app needs a task from defineTask, or the name of a topic");
}

export function labelOf(target: Target): string {
  return `the ${target instanceof Task ? "task" : "topic"} ${JSON.stringify(topicOf(target))}`;
}

export class Registry {
  /** By topic and group. */
  readonly #handlers = new Map<string, Entry>();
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
    return [...this.#handlers.values()].map(({ target }) => target).filter((it) => it instanceof Task);
  }

  addHandler(target: Target, handler: Handler, options: TopicHandlerOptions): void {
    const label = labelOf(target);
    const topic = topicOf(target);
    checkFunction(`the handler of ${label}`, handler);
    naming(label, () => (target instanceof Task ? checkForTask : checkForTopic)(options));
    const key = JSON.stringify([topic, options.group ?? "default"]);
    if (this.#handlers.has(key)) throw new UsageError(`${label} has two handlers in one group; remove one`);
    this.#handlers.set(key, { target, topic, handler, options: withDefaults(options, this.#defaults) });
  }

  addSchedule(target: Target, name: string, options: ScheduleOptions<unknown>): void {
    const label = labelOf(target);
    const topic = topicOf(target);
    text(`the name of a schedule of ${label}`, name);
    naming(`the schedule ${JSON.stringify(name)} of ${label}`, () => checkSchedule(options));
    const schedules = this.#schedules.get(topic) ?? new Map<string, ScheduleOptions<unknown>>();
    if (schedules.has(name))
      throw new UsageError(`${label} has two schedules named ${JSON.stringify(name)}; rename one`);
    this.#schedules.set(topic, schedules.set(name, { ...options }));
  }

  /** Checks all handlers, also those that `only` leaves out. */
  plans(client: Client, only: unknown, concurrency: number): Plan[] {
    if (!(client instanceof Client))
      throw new TypeError("an app needs a client, as in app.run(await connect())");
    const plans = Array.from(this.#handlers.values(), ({ target, handler, options }): Plan => {
      const all = { ...options, concurrency: options.concurrency ?? concurrency };
      return { ...naming(labelOf(target), () => client.bind(target, handler, all)), tickers: [] };
    });
    const plansOf = (topic: string): Plan[] => plans.filter((it) => it.settings.source.topic === topic);
    for (const [topic, schedules] of this.#schedules) {
      const plan = plansOf(topic).find((it) => it.settings.task) ?? plansOf(topic)[0];
      if (!plan)
        throw new UsageError(`${labelOf(topic)} has a schedule but no handler; import the handler's module`);
      for (const [name, rule] of schedules) {
        const label = `the schedule ${JSON.stringify(name)} of ${labelOf(plan.settings.task ?? topic)}`;
        plan.tickers.push(naming(label, () => new Ticker(plan.core, plan.settings, name, rule)));
      }
    }
    if (plans.length === 0)
      throw new UsageError("the app has no handler; import the modules that add handlers before it runs");
    if (only === undefined) return plans;
    if (!Array.isArray(only)) throw new TypeError("only must be an array of tasks or topics");
    if (only.length === 0) throw new UsageError("the 'only' option is empty; leave it out to run all");
    const selected = (only as Target[]).flatMap((target) => {
      const found = plansOf(target instanceof Task ? target.topic : text("a topic in only", target));
      if (found.length > 0) return found;
      throw new UsageError(`the 'only' option lists ${labelOf(target)}, but the app has no handler for it`);
    });
    return [...new Set(selected)];
  }
}

function withDefaults(options: TopicHandlerOptions, defaults: AppHandlerOptions): TopicHandlerOptions {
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
