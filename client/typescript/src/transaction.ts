// Collects commands that take effect together. It does no I/O.

import { AsyncResource } from "node:async_hooks";
import {
  addOption,
  addTime,
  checkDefined,
  fenceWords,
  idWords,
  jobId,
  millis,
  optionsCheck,
  text,
  word,
  wordsOf,
} from "./arguments.js";
import type { ClientLock } from "./callers.js";
import { ConflictError, UsageError } from "./errors.js";
import { mayHaveLargeNumber } from "./json.js";
import {
  ackWords,
  childrenFlag,
  type Delivery,
  MESSAGE_OPTIONS,
  publication,
  type Publication,
  removalFlags,
} from "./messages.js";
import type {
  Entries,
  Fence,
  JobId,
  Key,
  MessageOptions,
  RemoveOptions,
  RetryOptions,
  SetOptions,
  Value,
} from "./options.js";
import type { RawReply, Word } from "./protocol/frames.js";
import { Request, type Resend } from "./protocol/request.js";
import { isSelect, nameIn } from "./protocol/routing.js";
import { isFromLoop, refuseSurplusName } from "./surplus-names.js";
import type { TaskUse } from "./tasks/setup.js";
import {
  checkTask,
  storedMessage,
  sendWords,
  type SendOptions,
  type Task,
  TASK_SUBMIT_OPTIONS,
  taskPublication,
  type TaskSubmitOptions,
} from "./tasks/task.js";
import type { Input } from "./tasks/types.js";
import { encodeBody, type Encoded, encodeValue, type Use, type Values } from "./values.js";

/** Gives the words to send in the place of a command. */
export type Rewrite = (command: Word[]) => Word[];

export const SET_OPTIONS = ["ttl", "keepTtl", "ifAbsent", "ifVersion", "ifValue"] as const;

const checkSet = optionsCheck<SetOptions>(...SET_OPTIONS);
const checkRemove = optionsCheck<RemoveOptions>("forgetId", "children", "deadChildren");
const checkRetry = optionsCheck<RetryOptions>("children");
const checkSubmit = optionsCheck<TaskSubmitOptions>(...TASK_SUBMIT_OPTIONS);
const checkSend = optionsCheck<SendOptions>("id");
const checkMessage = optionsCheck<MessageOptions>(...MESSAGE_OPTIONS);

/**
 * Commands that take effect at one moment. Pass it to `commit` of a client.
 *
 * If one of its commands fails, none takes effect.
 *
 * Each method returns the transaction, so calls can be chained. In a cluster with several shards,
 * all names need the same `{tag}`.
 */
export class Transaction {
  #watched: Word[] = [];
  #commands: Word[][] = [];
  /** Each function lets the client that commits decide about one value. */
  readonly #valueChecks: ((values: Values) => void)[] = [];
  #isSealed = false;
  /**
   * Only the transaction of a job knows its client before the commit.
   * @internal
   */
  values: Values | undefined;
  /** @internal */
  keepsContexts = false;
  /** @internal */
  publications: Publication[] = [];
  /**
   * The commit sets their topics up.
   * @internal
   */
  tasks: TaskUse[] = [];
  /**
   * The locks that the handler held while it wrote to this transaction.
   * @internal
   */
  locks: ClientLock[] = [];
  /** @internal */
  onCommand: ((command: Word[]) => void) | undefined;

  /** The number of commands. */
  get length(): number {
    return this.#commands.length;
  }

  /**
   * Commits only if the key still has the version from `getVersioned` or `getHashVersioned`. This
   * is no command, so it has no reply.
   */
  watch(key: Key, version: number | bigint): this;
  watch(key: Key, version: number | bigint, ...surplus: unknown[]): this {
    refuseSurplusName(version, surplus, "transaction.watch takes at most 2 arguments; call it for each key");
    this.#checkOpen();
    this.#watched.push(word(key), word(version));
    return this;
  }

