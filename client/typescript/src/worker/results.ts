// Decides where the result of a job goes: into its key, to its parent, and into its event.

import { EVENT_RESULT_BYTES_MAX } from "../jobs/format.js";
import type { Word } from "../protocol/frames.js";
import { libraryReject } from "./errors.js";
import type { JobLease } from "./lease.js";

// The key for a longer result of a child is only a copy, which a full node drops. As ordinary keys,
// those of a backlog would fill the node.
const CHILD_KEY_BYTES_MAX = 1 << 10;
const CHILD_RESULT_BYTES_MAX = 1 << 20;

/** The parts of a commit that store a result. */
export interface StoredResult {
  readonly ackOptions: Word[];
  /** The SET of its key. With `isCopy`, the job may commit without it. */
  readonly set: Word[] | undefined;
  /** The options of ACK that replace `set`, if the delivery shows that the event can do so. */
  readonly insteadOfSet: Word[] | undefined;
  readonly bytes: number;
  readonly isCopy: boolean;
  readonly isTooLargeForEvent: boolean;
}

/** Throws `Reject` if the value cannot be stored. */
export function storedResult(lease: JobLease, value: Word, isForEvent: boolean): StoredResult {
  const bytes = Buffer.byteLength(value);
  const isChild = Boolean(lease.row.parent);
  // A larger result would commit the child, and still count as failed for its parent.
  if (isChild && bytes > CHILD_RESULT_BYTES_MAX)
    throw libraryReject(`the result has ${bytes} bytes, but that of a child may have only 1 MiB`);
  const isTooLargeForEvent = isForEvent && bytes > EVENT_RESULT_BYTES_MAX;
  // One byte above the limit is enough for the event to say that the result was too large.
  const sent =
    isTooLargeForEvent && !isChild ? Buffer.from(value).subarray(0, EVENT_RESULT_BYTES_MAX + 1) : value;
  const ackOptions = isChild || isForEvent ? ["RESULT", sent] : [];
  if (isForEvent) ackOptions.push("HISTORY");
  // The result of a task must last for `keep`, in its event or else in its key.
  const eventLifetime = isForEvent && !isTooLargeForEvent ? (lease.row.retention?.[1] ?? 0) : 0;
  const fitsEvent = lease.keep !== undefined && eventLifetime >= lease.keep;
  const ttl = lease.keep !== undefined && !fitsEvent ? lease.keep : lease.resultTtl;
  // With several groups, NX lets the first result stay.
  const set = lease.hasResult ? ["SET", lease.key("result"), value, "PX", String(ttl), "NX"] : undefined;
  const insteadOfSet = set && fitsEvent ? ["ATLEAST", String(ttl)] : undefined;
  const isCopy = isChild && bytes > CHILD_KEY_BYTES_MAX;
  return { ackOptions, set, insteadOfSet, bytes, isCopy, isTooLargeForEvent };
}
