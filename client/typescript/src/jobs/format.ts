// How bodies, results, progress and reasons are stored. Clients in other languages share this.
//
// - A submitted job has the header `quorate-result`: the lifetime of its result, in milliseconds.
// - The keys are `BASE:result:ID` and `BASE:progress:ID`, with the first id of the job.
// - values.ts has the format of their values.

import { inspect, types } from "node:util";
import { RefusedError, UsageError } from "../errors.js";
import { tagOf, topicName } from "../protocol/routing.js";

export const RESULT_HEADER = "quorate-result";
/** Replaces the salt and the id in the idempotency keys of a job that another job may publish again. */
export const IDENTITY_HEADER = "quorate-identity";
/** The time for which the schedule of a task has planned a job, in Unix milliseconds. */
export const SCHEDULED_HEADER = "quorate-scheduled";
/** The value of a signal that ends its wait as a timeout. */
export const TIMED_OUT = "timeout:";
export const LIFETIME_MS = 3_600_000;
export const LIFETIME_MAX_MS = 1e15 - 1;
/** An event keeps a result up to this length, in its stored format. */
export const EVENT_RESULT_BYTES_MAX = 65_536;
/** A request for progress waits only this long, so that an outage does not stop its caller. */
export const PROGRESS_TIMEOUT_MS = 3000;

const REASON_BYTES_MAX = 4096;
// The end of the year 9999, which the dates of all languages can hold.
const SCHEDULED_MAX_MS = 253_402_300_799_999;
const GAP = "\n[...]\n";

/** Returns the start of the names of a topic. It keeps the shard and a user's prefix. */
export function baseOf(topic: string): string {
  return /^[^{]*\{[^}]+\}/.test(topic) ? topic : `${topic}{${topicName(topic).toString()}}`;
}

export function checkBase(topic: string): void {
  if (/[{}]/.test(topic) && !tagOf(topicName(topic)).equals(tagOf(baseOf(topic)))) {
    throw new UsageError("a topic with results needs a tag such as {shop}, or a name without braces");
  }
}

export function labelOf(job: { topic: string; id: number }): string {
  return `job ${job.id} of ${JSON.stringify(job.topic)}`;
}

export function keyOf(topic: string, kind: "result" | "progress", firstId: number): string {
  return `${baseOf(topic)}:${kind}:${firstId}`;
}

export function lifetimeOf(header: Buffer | undefined): number {
  const digits = header?.toString() ?? "";
  return (/^\d{1,15}$/.test(digits) && Number(digits)) || LIFETIME_MS;
}

export function scheduledTimeOf(header: Buffer | undefined): Date | null {
  const digits = header?.toString() ?? "";
  return /^\d{1,15}$/.test(digits) && Number(digits) <= SCHEDULED_MAX_MS ? new Date(Number(digits)) : null;
}

/** Returns `Type: message`, then the stack with its causes. A handler can throw anything. */
export function describe(error: unknown, depth = 0): string {
  try {
    if (!(error instanceof Error || types.isNativeError(error))) {
      return typeof error === "string" ? error : inspect(error, { breakLength: Infinity, depth: 0 });
    }
    // Other properties stay out: the error of an HTTP client has the credentials of its request.
    const type = error.name === "Error" ? error.constructor.name || "Error" : error.name;
    const frames = String(error.stack).match(/^ +at .*/gm) ?? [];
    const below =
      error instanceof RefusedError || depth >= 4
        ? []
        : causesOf(error).filter((cause) => cause !== undefined);
    const summary = error.message ? `${type}: ${error.message}` : type;
    return [summary, ...frames, ...below.map((cause) => `Caused by ${describe(cause, depth + 1)}`)].join(
      "\n",
    );
  } catch {
    return "the handler threw a value that cannot be shown";
  }
}

function causesOf(error: Error): unknown[] {
  if (error instanceof AggregateError) return (error.errors as unknown[]).slice(0, 3);
  // `await using` throws this if both its block and the disposal have failed.
  if (error.name !== "SuppressedError") return [error.cause];
  return [(error as SuppressedError).suppressed, (error as SuppressedError).error];
}

/** Cuts the middle out of a long reason. The cluster would cut its end, which has the cause. */
export function shorten(reason: string): string {
  const bytes = Buffer.from(reason);
  if (bytes.length <= REASON_BYTES_MAX) return reason;
  let end = (REASON_BYTES_MAX - GAP.length) >> 1;
  let start = bytes.length - end;
  while (bytes[end]! >> 6 === 2) end--;
  while (bytes[start]! >> 6 === 2) start++;
  return bytes.toString("utf8", 0, end) + GAP + bytes.toString("utf8", start);
}
