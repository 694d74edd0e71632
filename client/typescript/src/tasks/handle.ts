// The handle of a task's job: a `JobHandle` with types and an inbox.

import { CALL, checkCall, optionsCheck } from "../arguments.js";
import type { Core } from "../core.js";
import { TIMED_OUT } from "../jobs/format.js";
import { JobHandle } from "../jobs/handle.js";
import type { CallOptions, JobId } from "../options.js";
import type { Word } from "../protocol/frames.js";
import { storedMessage, sendWords, type SendOptions, type Task } from "./task.js";

const checkSend = optionsCheck<SendOptions & CallOptions>("id", ...CALL);

/** A job of a task. `TaskClient` returns it. */
export class TaskHandle<Result = unknown, Message = unknown> extends JobHandle<Result> {
  readonly #task: Task;

  /** @internal */
  constructor(core: Core, task: Task, id: JobId, duplicate: boolean | null = null) {
    super(core, task.topic, id, duplicate);
    this.#task = task;
  }

  /** @internal */
  protected override get needsHistory(): boolean {
    return this.#task.history;
  }

  /** Like `JobHandle.result`. It throws a `TypeError` if the task's schema refuses the stored result. */
  override async result(options?: CallOptions): Promise<Result> {
    return this.#task.fromStored("result", await super.result(options)) as Result;
  }

  /**
   * Appends a message to the job's inbox, also before the job begins. Returns false if the job has had
   * this `id`. It throws `JobGoneError` if the job is done or gone, and `TooLargeError` if its inbox is full.
   */
  async send(message: Message, options: SendOptions & CallOptions = {}): Promise<boolean> {
    checkSend(options);
    return await this.#toInbox(storedMessage(this.#task, message), options);
  }

  /** For tests: like `send`, but the `receive` that takes this returns null, as after its timeout. */
  async timeOutReceive(options: CallOptions = {}): Promise<void> {
    checkCall(options);
    await this.#toInbox(TIMED_OUT, options);
  }

  async #toInbox(stored: Word, options: SendOptions & CallOptions): Promise<boolean> {
    return await this.sendSignal(sendWords(this.topic, this.id, stored, options.id), options);
  }
}
