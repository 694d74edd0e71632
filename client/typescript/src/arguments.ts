// Checks the arguments of calls, and converts them into the words of commands.
//
// Callers in JavaScript have no compiler, and a misspelled `fence` must not go unnoticed.

import { types } from "node:util";
import { UsageError } from "./errors.js";
import type { CallOptions, Fence, JobId, TopicOptions, Value } from "./options.js";
import type { Word } from "./protocol/frames.js";
import { wellFormed } from "./text.js";

const DAY_MS = 86_400_000;
// As milliseconds since 1970, this is in 1973. As seconds, it is in the year 5138.
export const TIMESTAMP_MIN_MS = 1e11;
const RECENT_SECONDS_MIN = 1e9;

// Importing the class would make a cycle.
function isTask(value: unknown): boolean {
  return value instanceof Object && "topic" in value && "toStored" in value;
}

function kindOf(value: unknown): string {
  if (isTask(value)) return "a task; pass task.topic, or submit and run its jobs through client.task(task)";
  if (types.isPromise(value)) return "a promise (is an await missing?)";
  return value === null ? "null" : Array.isArray(value) ? "an array" : typeof value;
}

export function word(value: Value): Word {
  if (typeof value === "string") return wellFormed("a text", value);
  if (Number.isNaN(value)) throw new UsageError("NaN is no name and no value; is a number missing?");
  if (typeof value === "number" || typeof value === "bigint") return String(value);
  // A copy, because the caller may change the bytes before the last attempt is sent.
  if (ArrayBuffer.isView(value)) {
    return Buffer.from(new Uint8Array(value.buffer, value.byteOffset, value.byteLength));
  }
  const advice = isTask(value) || value === undefined || value === null ? "" : "; serialize it first";
  throw new TypeError(`expected a string, bytes or a number, not ${kindOf(value)}${advice}`);
}

/** Refuses a name that looks like a pattern, because it would silently match nothing. */
export function literal(name: Value, advice: string): Word {
  const checked = word(name);
  if (!checked.toString().endsWith("*")) return checked;
  throw new UsageError(`${JSON.stringify(checked.toString())} ends in *, but ${advice}`);
}

export function checkIterable(what: string, values: Iterable<unknown>): void {
  if (typeof values !== "object" || ArrayBuffer.isView(values) || !(Symbol.iterator in Object(values))) {
    throw new TypeError(`${what} must be an array or another iterable, not ${kindOf(values)}`);
  }
}

export function wordsOf(what: string, values: Iterable<Value>): Word[] {
  checkIterable(what, values);
  return Array.from(values, word);
}

export function text(what: string, value: string): string {
  return wellFormed(what, anyText(what, value));
}

/** For a text whose characters are checked or replaced later. */
export function anyText(what: string, value: string): string {
  if (typeof value !== "string") throw new TypeError(`${what} must be a string, not ${kindOf(value)}`);
  return value;
}

export function flag(what: string, value = false): boolean {
  if (typeof value !== "boolean") throw new TypeError(`${what} must be true or false, not ${kindOf(value)}`);
  return value;
}

export function checkFunction(what: string, value: unknown): void {
  // Adding only an await would run a step's work outside the step.
  if (types.isPromise(value))
    throw new TypeError(
      `${what} must be a function, not ${kindOf(value)}; if you wrote work(), pass () => work() instead`,
    );
  if (typeof value !== "function") throw new TypeError(`${what} must be a function, not ${kindOf(value)}`);
  // A call would return at once without running it, and its work would count as done.
  if (types.isGeneratorFunction(value)) throw new TypeError(`${what} must not be a generator; remove the *`);
}

export function count(what: string, value: number): number {
  if (Number.isSafeInteger(value) && value >= 1) return value;
  if (typeof value === "string") throw new TypeError(`${what} must be a number, not a string`);
  throw new UsageError(`${what} must be a positive integer, not ${value}`);
}

/** Like each id in a reply, the result is a `bigint` if a number cannot hold it. */
export function jobId(id: JobId): number {
  if (Number.isSafeInteger(id) && (id as number) >= 0) return id as number;
  if (
    (typeof id === "string" || typeof id === "bigint") &&
    /^\d{1,19}$/.test(String(id)) &&
    BigInt(id) < 2n ** 63n
  ) {
    return (Number.isSafeInteger(Number(id)) ? Number(id) : BigInt(id)) as number;
  }
  throw new UsageError("the id of a job must be a whole number, or its decimal digits");
}

export function idWords(ids: JobId | Iterable<JobId>): string[] {
  const isList = typeof ids === "object" && Symbol.iterator in Object(ids);
  return Array.from(isList ? ids : [ids as JobId], (id) => String(jobId(id)));
}

/** Checks a time that may be 0 or infinite. */
export function duration(what: string, value: number): number {
  if (typeof value !== "number") throw new TypeError(`${what} must be milliseconds, not ${kindOf(value)}`);
  if (!(value >= 0)) throw new UsageError(`${what} must be 0 ms or more, not ${value}`);
  // A whole number of days is a lifetime, such as 60 years.
  if (value > TIMESTAMP_MIN_MS && Math.abs(value - Date.now()) < 400 * DAY_MS && value % DAY_MS !== 0) {
    throw new UsageError(
      `${what} is a duration in milliseconds, but ${value} is a date; subtract Date.now()`,
    );
  }
  return value;
}