  /** Commits only while the lock is held. */
  fence(lock: Fence): this;
  fence(lock: Fence, ...surplus: unknown[]): this {
    refuseSurplusName(lock, surplus, "transaction.fence takes at most 1 argument; call it for each lock");
    return this.#add(fenceWords(lock));
  }

  /**
   * Writes a key, as `Client.set` does. If its condition does not hold, its reply is null, and the
   * other commands take effect. To make all of them depend on a key, use `watch`.
   */
  set(key: Key, value: Value, options: Pick<SetOptions, (typeof SET_OPTIONS)[number]> = {}): this {
    checkSet(options);
    return this.#add(setWords(key, value, options));
  }

  /** Lets a key expire after `ttl` milliseconds. */
  expire(key: Key, ttl: number): this {
    return this.#add(["PEXPIRE", word(key), String(millis("ttl", ttl))]);
  }

  /** Deletes one key, or several. */
  delete(keys: Key | Iterable<Key>): this;
  delete(keys: Key | Iterable<Key>, ...surplus: unknown[]): this {
    refuseSurplusName(
      keys,
      surplus,
      'transaction.delete takes at most 1 argument; for several keys, use delete(["a", "b"])',
    );
    const names = keyWords(keys);
    return this.#add(names.length > 0 ? ["DEL", ...names] : undefined);
  }

  /** Adds to the number in a key. The command fails if that is no integer. */
  increment(key: Key, by: number | bigint = 1): this {
    return this.#add(["INCRBY", word(key), word(by)]);
  }

  /**
   * Writes fields of a hash. After `delete` of the key, this replaces the hash. Without fields, it
   * adds no command.
   */
  setFields(key: Key, fields: Entries): this {
    const pairs = entryWords("setFields", fields);
    return this.#add(pairs.length > 0 ? ["HSET", word(key), ...pairs] : undefined);
  }

  /** Deletes one field of a hash, or several. Without fields, it adds no command. */
  deleteFields(key: Key, fields: Key | Iterable<Key>): this;
  deleteFields(key: Key, fields: Key | Iterable<Key>, ...surplus: unknown[]): this {
    refuseSurplusName(
      fields,
      surplus,
      'transaction.deleteFields takes at most 2 arguments; for several fields, use deleteFields(key, ["a", "b"])',
    );
    const names = keyWords(fields, "fields");
    return this.#add(names.length > 0 ? ["HDEL", word(key), ...names] : undefined);
  }

  /** Adds to the number in a field. The command fails if that is no integer. */
  incrementField(key: Key, field: Key, by: number | bigint = 1): this {
    return this.#add(["HINCRBY", word(key), word(field), word(by)]);
  }

  /** Publishes a value as JSON. */
  publish<Body>(topic: string, body: Body, options: MessageOptions & { json: true }): this;
  /** Publishes a message. */
  publish(topic: string, body: Value, options?: MessageOptions): this;
  publish(topic: string, body: unknown, options: MessageOptions = {}): this {
    checkMessage(options);
    const { words, headers } = publication(topic, "", options);
    this.#addWithValue(words, 2, "body", (isExact) => encodeBody(body, options.json, isExact));
    return this.#notePublication({ words, headers });
  }

  /** Submits a job of a task. The reply is its id. */
  submit<Body>(task: Task<Body>, body: Input<Body>, options: TaskSubmitOptions = {}): this {
    checkTask(task);
    checkSubmit(options);
    const message = taskPublication(task, body, options);
    this.#add(message.words).tasks.push({ task, hasTtl: options.ttl !== undefined });
    return this.#notePublication(message);
  }

