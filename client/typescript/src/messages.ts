// Messages of topics, and the commands that fetch and answer them.

import type { AsyncResource } from "node:async_hooks";
import {
  addOption,
  addTime,
  anyText,
  fenceWords,
  flag,
  positiveMillis,
  text,
  timestamp,
  word,
} from "./arguments.js";
import { UsageError } from "./errors.js";
import type { Transport } from "./io/transport.js";
import { checkBase, RESULT_HEADER, shorten } from "./jobs/format.js";
import type {
  ConsumerOptions,
  NackOptions,
  PublishOptions,
  RemoveOptions,
  RetryOptions,
  Value,
} from "./options.js";
import type { RawReply, Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";
import { exactText, nameText } from "./text.js";

export const ACK_IDS_MAX = 1024;
export const MESSAGE_OPTIONS = [
  "name",
  "id",
  "unique",
  "key",
  "tenant",
  "priority",
  "delay",
  "at",
  "ttl",
  "json",
  "headers",
] as const;
/** Each other option of PUB has two words. */
const PUB_OPTION_WORDS = new Map(Object.entries({ FULL: 1, HEADER: 3, FENCE: 3, PARENT: 4 }));

/** Names one delivery of a message. Any client can answer it, also in another process. */
export interface Delivery {
  /** The topic of the message. */
  readonly topic: string;
  /** The consumer group, unless it is the default one. */
  readonly group?: string | undefined;
  /** The id of the message. It changes when it becomes a dead letter, and when that is retried. */
  readonly id: number;
  /** The number of this delivery, from 1. Deliveries that ended without a failure count too. */
  readonly attempt: number;
}

/** A message of a topic, as one consumer gets it. */
export class Message implements Delivery {
  /** The topic of the message. */
  readonly topic: string;
  /** The consumer group, unless it is the default one. */
  readonly group: string | undefined;
  /** The id of the message. It changes when it becomes a dead letter, and when that is retried. */
  readonly id: number;
  /** The number of this delivery, from 1. Deliveries that ended without a failure count too. */
  readonly attempt: number;
  /** The bytes that were published. */
  readonly body: Buffer;

  /** @internal */
  constructor(source: Pick<Source, "topic" | "group">, row: Pick<Row, "id" | "attempt" | "body">) {
    this.topic = source.topic;
    this.group = source.group;
    this.id = row.id;
    this.attempt = row.attempt;
    this.body = row.body;
  }

  /** Returns the body as text. It throws a `TypeError` unless that is UTF-8. */
  text(): string {
    const body = exactText(this.body);
    if (body !== undefined) return body;
    throw new TypeError(`message ${this.id} is not UTF-8; read the binary data from its property body`);
  }
}

/** What a publication has done. */
export interface Published {
  /** The id of the message. For a duplicate, it is that of the earlier message. */
  readonly id: number;
  /** True if nothing was stored, because of `name`, `id` or `unique`. */
  readonly duplicate: boolean;
}

/** A message in the reply to FETCH FULL. */
export interface Row {
  id: number;
  attempt: number;
  body: Buffer;
  failures: number;
  max_deliver: number | null;
  first_id: number;
  age: number | null;
  key: Buffer | null;
  headers: Record<string, Buffer>;
  tenant?: Buffer;
  /** Only a message with a TTL has it. */
  expires_in?: number;
  /** The number of its entries, if it has any. */
  steps?: number;
  parent?: unknown;
  /** After crashes, the job must run alone: with 1 for a limited time, and with 2 to its end. */
  suspect?: number;
  name?: Buffer;
  salt: number;
  /** In the topic of a task: the times of its DEDUP and of its history, or 0. */
  retention?: number[];
  /** Only a dead letter has these three. */
  topic?: Buffer | null;
  group?: Buffer;
  reason?: Buffer | null;
}

export function rowsOf(reply: RawReply): Row[] {
  return (reply ?? []) as unknown as Row[];
}

export function textsOf(headers: Record<string, Buffer> = {}): Record<string, string> {
  return Object.fromEntries(Object.entries(headers).map(([name, value]) => [name, nameText(value)]));
}

export function addHeaders(words: Word[], headers: Readonly<Record<string, Value>>): Word[] {
  if (typeof headers !== "object" || headers === null || Symbol.iterator in headers) {
    throw new TypeError("headers must be a plain object; Object.fromEntries makes one");
  }
  for (const [name, value] of Object.entries(headers))
    words.push("HEADER", text("the name of a header", name), word(value));
  return words;
}

/** A PUB whose last words are its `headers`. */
export interface Publication {
  readonly words: Word[];
  readonly headers: number;
  /** Where the hooks run, if the commit has another context than the caller. */
  readonly context?: AsyncResource | undefined;
}

/** Refuses what would give different jobs one name, so that all but the first were dropped. */
export function nameWord(name: Value): Word {
  if (typeof name === "number" && !Number.isSafeInteger(name))
    throw new UsageError(`a number as a name must be whole and below 2^53, not ${name}; pass a string`);
  return word(name);
}

/** The headers come last, so that hooks can replace them. */
export function publication(topic: string, body: Word, options: PublishOptions): Publication {
  const words = ["PUB", text("topic", topic), body];
  if (options.name !== undefined) {
    if (options.id !== undefined || options.unique !== undefined)
      throw new UsageError("name excludes id and unique; the name alone prevents duplicates");
    words.push("NAME", nameWord(options.name));
  }
  addOption(words, "ID", options.id);
  addOption(words, "UNIQUE", options.unique);
  addOption(words, "KEY", options.key);
  addOption(words, "TENANT", options.tenant);
  addOption(words, "PRIORITY", options.priority);
  addTime(words, "DELAY", "delay", options.delay);
  if (options.at !== undefined) addOption(words, "AT", timestamp("at", options.at));
  addTime(words, "TTL", "ttl", options.ttl);
  if (options.fence !== undefined) words.push(...fenceWords(options.fence));
  if (options.headers === undefined) return { words, headers: 0 };
  return { words: addHeaders(words, options.headers), headers: Object.keys(options.headers).length };
}

export function isKeyword(word: Word | undefined, keyword: string): boolean {
  return word?.length === keyword.length && String(word).toUpperCase() === keyword;
}

/** Splits the options of a PUB, also of one that a program has written itself. Each begins with its name. */
export function optionsOfPub(command: Word[]): Word[][] {
  const options: Word[][] = [];
  for (let at = 3; at < command.length; at += options.at(-1)!.length)
    options.push(command.slice(at, at + (PUB_OPTION_WORDS.get(String(command[at]).toUpperCase()) ?? 2)));
  return options;
}

/** Returns the NAME or ID of a command, if that is a PUB with one. */
export function namesInPub(command: Word[]): Word[] {
  if (!isKeyword(command[0], "PUB")) return [];
  const isName = ([option]: Word[]): boolean => isKeyword(option, "NAME") || isKeyword(option, "ID");
  return optionsOfPub(command)
    .filter(isName)
    .flatMap((option) => option.slice(1));
}

/** Asks the worker to store a result, unless the caller's headers do that already. */
export function withResult(message: Publication, { headers }: PublishOptions, lifetime: string): Publication {
  checkBase(message.words[1] as string);
  if (headers?.[RESULT_HEADER] !== undefined) return message;
  return { words: [...message.words, "HEADER", RESULT_HEADER, lifetime], headers: message.headers + 1 };
}

export function mayBeDuplicate({ name, id, unique }: PublishOptions): boolean {
  return name !== undefined || id !== undefined || unique !== undefined;
}

/** Only the reply to PUB FULL tells of a duplicate. */
export type PublishReply = { id: number; duplicate: boolean | null; retention?: number[] };

export function published(reply: RawReply): PublishReply {
  if (typeof reply !== "object") return { id: reply as number, duplicate: null };
  const { id, duplicate, retention } = reply as { id: number; duplicate: number; retention?: number[] };
  return { id, duplicate: duplicate === 1, retention };
}

export function childrenFlag({ children }: RetryOptions | RemoveOptions): string[] {
  return flag("children", children) ? ["CHILDREN"] : [];
}

export function removalFlags(options: RemoveOptions): string[] {
  const children = childrenFlag(options);
  const family = flag("deadChildren", options.deadChildren) ? ["DEADCHILDREN"] : children;
  return [...family, ...(flag("forgetId", options.forgetId) ? ["FORGET"] : [])];
}

export function receipt({ id, attempt }: Delivery): string {
  return `${id}@${attempt}`;
}

/** Returns ACK, NACK or EXTEND for deliveries with the same topic and group. */
export function answerWords(
  command: string,
  from: Pick<Delivery, "topic" | "group">,
  receipts: string[],
): Word[] {
  const words = [command, text("the topic of a message", from.topic), ...receipts];
  addOption(words, "GROUP", from.group);
  return words;
}

export function ackWords(delivery: Delivery): Word[] {
  return answerWords("ACK", delivery, [receipt(delivery)]);
}

export function nackWords(delivery: Delivery, options: NackOptions = {}): Word[] {
  const words = answerWords("NACK", delivery, [receipt(delivery)]);
  addTime(words, "DELAY", "delay", options.delay);
  if (options.keep) words.push("KEEP");
  if (options.dead) words.push("DEAD");
  if (options.reason !== undefined) words.push("REASON", shorten(anyText("reason", options.reason)));
  return words;
}

export function extendWords(delivery: Delivery, lease: number): Word[] {
  return [...answerWords("EXTEND", delivery, [receipt(delivery)]), "LEASE", String(lease)];
}

/** Returns a message without a failure. If that fails, the end of its lease does it. */
export async function giveBack(transport: Transport, delivery: Delivery): Promise<void> {
  await transport.cleanUp(new Request(nackWords(delivery, { keep: true }), "repeat")).catch(() => null);
}

/** Returns true if no message of a group is leased, and only paused ones are ready. */
export async function isDrained(
  transport: Transport,
  topic: string,
  name: string | undefined,
  signal: AbortSignal,
): Promise<boolean> {
  const ask = (...words: Word[]): Promise<unknown> =>
    transport.send(new Request(words, "read"), undefined, signal);
  const info = (await ask("QINFO", topic)) as {
    groups: { group: Buffer; ready: number; unacknowledged: number; paused?: number }[];
    paused_tenants?: number;
  } | null;
  if (info === null) return true;
  const group = info.groups.find((each) => each.group.toString() === (name ?? "default"));
  // Without the group, the FETCH fails and says so.
  if (group?.unacknowledged !== 0) return false;
  if (group.ready === 0 || group.paused) return true;
  if (!info.paused_tenants) return false;
  const tenants = (await ask("QTENANTS", topic, "GROUP", group.group, "COUNT", "10000")) as {
    ready: number;
    held_by: Buffer | null;
  }[];
  return (
    group.ready === tenants.reduce((sum, it) => sum + (String(it.held_by) === "pause" ? it.ready : 0), 0)
  );
}

/** A consumer group of a topic, with the options of FETCH. */
export class Source {
  readonly topic: string;
  readonly group: string | undefined;
  readonly #words: Word[];

  constructor(topic: string, { group, lease, detached }: ConsumerOptions) {
    this.topic = text("topic", topic);
    this.group = group;
    this.#words = ["FETCH", topic];
    if (group !== undefined) this.#words.push("GROUP", text("group", group));
    if (lease !== undefined) addOption(this.#words, "LEASE", positiveMillis("lease", lease));
    if (detached) this.#words.push("DETACHED");
  }

  /** Returns a request that gives its messages back if the caller has left. */
  fetch(transport: Transport, count: number, wait: number, options: Word[] = []): Request {
    const request = Request.waiting([...this.#words, "COUNT", String(count), ...options], "BLOCK", wait);
    request.undo = (reply) => this.messages(reply).forEach((message) => void giveBack(transport, message));
    return request;
  }

  messages(reply: RawReply): Message[] {
    const rows = (reply ?? []) as [id: number, attempt: number, body: Buffer][];
    return rows.map(([id, attempt, body]) => new Message(this, { id, attempt, body }));
  }
}
