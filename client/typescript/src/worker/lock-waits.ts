// Ends a wait in `job.lock` when one holder has kept the lock for the handler's `lockWait`.

import type { Core } from "../core.js";
import { LockTimeoutError } from "../errors.js";
import { now, onAbort, TimerAlarm } from "../io/time.js";
import type { Claim, LockLease } from "../lock-table.js";
import { Request } from "../protocol/request.js";
import { outcomeFor, Suspended } from "./errors.js";
import type { JobLease } from "./lease.js";
import { type Outcome, withJitter } from "./rules/outcome.js";

const LOOK_PAUSE_MIN_MS = 50;
const DELAY_MIN_MS = 1000;
const DELAY_MAX_MS = 60_000;

/** Each of these ends the delivery, and returns the error to throw. */
export interface Endings {
  onBusy(heldMs: number): unknown;
  onStop(): unknown;
}

export function lockIsBusy(lease: JobLease, name: string, heldMs: number): Outcome {
  const reason = `the lock ${JSON.stringify(name)} is busy`;
  const delay = Math.ceil(withJitter(Math.min(Math.max(heldMs, DELAY_MIN_MS), DELAY_MAX_MS), Math.random()));
  const outcome = outcomeFor("lock_busy", lease, new Suspended(reason), { reason, delay });
  return { ...outcome, warning: [`${lease.label} will run again: ${reason}`] };
}

/** One request waits all the time, so the job keeps its place in the line. No wait uses up the grace. */
export async function takeUnlessBusy(
  worker: Core & { readonly lockWait: number; readonly stopSignal: AbortSignal },
  claim: Claim,
  endings: Endings,
): Promise<LockLease> {
  const { locks, lockWait, stopSignal } = worker;
  const { signal } = claim;
  const ended = new AbortController();
  const look = async (): Promise<void> => {
    const held = await heldSinceLastGrant(worker, claim, ended.signal);
    if (ended.signal.aborted) return;
    if (held === undefined || held >= lockWait) ended.abort(endings.onBusy(held ?? 0));
    else alarm.set(now() + Math.max(lockWait - held, LOOK_PAUSE_MIN_MS));
  };
  const alarm = new TimerAlarm(() => void look());
  alarm.set(now() + lockWait);
  const unlistenStop = onAbort(stopSignal, () => ended.abort(endings.onStop()));
  const unlistenJob = signal && onAbort(signal, () => ended.abort(signal.reason));
  try {
    const wait = stopSignal.aborted ? 0 : Infinity;
    return await locks.acquireOrThrow({ ...claim, wait, signal: ended.signal });
  } catch (error) {
    throw error instanceof LockTimeoutError ? endings.onStop() : error;
  } finally {
    alarm.clear();
    unlistenStop();
    unlistenJob?.();
    ended.abort(null);
  }
}

/** Returns 0 if the lock is free or granted to this claim, and undefined if it cannot be read. */
async function heldSinceLastGrant(
  { transport }: Core,
  { name, owner }: Claim,
  signal: AbortSignal,
): Promise<number | undefined> {
  try {
    const info = await transport.send(new Request(["LOCKINFO", name], "read"), undefined, signal);
    const { holders } = info as unknown as { holders: { owner: Buffer; held: number }[] };
    const times = holders.map((holder) => (String(holder.owner) === owner ? 0 : holder.held));
    return times.length === 0 ? 0 : Math.min(...times);
  } catch {
    return undefined;
  }
}
