// The declaration of a task, and the commands that follow from it. It does no I/O.

import { randomUUID } from "node:crypto";
import { flag, jobId, optionsCheck, positiveMillis, text } from "../arguments.js";
import { UsageError } from "../errors.js";
import { checkBase, IDENTITY_HEADER, RESULT_HEADER, SCHEDULED_HEADER } from "../jobs/format.js";
import { nameWord, publication, type Publication } from "../messages.js";
import type { JobId, MessageOptions } from "../options.js";
import type { Word } from "../protocol/frames.js";
import { Values } from "../values.js";
import { checkSchema, checkStorable, fromStored, type Schema, toStored } from "./types.js";

const KEEP_MAX_MS = 400 * 86_400_000;
export const TASK_SPAWN_OPTIONS = ["tenant", "priority", "delay", "at", "ttl", "headers"] as const;
export const TASK_SUBMIT_OPTIONS = ["name", "unique", "key", ...TASK_SPAWN_OPTIONS] as const;
const OWN_HEADERS = new Set<unknown>([RESULT_HEADER, IDENTITY_HEADER, SCHEDULED_HEADER]);

const checkDefinition = optionsCheck<TaskOptions>("keep", "history", "body", "result", "message");
// An exact client refuses a value instead of warning of it.
const exactValues = new Values(true, () => undefined);

/** The options of `defineTask`. */
export interface TaskOptions<Body = unknown, Result = unknown, Message = unknown> {
  /**
   * For so many milliseconds after its end, a job's name refuses duplicates, and its history and its
   * result stay. Make it at least as long as senders repeat their requests.
   */
  keep: number;
  /** With false, the task starts no history, which would keep bodies. The default is true. */
  history?: boolean | undefined;
  /** Checks each body. */
  body?: (Body & Schema) | undefined;
  /** Checks each result. */
  result?: (Result & Schema) | undefined;
  /** Checks each message for the inbox of a job. */
  message?: (Message & Schema) | undefined;
}

/** The options of a child of a task's job. */
export interface TaskSpawnOptions extends Pick<MessageOptions, "priority" | "delay" | "at" | "headers"> {
  /** Whose job it is. Tenants share the handlers fairly. By default, a child has that of its parent. */
  tenant?: string | undefined;
  /** After so many milliseconds, the job becomes a dead letter, unless a worker has it. */
  ttl?: number | undefined;
}

/** The options of a new job of a task. */
export interface TaskSubmitOptions extends TaskSpawnOptions {
  /** A further job with this name is a duplicate while this one exists, and for `keep` after its end. */
  name?: string | undefined;
  /**
   * Debounces: while a job with this text waits for its first delivery, a further one is a duplicate.
   * The first body and tenant stay. It excludes `name`.
   */
  unique?: string | undefined;
  /** Jobs with the same key run in order, one at a time. */
  key?: string | undefined;
}

/** The options of a message for the inbox of a job. */
export interface SendOptions {
  /** A further message with this id adds nothing. It has 1 to 256 bytes, and is random by default. */
  id?: string | undefined;
}

/**
 * Declares a kind of job for its senders and its workers. It needs no connection. Give either schemas,
 * or plain types, as in `defineTask<Order, Receipt>(…)`.
 */
export function defineTask<Body = unknown, Result = unknown, Message = unknown>(
  topic: string,
  options: TaskOptions<Body, Result, Message>,
): Task<Body, Result, Message> {
  return new Task(topic, options);
}

/** A kind of job, from `defineTask`. Each type argument is that of a schema, or a plain type. */
export class Task<Body = unknown, Result = unknown, Message = unknown> {
  /** The topic of its jobs. */
  readonly topic: string;
  /** For so many milliseconds, a finished job is remembered. */
  readonly keep: number;
  /** Whether it gives its topic a history. */
  readonly history: boolean;
  /** Only for the compiler. It has no value. */
  declare readonly "~types"?: [Body, Result, Message];
  readonly #schemas: Record<"body" | "result" | "message", Schema | undefined>;

  /** @internal */
  constructor(topic: string, options: TaskOptions) {
    this.topic = text("topic", topic);
    if (topic === "" || topic.endsWith(".dlq"))
      throw new UsageError("the topic of a task must not be empty, or end with .dlq");
    checkBase(topic);
    if (options?.keep === undefined)
      throw new UsageError("a task needs keep: how long to retain finished jobs, in milliseconds");
    checkDefinition(options);
    this.keep = positiveMillis("keep", options.keep);
    if (this.keep > KEEP_MAX_MS) throw new UsageError("keep must be at most 400 days");
    this.history = flag("history", options.history ?? true);
    this.#schemas = {
      body: checkSchema("body", options.body),
      result: checkSchema("result", options.result),
      message: checkSchema("message", options.message),
    };
  }

  /** @internal */
  checkResult(): void {
    checkStorable(this.#schemas.result, `the result of the task "${this.topic}"`);
  }

  /** @internal */
  toStored(use: "body" | "result" | "message", value: unknown): unknown {
    return toStored(this.#schemas[use], value, `the ${use} of the task "${this.topic}"`);
  }

  /** @internal */
  fromStored(use: "body" | "result" | "message", stored: unknown): unknown {
    return fromStored(this.#schemas[use], stored, `the ${use} of the task "${this.topic}"`);
  }
}

export function checkTask(task: unknown): asserts task is Task {
  if (!(task instanceof Task)) throw new TypeError("this call needs a task from defineTask");
}

/** An identity in copied headers would give two jobs the same idempotency keys. */
export function taskPublication(task: Task, body: unknown, options: TaskSubmitOptions): Publication {
  for (const name of ["name", "unique", "key", "tenant"] as const)
    if (options[name] !== undefined) text(name, options[name]);
  if (options.name !== undefined && options.unique !== undefined) {
    throw new UsageError(
      "a job cannot have both name and unique; use name to run it once, or unique to merge waiting jobs",
    );
  }
  const { words, headers } = publication(
    task.topic,
    exactValues.body(task.toStored("body", body), true),
    options,
  );
  const given = words.splice(words.length - 3 * headers);
  const start = words.length;
  for (let at = 0; at < given.length; at += 3) {
    if (!OWN_HEADERS.has(given[at + 1])) words.push(...given.slice(at, at + 3));
  }
  words.push("HEADER", RESULT_HEADER, String(task.keep));
  return { words, headers: (words.length - start) / 3 };
}

export function storedMessage(task: Task, message: unknown): Word {
  const stored = exactValues.encode("message", task.toStored("message", message));
  if (stored === "json:null") throw new TypeError("a message must not be null, because that means a timeout");
  return stored;
}

export function sendWords(topic: string, job: JobId, stored: Word, id: string = randomUUID()): Word[] {
  return ["QSIGNAL", topic, String(jobId(job)), nameWord(text("id", id)), stored, "INBOX"];
}
