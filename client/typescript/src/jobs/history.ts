// The history of a topic: QHISTORY, and its events.

import { types } from "node:util";
import { addOption, jobId } from "../arguments.js";
import { itemsOf, type Sender } from "../cursor.js";
import { nameWord, textsOf } from "../messages.js";
import type { HistoryOptions, JobOutcome } from "../options.js";
import type { RawReply, Word } from "../protocol/frames.js";
import { camelCased } from "./info.js";

/** A job has failed in a consumer group, or has left it. What does not apply is null. */
export interface JobEvent {
  /** What has happened. An event `"failed"` has none of the fields from `headers` on. */
  outcome: JobOutcome;
  /** The id that `publish` or `submit` has returned. */
  firstId: number;
  /** The option `name` of its message. */
  name: string | null;
  /** The option `tenant` of its message. */
  tenant: string | null;
  /** The option `key` of its message. */
  key: string | null;
  /** The consumer group. */
  group: string;
  /** The number of its latest delivery, or 0 if it had none. */
  attempt: number;
  /** The worker that had the job, as `host:pid`. Further runs on one client add `#2` and so on. */
  worker: string | null;
  /** Why it has failed. The first line is a summary. */
  reason: string | null;
  /** When it was published. */
  publishedAt: Date | null;
  /** When its worker got it. */
  startedAt: Date | null;
  /** The time of this event. */
  endedAt: Date;
  /** Its headers, decoded as UTF-8. They are null whenever `body` is. */
  headers: Record<string, string> | null;
  /**
   * The body, or its first `maxBody` bytes. It is null above 16 KiB, and for a dead letter whose
   * topic the user may not read.
   */
  body: Buffer | null;
  /** The length of the whole body, in bytes. Above 16 KiB, it includes the headers. */
  size: number | null;
  /** The job that has spawned it, and its name there. */
  parent: { topic: string; id: number; name: string } | null;
  /** The number of its steps, signals, sleeps and children. */
  steps: number | null;
  /** As many of these as fit into 64 KiB, steps first. */
  entries: JobEntry[];
  /** The topic that got the dead letter. */
  dlq: string | null;
  /** The stored result, such as `json:17`, cut by `maxBody`. It needs a task, or `resultsInHistory`. */
  result?: Buffer;
  /** The length of the whole result, in bytes. */
  resultSize?: number;
  /** True if the result was not kept, because it had more than 64 KiB. It is missing otherwise. */
  resultTooLarge?: boolean;
  /** The number of messages in its inbox that it has not read, if there were any. */
  unread?: number;
}

/** A step, signal, sleep or child, as it was when its job ended. */
export interface JobEntry {
  /** Which call has made it. */
  kind: "step" | "signal" | "sleep" | "child" | "message" | "receive";
  /** Its name in its job. For a message, that is its `id`. */
  name: string;
  /** Only a child can have `"failed"`, and only a signal or a receive `"timeout"`. */
  state: "open" | "done" | "failed" | "timeout";
  /** The stored value, such as `json:17` or `error:why`, cut to 1 KiB. Or the reason of a child. */
  value: Buffer | null;
  /** The length of the whole value, in bytes. */
  size: number | null;
  /** When it got this state. */
  at?: Date | null;
  /** For how many milliseconds it had been in this state. */
  age: number | null;
  /** The milliseconds that were left of a timeout or a sleep. */
  dueIn: number | null;
  /** Whether the job was waiting for it. */
  awaited: boolean;
  /** The topic of a child. */
  topic: string | null;
  /** The id of a child. */
  id: number | null;
}

interface EventRow {
  headers?: Record<string, Buffer> | null;
  parent?: object | null;
  entries?: { name: Buffer; label?: Buffer }[];
}

function addDate(words: Word[], what: string, date: Date | undefined): void {
  if (date === undefined) return;
  if (!types.isDate(date) || Number.isNaN(date.getTime()))
    throw new TypeError(`${what} must be a valid Date`);
  words.push(what.toUpperCase(), String(Math.max(date.getTime(), 0)));
}

export function jobEvent(reply: RawReply): JobEvent {
  const row = reply as unknown as EventRow;
  return {
    ...{ body: null, size: null, steps: null, dlq: null },
    ...camelCased(row),
    headers: row.headers ? textsOf(row.headers) : null,
    parent: row.parent ? camelCased(row.parent) : null,
    entries: (row.entries ?? []).map(({ label, ...entry }) =>
      camelCased({ awaited: 0, ...entry, name: label ?? entry.name }),
    ),
  } as JobEvent;
}

export function historyFilter(options: HistoryOptions): Word[] {
  const words: Word[] = [];
  if (options.job !== undefined) addOption(words, "JOB", jobId(options.job));
  if (options.name !== undefined) addOption(words, "NAME", nameWord(options.name));
  addOption(words, "TENANT", options.tenant);
  addOption(words, "KEY", options.key);
  addOption(words, "OUTCOME", options.outcome);
  addOption(words, "CONTAINS", options.contains);
  addDate(words, "since", options.since);
  addDate(words, "until", options.until);
  addOption(words, "MAXBODY", options.maxBody);
  return words;
}

/** Returns the newest event that matches, by default without its body. */
export async function newestEvent(
  send: Sender,
  topic: string,
  options: HistoryOptions,
): Promise<JobEvent | undefined> {
  const filter = [...historyFilter({ maxBody: 0, ...options }), "COUNT", "1"];
  for await (const event of itemsOf(send, ["QHISTORY", topic, "CURSOR"], filter)) return jobEvent(event);
  return undefined;
}
