// What the handler of a task gets: a `Job` whose values have types, and that has an inbox.

import { anyText, checkFunction, flag, optionsCheck, timeLeft } from "../arguments.js";
import { messageOf, UsageError } from "../errors.js";
import { SCHEDULED_HEADER, scheduledTimeOf } from "../jobs/format.js";
import type { ReceiveOptions } from "../options.js";
import type { Values } from "../values.js";
import { libraryReject } from "../worker/errors.js";
import { type Child, type ChildKind, Job, type JobDelivery, timeoutWords } from "../worker/job.js";
import type { JobLease } from "../worker/lease.js";
import { checkTask, type Task, TASK_SPAWN_OPTIONS, taskPublication, type TaskSpawnOptions } from "./task.js";
import {
  checkSchema,
  checkStorable,
  fromStored,
  type Input,
  type Output,
  type Schema,
  toStored,
} from "./types.js";

const checkStep = optionsCheck<{ returns?: Schema }>("returns");
const checkSpawn = optionsCheck<TaskSpawnOptions>(...TASK_SPAWN_OPTIONS);

/**
 * A job of a task. A stored value that its schema refuses fails the delivery, even if the handler catches
 * that error. `setProgress` is held back while the handler replays its stored calls.
 */
export interface TaskJob<Body = unknown, Message = unknown> extends Omit<
  Job<Body>,
  "body" | "text" | "group" | "deadLetter" | "step" | "spawn" | "spawnMany"
> {
  /** The time for which a schedule has planned this job, or null. It stays the same if the job runs late. */
  scheduledAt: Date | null;
  /** Like `Job.step`. The function returns the input of the schema, and each delivery gets its output. */
  step<S extends Schema>(
    name: string,
    work: () => Input<S> | PromiseLike<Input<S>>,
    options: Record<"returns", S>,
  ): Promise<Output<S>>;
  /** Like `Job.step`. A value that JSON would change, such as a `Date`, needs the option `returns`. */
  step<T>(name: string, work: () => T | PromiseLike<T>): Promise<T>;
  /**
   * Returns the oldest unread message of the job's inbox, or leaves the handler until one comes. After
   * `timeout`, it returns null. Each later delivery gets the same under this name.
   */
  receive(name: string, options?: ReceiveOptions): Promise<Message | null>;
  /** Publishes a child, once. Its idempotency keys stay the same if it is spawned again after a restore. */
  spawn<B, R>(
    name: string,
    task: Task<B, R>,
    body: Input<B>,
    options?: TaskSpawnOptions,
  ): Promise<Child<Output<R>>>;
  /** Like `Job.spawnMany`, for the jobs of a task. */
  spawnMany<B, R>(
    name: string,
    task: Task<B, R>,
    bodies: Iterable<Input<B>>,
    options?: TaskSpawnOptions,
  ): Promise<Child<Output<R>>[]>;
}

/** Acts as the assignment of a new property. The target may be a wrapper, which lacks the private fields. */
function assignOwn(target: object, name: string, value: unknown): void {
  Object.defineProperty(target, name, { value, writable: true, enumerable: true, configurable: true });
}

/** Implements `TaskJob`. The types of its spawns do not fit those of `Job`, so the class is not public. */
export class TypedJob extends Job {
  readonly #lease: JobLease;
  readonly #delivery: JobDelivery;
  readonly #task: Task;
  readonly #client: TaskJob["client"];

  constructor(lease: JobLease, delivery: JobDelivery, values: Values, task: Task, client: TaskJob["client"]) {
    super(lease, delivery, values);
    this.#lease = lease;
    this.#delivery = delivery;
    this.#task = task;
    this.#client = client;
  }

  get client(): TaskJob["client"] {
    return this.#client;
  }

  set client(value: TaskJob["client"]) {
    assignOwn(this, "client", value);
  }

  get scheduledAt(): Date | null {
    return scheduledTimeOf(this.#lease.row.headers[SCHEDULED_HEADER]);
  }

  set scheduledAt(value: Date | null) {
    assignOwn(this, "scheduledAt", value);
  }

  override step<T>(name: string, work: () => T | PromiseLike<T>, options?: { returns?: Schema }): Promise<T>;
  override step<T>(
    name: string,
    work: () => T | PromiseLike<T>,
    options?: { returns?: Schema },
    ...surplus: unknown[]
  ): Promise<T> {
    if (surplus[0] !== undefined) return this.refuseStepArguments();
    if (options === undefined) return super.step(name, work);
    return this.callSteps(async (steps) => {
      checkStep(options);
      checkFunction("a step", work);
      const schema = checkSchema("returns", options.returns);
      const what = `the value of the step ${JSON.stringify(anyText("name", name))}`;
      const stored = await steps.step(name, async () => {
        this.#orReject(() => checkStorable(schema, what));
        const value = await work();
        return this.#orReject(() => toStored(schema, value, what));
      });
      return this.#read(() => fromStored(schema, stored, what)) as T;
    });
  }

  receive(name: string, options: ReceiveOptions = {}): Promise<unknown> {
    return this.callSteps(async (steps) => {
      const words = timeoutWords("receive", options);
      const orClose = flag("orClose", options.orClose);
      if (orClose && options.timeout !== Infinity) words.push("CLOSE");
      return await steps.receive(anyText("name", name), words, orClose, (json) =>
        this.#task.fromStored("message", json),
      );
    });
  }

  protected override childKind(task: unknown, options: object): ChildKind {
    checkTask(task);
    if ((options as { unique?: unknown } | null)?.unique !== undefined) {
      throw new UsageError(
        'the option "unique" is unknown here, because a child has one parent; use job.transaction.submit',
      );
    }
    checkSpawn(options);
    const { tenant = this.tenant ?? undefined, delay, ttl } = options as TaskSpawnOptions;
    const shared = { ...options, tenant, delay: timeLeft(delay), ttl: timeLeft(ttl) };
    return {
      topic: task.topic,
      use: { task, hasTtl: ttl !== undefined },
      message: (body) => taskPublication(task, body, shared),
      read: (result) => this.#read(() => task.fromStored("result", result)),
    };
  }

  #orReject(check: () => unknown): unknown {
    try {
      return check();
    } catch (error) {
      throw this.#delivery.fail(libraryReject(messageOf(error)));
    }
  }

  /** During a deploy, another worker may be able to read the value. So no `catch` may begin an undo. */
  #read(parse: () => unknown): unknown {
    try {
      return parse();
    } catch (error) {
      throw this.#delivery.fail(error);
    }
  }
}
