// The wait of a worker or an app for its stop, and then for its running jobs.

import { type Bell, now } from "../io/time.js";
import type { Supply } from "./supply.js";

const STALL_CHECK_MS = 1000;

/**
 * Resolves after the stop, when all jobs have ended or the grace is over. The grace ends early if all
 * remaining jobs only wait for locks. That needs two checks in a row, because the lock of a job that has
 * just ended may be on its way to the next.
 */
export async function untilGraceEnds(
  bell: Bell,
  stopSignal: AbortSignal,
  supplies: readonly Supply[],
  graceEndsAt: () => number,
): Promise<void> {
  const isDrained = (): boolean => supplies.every((supply) => supply.isDrained);
  await bell.until(() => stopSignal.aborted, graceEndsAt);
  let earlier = 0;
  while (!isDrained() && now() < graceEndsAt()) {
    const jobs = supplies.flatMap((supply) => supply.startedJobs());
    const waiters = jobs.every((lease) => lease.holder?.waitsForLockUntil(graceEndsAt())) ? jobs.length : 0;
    if (waiters > 0 && waiters === earlier) return;
    earlier = waiters;
    const checkAt = now() + STALL_CHECK_MS;
    await bell.until(isDrained, () => Math.min(checkAt, graceEndsAt()));
  }
}
