// The commands that store the result and the progress of a job.

import { messageOf } from "./errors.js";
import { keyOf, lifetimeOf, RESULT_HEADER } from "./job-format.js";
import type { Row } from "./messages.js";
import type { Word } from "./protocol/frames.js";
import { InexactError, type Values } from "./values.js";

/**
 * The key for a longer result of a child is only a copy, which a full node drops. As ordinary keys,
 * those of a backlog would fill the node.
 */
const CHILD_KEY_BYTES_MAX = 1 << 10;

export function isOnlyCopied({ row }: Delivered, [, , value]: Word[]): boolean {
  if (!row.parent) return false;
  return Buffer.byteLength(value instanceof Uint8Array ? value : String(value)) > CHILD_KEY_BYTES_MAX;
}

/** Returns a SET that also binds its key to the job. It needs feature level 6. */
export function boundToJob({ job, row }: Delivered, set: Word[]): Word[] {
  return [...set, "JOB", job.topic, String(row.id)];
}

export interface Delivered {
  readonly job: { readonly topic: string; readonly assumedFirstId: number };
  readonly row: Row;
  readonly crew: { readonly values: Values };
}

/** A dead letter keeps the header, but what its handler returns is not the result of the job. */
export function isSubmitted({ row }: Delivered): boolean {
  return (row.headers?.[RESULT_HEADER] ?? row.parent) !== undefined && row.topic === undefined;
}

function setWords({ job, row, crew }: Delivered, kind: "result" | "progress", value: unknown): Word[] {
  const key = keyOf(job.topic, kind, job.assumedFirstId);
  const stored = crew.values.encode(kind, value);
  return ["SET", key, stored, "PX", lifetimeOf(row.headers?.[RESULT_HEADER])];
}

/** It also warns of a value that it refuses, because often nothing awaits `Job.setProgress`. */
export function progressWords(lease: Delivered, value: unknown): Word[] {
  try {
    return setWords(lease, "progress", value);
  } catch (error) {
    lease.crew.values.warnOnce(
      "refused progress",
      `the progress of a job is not stored: ${messageOf(error)}`,
    );
    throw error;
  }
}

/** Returns the command that stores a result. Throws a `TypeError` that says why it cannot be stored. */
export function resultWords(lease: Delivered, value: unknown): Word[] {
  let words: Word[];
  try {
    words = setWords(lease, "result", value);
  } catch (error) {
    if (error instanceof InexactError) throw error;
    throw new TypeError(`the result is neither JSON nor bytes: ${messageOf(error)}`);
  }
  // A larger one would commit the child, and still count as failed for its parent.
  const bytes = lease.row.parent ? Buffer.byteLength(words[2]!) : 0;
  if (bytes > 1 << 20)
    throw new TypeError(`the result has ${bytes} bytes, but that of a child may have only 1 MiB`);
  // With several groups, the first result stays.
  return [...words, "NX"];
}
