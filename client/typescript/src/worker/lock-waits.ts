// Applies the rule `LockWaits` to the calls of `job.lock` in an app that have no wait of their own.

import type { Core } from "../core.js";
import { LockTimeoutError } from "../errors.js";
import { now, onAbort, TimerAlarm } from "../io/time.js";
import type { Claim, LockLease } from "../lock-table.js";
import { Request } from "../protocol/request.js";
import { outcomeFor, Suspended } from "./errors.js";
import type { JobLease } from "./lease.js";
import { LockWaits, LONG_WAIT_MS } from "./rules/lock-waits.js";
import type { Outcome } from "./rules/outcome.js";
import type { Turns } from "./rules/turns.js";

/** The job must run again after `delay`. */
export interface BusyLock {
  readonly reason: string;
  readonly delay: number;
  readonly hasWaited: boolean;
}

/** Only a job that has waited is logged, because thousands may follow it. */
export function lockIsBusy(lease: JobLease, { reason, delay, hasWaited }: BusyLock): Outcome {
  const outcome = outcomeFor("lock_busy", lease, new Suspended(reason), { reason, delay: Math.ceil(delay) });
  return hasWaited ? { ...outcome, warning: [`${lease.label} will run again: ${reason}`] } : outcome;
}

/** Each of these ends the delivery, and returns the error to throw. */
export interface Endings {
  onBusy(busy: BusyLock): unknown;
  onStop(): unknown;
}

/** The tasks of an app share it. */
export class AppLocks {
  readonly #core: Core;
  readonly #turns: Turns;
  readonly #stopSignal: AbortSignal;
  readonly #rule = new LockWaits();

  constructor(core: Core, turns: Turns, stopSignal: AbortSignal) {
    this.#stopSignal = stopSignal;
    this.#core = core;
    this.#turns = turns;
  }

  async take(claim: Claim, lockWait: number, endings: Endings): Promise<LockLease> {
    if (lockWait === Infinity) return this.#takeOrWarn(claim);
    // The grant of a shared lock says nothing about the wait for an exclusive one.
    const key = `${claim.mode.includes("SHARED")} ${claim.name}`;
    const wait = this.#stopSignal.aborted ? 0 : this.#rule.beginWait(key, lockWait, now());
    try {
      const lease = await this.#takeUntilStop({ ...claim, wait }, endings);
      this.#rule.noteGrant(key);
      return lease;
    } catch (error) {
      if (!(error instanceof LockTimeoutError)) throw error;
    }
    const token = wait > 0 ? await this.#oldestToken(claim.name) : 0;
    const delay = this.#rule.noteRefusal(key, wait, token, now(), Math.random());
    // The step that has asked may have ended meanwhile.
    claim.signal?.throwIfAborted();
    throw endings.onBusy({
      reason: `the lock ${JSON.stringify(claim.name)} is busy`,
      delay,
      hasWaited: wait > 0,
    });
  }

  /** A wait must not use up the grace. */
  async #takeUntilStop(claim: Claim, endings: Endings): Promise<LockLease> {
    if (claim.wait === 0) return this.#core.locks.acquireOrThrow(claim);
    const { signal } = claim;
    const ended = new AbortController();
    const unlistenStop = onAbort(this.#stopSignal, () => ended.abort(endings.onStop()));
    const unlistenJob = signal && onAbort(signal, () => ended.abort(signal.reason));
    try {
      return await this.#core.locks.acquireOrThrow({ ...claim, signal: ended.signal });
    } finally {
      unlistenStop();
      unlistenJob?.();
    }
  }

  async #oldestToken(name: string): Promise<number> {
    try {
      const info = await this.#core.transport.send(new Request(["LOCKINFO", name], "read"));
      const { holders } = info as unknown as { holders: { token: number | bigint }[] };
      return holders.length === 0 ? 0 : Math.min(...holders.map(({ token }) => Number(token)));
    } catch {
      return 0;
    }
  }

  async #takeOrWarn(claim: Claim): Promise<LockLease> {
    let isLong = false;
    const alarm = new TimerAlarm(() => {
      isLong = true;
      if (!this.#rule.beginLongWait(this.#turns.concurrency, this.#turns.isFull, now())) return;
      this.#core.transport.warn(
        `the app has no free slot, and its jobs have waited for 10 s for the lock ${JSON.stringify(claim.name)}; ` +
          "set lockWait, so that such jobs give their slots to others",
      );
    });
    alarm.set(now() + LONG_WAIT_MS);
    try {
      return await this.#core.locks.acquireOrThrow(claim);
    } finally {
      alarm.clear();
      if (isLong) this.#rule.endLongWait();
    }
  }
}