  /**
   * Appends a message to the inbox of a job. The reply is 1, 0 for a repeated id, or null if the
   * job is gone or has closed its inbox. The message then becomes a dead letter.
   */
  send<Message>(
    task: Task<unknown, unknown, Message>,
    job: JobId,
    message: Input<Message>,
    options: SendOptions = {},
  ): this {
    checkTask(task);
    checkSend(options);
    this.#add(sendWords(task.topic, job, storedMessage(task, message), options.id)).tasks.push({
      task,
      hasTtl: false,
    });
    return this;
  }

  /** Removes one job or several, as `Client.removeJobs` does. */
  removeJobs(
    topic: string,
    ids: JobId | Iterable<JobId>,
    options: Pick<RemoveOptions, "forgetId" | "children" | "deadChildren"> = {},
  ): this {
    checkRemove(options);
    return this.#addForJobs("QREMOVE", topic, idWords(ids), removalFlags(options));
  }

  /** Makes dead and delayed jobs ready, as `Client.retryJobs` does. */
  retryJobs(topic: string, ids: JobId | Iterable<JobId>, options?: Pick<RetryOptions, "children">): this;
  retryJobs(
    topic: string,
    ids: JobId | Iterable<JobId>,
    options: RetryOptions = {},
    ...surplus: unknown[]
  ): this {
    if (isFromLoop(ids, [options, surplus[0]])) options = {};
    if (typeof options !== "object") throw new TypeError("for several jobs, use retryJobs(topic, [1, 2])");
    checkRetry(options);
    return this.#addForJobs("QRETRY", topic, idWords(ids), childrenFlag(options));
  }

  /** Sends a signal to a job. The reply is 1, 0 if it is too late, or null if the job is gone. */
  signal(topic: string, id: JobId, name: string, value?: unknown): this {
    const words: Word[] = ["QSIGNAL", text("topic", topic), String(jobId(id)), text("name", name), ""];
    return this.#addWithValue(words, 4, "signal", (isExact) => encodeValue(value, isExact));
  }

  /** Acknowledges a message, and commits only if this delivery is still current. */
  ack(message: Delivery): this;
  ack(message: Delivery, ...surplus: unknown[]): this {
    refuseSurplusName(message, surplus, "transaction.ack takes at most 1 argument; call it for each message");
    return this.#add(ackWords(message));
  }

  /** Adds any command that a transaction may contain. */
  call(command: string, args?: Iterable<Value>): this;
  call(command: string, args: Iterable<Value> = [], ...surplus: unknown[]): this {
    refuseSurplusName(
      args,
      surplus,
      'transaction.call takes at most 2 arguments; use call("SET", ["a", "b"])',
    );
    return this.#add([text("command", command), ...wordsOf("the arguments", args)]);
  }

  /** @internal */
  get commands(): readonly Word[][] {
    return this.#commands;
  }

  /** @internal */
  get isEmpty(): boolean {
    return this.#commands.length === 0 && this.#watched.length === 0;
  }

  /**
   * Returns SELECT 0 only if the next command needs it.
   * @internal
   */
  switchToDatabase0(database: number): Word[][] {
    return database || this.#commands.some(isSelect) ? [["SELECT", "0"]] : [];
  }

  /**
   * Moves all that the transaction of a job has into a new one, unless it is empty.
   * @internal
   */
  take(): Transaction | undefined {
    if (this.isEmpty) return undefined;
    const taken = new Transaction();
    taken.putBack(this);
    return taken;
  }

  /**
   * Moves all that `earlier` has to the start of this transaction.
   * @internal
   */
  putBack(earlier: Transaction): void {
    this.#watched = earlier.#watched.concat(this.#watched);
    this.#commands = earlier.#commands.concat(this.#commands);
    this.publications = earlier.publications.concat(this.publications);
    this.tasks = earlier.tasks.concat(this.tasks);
    this.locks = earlier.locks.concat(this.locks);
    earlier.locks = [];
    earlier.tasks = [];
    earlier.#watched = [];
    earlier.#commands = [];
    earlier.publications = [];
  }

  /**
   * Puts the bodies and the values of signals into their commands, as this client writes them.
   * @internal
   */
  checkValues(values: Values): void {
    for (const check of this.#valueChecks) check(values);
  }

  /** @internal */
  seal(): void {
    this.#isSealed = true;
  }

  /** @internal */
  request(resend: Resend, last?: Word[][], rewrite?: Rewrite, isStrict = false): Request {
    const words: Word[] = ["EXEC", String(this.#watched.length / 2), ...this.#watched];
    let name = this.#watched[0] ?? "";
    const own = rewrite ? this.#commands.map(rewrite) : this.#commands;
    for (const command of last ? [...own, ...last] : own) {
      words.push(String(command.length));
      for (const part of command) words.push(part);
      if (name.length === 0) name = nameIn(command);
    }
    // STRICT comes last, so that the commands keep their numbers in an error.
    if (isStrict) words.push("1", "STRICT");
    return new Request(words, resend, name);
  }

  #notePublication({ words, headers }: Publication): this {
    const context = this.keepsContexts ? new AsyncResource("quorate.publish") : undefined;
    this.publications.push({ words, headers, context });
    return this;
  }

  #addForJobs(command: string, topic: string, ids: string[], flags: string[]): this {
    return this.#add(ids.length > 0 ? [command, text("topic", topic), ...ids, ...flags] : undefined);
  }

  /** Puts a value at `command[index]`. The caller may change it before the commit, so it is encoded now. */
  #addWithValue(command: Word[], index: number, use: Use, encode: (isExact: boolean) => Encoded): this {
    this.#checkOpen();
    if (this.values) {
      command[index] = this.values.accept(use, encode(this.values.isExact));
      return this.#add(command);
    }
    const plain = encode(false);
    const exact = typeof plain.word === "string" && mayHaveLargeNumber(plain.word) ? encode(true) : plain;
    command[index] = plain.word;
    if (plain.changes.length > 0 || exact !== plain) {
      this.#valueChecks.push(
        (values) => (command[index] = values.accept(use, values.isExact ? exact : plain)),
      );
    }
    return this.#add(command);
  }

  #add(command: Word[] | undefined): this {
    this.#checkOpen();
    if (!command) return this;
    this.onCommand?.(command);
    this.#commands.push(command);
    return this;
  }

  #checkOpen(): void {
    if (this.#isSealed) throw new UsageError("the handler of this job has ended; is an await missing in it?");
  }
}

