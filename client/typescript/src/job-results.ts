// How a worker stores the result and the progress of a job.

import { lacksRoom, messageOf, RefusedError, UnavailableError } from "./errors.js";
import { now } from "./io/time.js";
import { encodeValue, keyOf, lifetimeOf, RESULT_HEADER } from "./job-format.js";
import type { JobLease } from "./job.js";
import type { Word } from "./protocol/frames.js";
import { Transaction } from "./transaction.js";

// Progress is not worth that a handler stands still during an outage.
const PROGRESS_WITHIN_MS = 3000;

export const NO_LONGER_LEASED = "it was removed, or its lease or connection has ended";

/** A dead letter keeps the header, but what its handler returns is not the result of the job. */
export function isSubmitted({ row }: JobLease): boolean {
  return row.headers?.[RESULT_HEADER] !== undefined && row.topic === undefined;
}

function setWords({ job, row }: JobLease, kind: "result" | "progress", value: unknown): Word[] {
  const key = keyOf(job.topic, kind, job.assumedFirstId);
  return ["SET", key, encodeValue(value), "PX", lifetimeOf(row.headers?.[RESULT_HEADER])];
}

/** With several groups, the first result stays. */
export function resultWords(lease: JobLease, value: unknown): Word[] {
  return [...setWords(lease, "result", value), "NX"];
}

export async function writeProgress(lease: JobLease, value: unknown): Promise<void> {
  const { transport, keeper } = lease.crew;
  if (lease.loss !== undefined) throw lease.error(lease.loss);
  const request = new Transaction().request("read", [lease.renewal(), setWords(lease, "progress", value)]);
  request.reportsFullDisk = true;
  // A late job may still commit. Its renewal decides whether it is lost.
  const wasLate = lease.isLate(now());
  try {
    await transport.send(request.inDatabase0(), Math.min(PROGRESS_WITHIN_MS, transport.timeout));
  } catch (error) {
    if (error instanceof UnavailableError || lacksRoom(error)) {
      const { id, topic } = lease.job;
      return transport.warn(
        `the progress of job ${id} of ${JSON.stringify(topic)} is not stored: ${messageOf(error)}`,
      );
    }
    if (!(error instanceof RefusedError && messageOf(error).includes("(EXTEND)"))) throw error;
    if (wasLate || lease.isLate(now()) || lease.job.isSealed) return;
    keeper.end(lease, NO_LONGER_LEASED);
    throw lease.error(NO_LONGER_LEASED);
  }
}
