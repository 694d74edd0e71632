// How long the jobs of an app wait for a lock, and when they return.
//
// A lock is *busy* from a time-out until a job of the app gets it. Jobs try a busy lock without
// waiting, or each would hold a slot for its whole `lockWait`. They would never get a lock that
// always has a line, so now and then one job waits, for as long as others have kept getting the lock.

/** Without `lockWait`, a wait of this length counts toward a warning. */
export const LONG_WAIT_MS = 10_000;
const WARNING_INTERVAL_MS = 60_000;
const DELAY_MIN_MS = 1000;
const DELAY_MAX_MS = 60_000;
// Each job that was returned has come back by then.
const FORGET_AFTER_MS = 120_000;
const BUSY_LOCKS_MAX = 4096;

interface BusyLock {
  readonly since: number;
  nextWaitAt: number;
  /** Of the oldest holder, or 0 if none is known. */
  token: number;
  /** From `since` to the last time at which the lock had a new holder. */
  passedOnFor: number;
}

function delayOf(busy: BusyLock, now: number): number {
  return Math.min(Math.max(now - busy.since, DELAY_MIN_MS), DELAY_MAX_MS);
}

export class LockWaits {
  readonly #busy = new Map<string, BusyLock>();
  #longWaits = 0;
  #warnedAt = -Infinity;

  /** Returns how long a job may wait now. */
  beginWait(lock: string, lockWait: number, now: number): number {
    const busy = this.#busy.get(lock);
    if (!busy) return lockWait;
    if (now < busy.nextWaitAt) return 0;
    if (now - busy.nextWaitAt > FORGET_AFTER_MS) {
      this.#busy.delete(lock);
      return lockWait;
    }
    const wait = Math.max(lockWait, busy.passedOnFor);
    busy.nextWaitAt = now + wait + Math.max(wait, delayOf(busy, now));
    return wait;
  }

  noteGrant(lock: string): void {
    this.#busy.delete(lock);
  }

  /** Returns the delay of the job. `token` is that of the oldest holder, or 0. `random` is from 0 to 1. */
  noteRefusal(lock: string, waited: number, token: number, now: number, random: number): number {
    let busy = this.#busy.get(lock);
    if (!busy) {
      if (this.#busy.size >= BUSY_LOCKS_MAX) this.#busy.clear();
      busy = { since: now, nextWaitAt: now + Math.max(waited, DELAY_MIN_MS), token, passedOnFor: 0 };
      this.#busy.set(lock, busy);
    }
    if (token > busy.token) {
      if (busy.token !== 0) busy.passedOnFor = now - busy.since;
      busy.token = token;
    }
    return delayOf(busy, now) * (1 + random / 4);
  }

  /**
   * Counts a job without `lockWait` that has waited for `LONG_WAIT_MS`. Returns whether to warn. Half of
   * the slots suffice, because the holders may have the others.
   */
  beginLongWait(slots: number, isFull: boolean, now: number): boolean {
    this.#longWaits++;
    if (!isFull || this.#longWaits * 2 < slots || now - this.#warnedAt < WARNING_INTERVAL_MS) return false;
    this.#warnedAt = now;
    return true;
  }

  endLongWait(): void {
    this.#longWaits--;
  }
}