export function setWords(key: Key, value: Value, options: SetOptions): Word[] {
  const words = ["SET", word(key), word(value)];
  if (options.ttl === 0) throw new UsageError("ttl must be above 0; omit it for a key that does not expire");
  addTime(words, "PX", "ttl", options.ttl);
  checkDefined(options, "ifVersion", "a missing key has the version 0. To write in any case");
  checkDefined(options, "ifValue", "null stands for a missing key. To write in any case");
  addOption(words, "IFVER", options.ifVersion);
  addOption(words, "IFEQ", options.ifValue ?? undefined);
  if (options.ifAbsent || options.ifValue === null) words.push("NX");
  if (options.keepTtl) words.push("KEEPTTL");
  return words;
}

export function keyWords(keys: Key | Iterable<Key>, what = "keys"): Word[] {
  return typeof keys === "string" || ArrayBuffer.isView(keys) ? [word(keys)] : wordsOf(what, keys);
}

export function entryWords(call: string, entries: Entries): Word[] {
  if (typeof entries !== "object" || entries === null) {
    throw new TypeError(`${call} needs an object, a Map or a list of pairs`);
  }
  const words: Word[] = [];
  if (!(Symbol.iterator in entries)) {
    // For a large object, Object.entries is several times slower.
    for (const name of Object.keys(entries)) words.push(word(name), word(entries[name]!));
    return words;
  }
  for (const pair of entries) {
    if (typeof pair !== "object" || pair === null)
      throw new TypeError("each entry must be a pair of a key and a value");
    words.push(word(pair[0]), word(pair[1]));
  }
  return words;
}

export function execReplies(reply: RawReply, isStrict = false): RawReply[] {
  if (reply === null) throw new ConflictError("nothing was done: a watched key has changed", "CONFLICT");
  const replies = reply as RawReply[];
  return isStrict ? replies.slice(0, -1) : replies;
}
