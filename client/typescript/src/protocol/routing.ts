// Finds the shard of a name, and the rule by which a command may be sent again.

import { UsageError } from "../errors.js";
import { crc16 } from "./checksums.js";
import { FLAGS, names, READS, TOPIC_COMMANDS, WAIT_OPTIONS, WORDS_PER_KEY, WRITES } from "./commands.js";
import type { Word } from "./frames.js";
import { Request, type Resend } from "./request.js";

export { READS, WRITES };

const SLOTS = 16_384;
const MS_OF_UNITS: Record<string, number> = { MS: 1, S: 1000, M: 60_000, H: 3_600_000, D: 86_400_000 };
const WITHOUT_SHARD = names("PUBLISH SPUBLISH SELECT");
const ADVICE: [Set<string>, string][] = [
  [names("AUTH HELLO QUIT RESET SESSION"), "the client manages its connection"],
  [names("SELECT"), "create a client with the database in its URL, as in quorate://host/1"],
  [names("MULTI EXEC DISCARD WATCH UNWATCH"), "use Transaction and commit()"],
  [names("SUB UNSUB"), "use worker() or fetch()"],
  [names("SUBSCRIBE PSUBSCRIBE SSUBSCRIBE"), "use a Redis client for live messages"],
];

function upper(word: Word | undefined): string {
  return word?.toString().toUpperCase() ?? "";
}

export function isSelect(words: readonly Word[]): boolean {
  return upper(words[0]) === "SELECT";
}

/** Returns the part of a name that selects its shard, as in Redis Cluster. */
export function tagOf(name: Word): Buffer {
  const bytes = typeof name === "string" ? Buffer.from(name) : name;
  const open = bytes.indexOf(0x7b);
  const close = open < 0 ? -1 : bytes.indexOf(0x7d, open);
  return close > open + 1 ? bytes.subarray(open + 1, close) : bytes;
}

export function slotOf(name: Word): number {
  return crc16(tagOf(name)) % SLOTS;
}

export function shardOf(name: Word, shards: number): number {
  return shards === 1 ? 0 : Math.floor((slotOf(name) * shards) / SLOTS);
}

/** Returns the name that selects the shard of a topic. Dead letters stay with their topic. */
export function topicName(topic: Word): Word {
  if (!topic.toString().endsWith(".dlq")) return topic;
  return typeof topic === "string" ? topic.slice(0, -4) : topic.subarray(0, -4);
}

/** Returns the name that selects the shard of a command, or nothing. */
export function nameIn(words: readonly Word[]): Word {
  const command = upper(words[0]);
  const name = words[1];
  if (name === undefined || WITHOUT_SHARD.has(command)) return "";
  return TOPIC_COMMANDS.has(command) ? topicName(name) : name;
}

/** Splits a write of several keys into one for each shard. Other commands stay whole. */
export function split(words: Word[], shards: number): Word[][] {
  const step = WORDS_PER_KEY[upper(words[0])];
  if (shards === 1 || !step || words.length === 1 || (words.length - 1) % step) return [words];
  const parts = new Map<number, Word[]>();
  for (let at = 1; at < words.length; at += step) {
    const shard = shardOf(words[at]!, shards);
    if (!parts.has(shard)) parts.set(shard, words.slice(0, 1));
    parts.get(shard)!.push(...words.slice(at, at + step));
  }
  return [...parts.values()];
}

/** Returns the request for any command. One that this client does not know is never repeated. */
export function requestFor(words: Word[]): Request {
  const command = upper(words[0]);
  for (const [commands, advice] of ADVICE) {
    if (commands.has(command)) throw new UsageError(`${command} cannot be sent with call(): ${advice}`);
  }
  const waitOptions = WAIT_OPTIONS[command];
  const options = optionsIn(waitOptions || command === "UNLOCK" || command === "RENEW" ? words : []);
  let [wait, waitIndex] = [0, 0];
  for (const name of waitOptions ?? []) {
    const at = options.get(name) ?? words.length;
    const [, digits, unit = "MS"] = /^(\d{1,15})(MS|[SMHD])?$/.exec(upper(words[at])) ?? [];
    const time = Number(digits) * MS_OF_UNITS[unit]!;
    // FILL is also the time for the caller's work, so it does not shrink.
    if (time > 0) [wait, waitIndex] = [time, name === "FILL" ? 0 : at];
  }
  const request = new Request(words, resendOf(command, words, options, wait), nameIn(words));
  request.wait = wait;
  request.waitIndex = waitIndex;
  return request;
}

/** Returns the position behind each option of a command that has one name before them. */
function optionsIn(words: Word[]): Map<string, number> {
  const options = new Map<string, number>();
  for (let at = 2; at < words.length;) {
    const name = upper(words[at]);
    options.set(name, at + 1);
    at += FLAGS.has(name) ? 1 : 2;
  }
  return options;
}

function resendOf(command: string, words: Word[], options: Map<string, number>, wait: number): Resend {
  if (READS.has(command)) return "read";
  if (command === "KEEPALIVE" || (command === "LOCK" && options.has("OWNER"))) return "repeat";
  // The messages of a lost reply are delivered again. In a session, a request that waits would
  // hold back all later writes.
  if (command === "FETCH" && (wait || !options.has("DETACHED"))) return "read";
  if ((command === "UNLOCK" || command === "RENEW") && !options.has("OWNER") && !options.has("TOKEN")) {
    return "never";
  }
  if ((command === "NACK" || command === "EXTEND") && !upper(words[2]).includes("@")) return "never";
  return WRITES.has(command) ? "session" : "never";
}
