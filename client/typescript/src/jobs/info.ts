// What the cluster knows about a job: the replies to QGET and PEEK.

import { textsOf } from "../messages.js";
import type { JobState } from "../options.js";
import type { RawReply } from "../protocol/frames.js";
import { nameText } from "../text.js";

/** A job, as one consumer group has it. What does not apply is null. */
export interface JobGroupInfo {
  /** The name of the group. */
  group: string;
  /** The present id of the job in this group. */
  id: number;
  /** Its state in this group. */
  state: JobState;
  /** The number of its deliveries. */
  attempt: number | null;
  /** The number of its failures. */
  failures: number | null;
  /** Why it has failed last. The first line is a summary. */
  reason: string | null;
  /** The milliseconds since then. */
  reasonAge: number | null;
  /** The milliseconds until a delayed job is ready. */
  dueIn: number | null;
  /** The milliseconds until its lease ends. */
  ttl: number | null;
  /** The node of the consumer that holds it. */
  node: number | null;
  /** The connection of this consumer. */
  client: number | null;
  /** The topic that holds the dead letter. */
  dlq: string | null;
  /** Why a ready or delayed job does not run, such as `"key"`. */
  waitsFor?: string | null;
  /** The worker that has it, as `host:pid`. It is missing unless one has named itself. */
  worker?: string;
}

/** A job. Its `state` is the first of leased, ready, delayed and dead that a group has. */
export interface JobInfo extends Pick<
  JobGroupInfo,
  "state" | "failures" | "reason" | "reasonAge" | "waitsFor" | "worker"
> {
  /** The present id. It changes when the job dies, and when a dead letter is retried. */
  id: number;
  /** The id that `publish` or `submit` has returned. */
  firstId: number;
  /** The milliseconds since it was published, if that is known. */
  age: number | null;
  /** The option `name` of its message, if it has one. */
  name?: string;
  /** The option `key` of its message. */
  key: string | null;
  /** The option `tenant` of its message, if it has one. */
  tenant?: string;
  /** From 0 to 9. */
  priority: number;
  /** Its headers, decoded as UTF-8. */
  headers: Record<string, string>;
  /** The length of the whole body, in bytes. */
  size: number;
  /** The body, or its first `maxBody` bytes. */
  body: Buffer;
  /** The groups that have not finished it. */
  groups: JobGroupInfo[];
  /** When it was published, if that is known. */
  publishedAt?: Date | null;
  /** True for a child whose parent no longer exists. It is missing otherwise. */
  parentGone?: boolean;
  /** Why a retry of all dead letters leaves this one. It is missing otherwise. */
  noRedrive?: "unread" | "caught" | "cancelled";
  /** The number of unread messages in its inbox, if it has any. */
  unread?: number;
  /** True if a `receive` with `orClose` has closed the inbox. It is missing otherwise. */
  inboxClosed?: boolean;
}

const DATES = new Set(["at", "published_at", "started_at", "ended_at"]);
const FLAGS = new Set(["awaited", "closed", "inbox_closed", "parent_gone", "result_too_large"]);
const BYTES = new Set(["body", "result", "value"]);

function converted(name: string, value: unknown): unknown {
  if (FLAGS.has(name)) return Boolean(value);
  if (DATES.has(name) && value !== null) return new Date(value as number);
  if (!Buffer.isBuffer(value) || BYTES.has(name)) return value;
  // The cluster may have cut a reason within a character.
  return name === "reason" ? value.toString() : nameText(value);
}

/** Returns the fields of a reply with the names and types that callers get. */
export function camelCased(map: object): object {
  return Object.fromEntries(
    Object.entries(map).map(([name, value]) => [
      name.replace(/_(.)/g, (_, letter: string) => letter.toUpperCase()),
      converted(name, value),
    ]),
  );
}

export function jobInfo(reply: RawReply): JobInfo {
  const map = reply as { headers: Record<string, Buffer>; groups: object[] };
  return { ...camelCased(map), headers: textsOf(map.headers), groups: map.groups.map(camelCased) } as JobInfo;
}