/** Returns the milliseconds since 1970. A `Date` near 0 is a usual way to say "long ago". */
export function timestamp(what: string, value: Date | number): number {
  const time = types.isDate(value) ? value.getTime() : value;
  if (typeof time !== "number" || !(time >= 0 && time <= Number.MAX_SAFE_INTEGER))
    throw new UsageError(`${what} must be a valid Date, or milliseconds since 1970`);
  if (time < TIMESTAMP_MIN_MS && time >= (types.isDate(value) ? RECENT_SECONDS_MIN : 0)) {
    throw new UsageError(
      `${what} counts milliseconds since 1970, so ${time} is ${new Date(time).toISOString()}; ` +
        "multiply seconds by 1000, or use delay for a duration",
    );
  }
  return Math.ceil(time);
}

/** Checks a finite time. It rounds up, so that a short one does not become 0. */
export function millis(what: string, value: number): number {
  if (duration(what, value) > Number.MAX_SAFE_INTEGER) {
    throw new UsageError(`${what} must be finite, and below 2^53 ms`);
  }
  return Math.ceil(value);
}

/** A handler may compute a time from a deadline that has passed. That means now. */
export function timeLeft<T extends number | undefined>(value: T): T | 0 {
  return Number.isFinite(value) && value! < 0 ? 0 : value;
}

export function positiveMillis(what: string, value: number): number {
  if (value === 0) throw new UsageError(`${what} must be more than 0 ms`);
  return millis(what, value);
}

export function addOption(words: Word[], name: string, value: Value | undefined): void {
  if (value !== undefined) words.push(name, word(value));
}

export function addTime(words: Word[], name: string, what: string, value: number | undefined): void {
  if (value !== undefined) words.push(name, String(millis(what, value)));
}

export function addLimit(words: Word[], name: string, what: string, limit: number | false | undefined): void {
  if (limit !== undefined) addOption(words, name, limit === false ? "OFF" : count(what, limit));
}

export function addLifetime(
  words: Word[],
  name: string,
  what: string,
  time: number | false | undefined,
): void {
  if (time !== undefined) addOption(words, name, time === false ? "OFF" : positiveMillis(what, time));
}

export function addRate(words: Word[], rate: TopicOptions["rate"]): void {
  if (rate === false) words.push("RATE", "OFF");
  else if (rate?.length === 2)
    words.push("RATE", String(count("rate", rate[0])), String(positiveMillis("the period of rate", rate[1])));
  else if (rate !== undefined) throw new TypeError("rate must be [deliveries, milliseconds] or false");
}

export function addHistory(words: Word[], history: TopicOptions["history"]): void {
  if (history === undefined) return;
  if (history === false) return void words.push("HISTORY", "OFF");
  if (!Array.isArray(history) || history.length !== 2) {
    throw new TypeError("history must be [events, milliseconds], such as [100_000, 86_400_000], or false");
  }
  const events = count("the event limit of history", history[0]);
  words.push("HISTORY", String(events), String(positiveMillis("the retention of history", history[1])));
}

export function fenceWords(fence: Fence): Word[] {
  if ((fence as Fence | null)?.token === undefined) {
    throw new TypeError("fence must be a lock that was acquired, or an object with its name and token");
  }
  return ["FENCE", word(fence.name), word(fence.token)];
}

/** A `Map`, a `Set`, a `Date` or a promise has no properties, so it would count as no options. */
export function checkPlainOptions(options: object): void {
  if (kindOf(options) !== "object") throw new TypeError(`options must be an object, not ${kindOf(options)}`);
  if (options.constructor === Object) return;
  if (options instanceof AbortSignal) throw new TypeError("pass the signal as an option: { signal }");
  if (types.isMap(options) || types.isSet(options) || types.isDate(options))
    throw new TypeError(`options must be a plain object, not a ${options.constructor.name}`);
}

/** For an option that narrows a write. If its value went missing, the write would reach too far. */
export function checkDefined<T extends object>(options: T, name: keyof T & string, otherwise: string): void {
  if (name in options && options[name] === undefined)
    throw new TypeError(`${name} is undefined; ${otherwise}, leave the option out`);
}

/** Returns a function that refuses all other options, and a wrong `signal` or `timeout`. */
export function optionsCheck<T extends object>(...names: (keyof T & string)[]): (options: T) => void {
  const known = new Set<string>(names);
  return (options) => {
    checkPlainOptions(options);
    for (const name in options) {
      const value = options[name];
      if (!known.has(name)) {
        throw new UsageError(`the option ${JSON.stringify(name)} is unknown here; use ${names.join(", ")}`);
      }
      if (value === undefined) continue;
      if (name === "timeout") positiveMillis(name, value as number);
      if (name === "signal" && typeof (value as AbortSignal | null)?.throwIfAborted !== "function") {
        throw new TypeError("signal must be an AbortSignal");
      }
    }
  };
}

export const CALL = ["signal", "timeout"] as const;
export const checkCall = optionsCheck<CallOptions>(...CALL);
