// Returns a job to its topic, in the form that the cluster knows.

import { type JobLease, labelOf } from "./job.js";
import { nackWords } from "./messages.js";
import type { NackOptions } from "./options.js";
import type { Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";

const BACKOFF_MAX_MS = 300_000;
const LEVEL_3_DELAY_MS_MAX = 30 * 86_400_000;

/** How a worker returns a job. */
export interface Nack extends NackOptions {
  /** The cluster chooses the delay. */
  backoff?: boolean;
}

/** Adds up to a quarter, so that jobs that end together do not return together. */
export function withJitter(delay: number): number {
  return delay * (1 + Math.random() / 4);
}

export function doubledDelay(times: number): number {
  return Math.min(withJitter(1000 * 2 ** times), BACKOFF_MAX_MS);
}

/** Returns true if the delivery had ended before, so that the NACK has changed nothing. */
export async function sendNack(lease: JobLease, nack: Nack): Promise<boolean> {
  const { row, crew } = lease;
  if (lease.progress) await lease.progress.keep();
  // Below feature level 3, a job has no first id, and NACK no reason.
  if (row.first_id === undefined) nack = { ...nack, reason: undefined };
  const needsLevel4 = nack.backoff || hasLongDelay(nack) || row.expires_in !== undefined;
  const older = (): Promise<boolean> => atLevel3(lease, nack);
  return await (needsLevel4 ? crew.transport.level.choose(4, () => atLevel4(lease, nack), older) : older());
}

function hasLongDelay({ delay = 0 }: Nack): boolean {
  return delay > LEVEL_3_DELAY_MS_MAX;
}

async function atLevel4(lease: JobLease, nack: Nack): Promise<boolean> {
  const request = await send(lease, [
    ...nackWords(lease.job, nack),
    ...(nack.backoff ? ["BACKOFF"] : []),
    "FULL",
  ]);
  if (!(request.reply as { dropped: number } | null)?.dropped) return wasStale(request);
  lease.crew.transport.warn(
    `${labelOf(lease.job)} will be dropped, because its ttl is over before it can run again; ` +
      'configureTopic with { onExpiry: "dead" } keeps such jobs as dead letters',
  );
  return false;
}

/** Level 3 has no BACKOFF, and shorter delays. */
async function atLevel3(lease: JobLease, nack: Nack): Promise<boolean> {
  const { job, crew } = lease;
  let { delay } = nack;
  if (nack.backoff) {
    const info = (await send(lease, ["QINFO", job.topic]).catch(() => null))?.reply as {
      backoff?: number[];
    } | null;
    if (!info?.backoff?.length) delay = doubledDelay(job.assumedFailures);
  } else if (hasLongDelay(nack)) {
    crew.transport.warn(`${labelOf(job)} is delayed by only 30 days; a longer delay needs feature level 4`);
    delay = LEVEL_3_DELAY_MS_MAX;
  }
  return wasStale(await send(lease, nackWords(job, { ...nack, delay })));
}

/** A repetition does not find the delivery that an earlier attempt has ended. */
function wasStale({ reply, maybeApplied }: Request): boolean {
  return !reply && !maybeApplied;
}

/** An answer names its delivery, so a repetition changes nothing and needs no session. */
async function send({ crew }: JobLease, words: Word[]): Promise<Request> {
  const request = new Request(words, "repeat");
  await crew.transport.cleanUp(request);
  return request;
}
