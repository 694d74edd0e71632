// The calls of one task on one client.

import { HANDLER_OPTIONS, settingsOf } from "../app/settings.js";
import { Worker } from "../app/worker.js";
import { CALL, checkFunction, optionsCheck, text } from "../arguments.js";
import type { Core } from "../core.js";
import type { Publication, PublishReply } from "../messages.js";
import type { AppHandlerOptions, CallOptions, JobId, PublishOptions, WorkerOptions } from "../options.js";
import type { Handler, Settings } from "../worker/context.js";
import { TaskHandle } from "./handle.js";
import { type TaskJob, TypedJob } from "./job.js";
import type { TopicSetup } from "./setup.js";
import {
  checkTask,
  type Task,
  TASK_SUBMIT_OPTIONS,
  taskPublication,
  type TaskSubmitOptions,
} from "./task.js";
import type { Input, Output } from "./types.js";

const checkSubmit = optionsCheck<TaskSubmitOptions & CallOptions>(...TASK_SUBMIT_OPTIONS, ...CALL);
const checkWorker = optionsCheck<TaskWorkerOptions>(...HANDLER_OPTIONS, "grace");

/** The options of the worker of a task. */
export interface TaskWorkerOptions extends Pick<
  WorkerOptions,
  "concurrency" | "timeLimit" | "lease" | "detached"
> {
  /** After `stop`, running jobs have so many milliseconds to finish. The default is 20 s. */
  grace?: number | undefined;
}

/** The calls of `Client` on which a task is built. */
interface TopicCalls {
  readonly client: TaskJob["client"];
  publish(message: Publication, options: PublishOptions): Promise<PublishReply>;
  findJob(name: string, options?: CallOptions): Promise<{ id: number } | null>;
}

/** Submits, finds and runs the jobs of one task. `Client.task` returns it. */
export class TaskClient<Body = unknown, Result = unknown, Message = unknown> {
  readonly #core: Core;
  readonly #task: Task;
  readonly #calls: TopicCalls;
  readonly #setup: TopicSetup;

  /** @internal */
  constructor(core: Core, task: Task, calls: TopicCalls) {
    checkTask(task);
    this.#core = { ...core, values: core.values.ofTasks };
    this.#task = task;
    this.#calls = calls;
    this.#setup = core.setups.of(task);
  }

  /** Stores a job. For a known `name` or `unique`, it returns the earlier job, whose `duplicate` is true. */
  async submit(
    body: Input<Body>,
    options: TaskSubmitOptions & CallOptions = {},
  ): Promise<TaskHandle<Output<Result>, Input<Message>>> {
    checkSubmit(options);
    const { setups } = this.#core;
    const message = taskPublication(this.#task, body, options);
    const before = this.#setup.ensureOnce();
    if (before) options = { ...options, ...(await setups.within(before, options)) };
    const { id, duplicate, retention } = await this.#calls.publish(message, options);
    const again = this.#setup.compare(retention);
    try {
      if (again) await setups.within(again, options);
    } catch (error) {
      // The job is stored, so the call must succeed. Its worker sets the topic up before it runs.
      this.#setup.warnOfFailure(error);
    }
    return new TaskHandle(this.#core, this.#task, id, duplicate);
  }

  /** Returns the handle for the id of a job. It sends nothing. */
  job(id: JobId): TaskHandle<Output<Result>, Input<Message>> {
    return new TaskHandle(this.#core, this.#task, id);
  }

  /** Returns the newest job with this name, until `keep` after its end, or null. */
  async findJob(
    name: string,
    options?: CallOptions,
  ): Promise<TaskHandle<Output<Result>, Input<Message>> | null> {
    const found = await this.#calls.findJob(text("name", name), options);
    return found && this.job(found.id);
  }

  /**
   * Returns a worker, which `run` starts. Its values are exact, whatever the options of the client.
   * Each of its schedules needs a `body`. Prefer an `App`, which runs many tasks.
   */
  worker(
    handler: (job: TaskJob<Output<Body>, Output<Message>>) => Input<Result> | PromiseLike<Input<Result>>,
    options: TaskWorkerOptions = {},
  ): Worker<Input<Body>> {
    checkFunction("the handler", handler);
    checkWorker(options);
    return new Worker(this.#core, this.bind(handler as unknown as Handler, options).settings, options.grace);
  }

  /**
   * Returns what a worker or an app needs to run this task.
   * @internal
   */
  bind(handler: Handler, options: AppHandlerOptions): { core: Core; settings: Settings } {
    const task = this.#task;
    const all = { ...options, json: true, resultsInHistory: task.history };
    const settings = settingsOf(task.topic, handler, all, {
      task,
      setup: this.#setup,
      newJob: (lease, delivery, values) => new TypedJob(lease, delivery, values, task, this.#calls.client),
    });
    return { core: this.#core, settings };
  }
}
