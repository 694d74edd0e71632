// Warns if a job that a worker returns to its topic will be dropped because of its TTL.

import { now } from "./io/time.js";
import { type JobLease, labelOf } from "./job.js";
import type { NackOptions } from "./options.js";

/** How a worker returns a job. */
export interface Nack extends NackOptions {
  /** The milliseconds by which the topic delays the job if there is no `delay`. */
  backoff?: number | undefined;
}

export function warnOfDrop({ job, row, receivedAt, crew }: JobLease, nack: Nack): void {
  if (row.expires_in === undefined || String(row.on_expiry) !== "drop") return;
  if (nack.dead || (!nack.keep && job.isLastAttempt)) return;
  if (now() - receivedAt + (nack.delay ?? nack.backoff ?? 0) < row.expires_in) return;
  crew.transport.warn(
    `${labelOf(job)} will be dropped, because its ttl is over before it can run again; ` +
      'configureTopic with { onExpiry: "dead" } keeps such jobs as dead letters',
  );
}
