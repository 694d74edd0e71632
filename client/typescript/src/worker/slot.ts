// The slot of one job: a job that waits long lends it, and a suspect keeps all others empty.
//
// A crash ends the whole process, so a suspect holds up all apps and workers in it.
//
// Invariant: while the cluster knows a job as ALONE, no other handler starts or takes its slot back.

import type { Core } from "../core.js";
import { isTransient } from "../errors.js";
import { after, Bell, now, pause, TimerAlarm } from "../io/time.js";
import { ENDED } from "../leases.js";
import { Request } from "../protocol/request.js";
import type { JobLease } from "./lease.js";

const LEND_AFTER_MS = 10_000;
// A job with two crashes may well be healthy, so it holds the others up only briefly.
const HOLD_MAX_MS = 10_000;
const RETRY_PAUSE_MS = 200;

/** The slots of one app. */
export interface Slots {
  /** The number of jobs that have a slot. */
  readonly busy: number;
  readonly concurrency: number;
  /** Each function lends the slot of a job that waits for a lock or a result. */
  readonly waiters: Set<() => void>;
  /** The jobs that have lent their slots. */
  readonly lenders: Set<JobSlot>;
  /** The lenders whose waits have ended. */
  readonly claimants: Set<JobSlot>;
  /** Applies a change of the lenders, of the claimants, or of `isHeld`. */
  update(): void;
}

export const slotsOfProcess = new Set<Slots>();
/** Rings when a job that waits for a slot, or an app that stops, may be able to go on. */
export const slotChanges = new Bell();
let holder: JobSlot | undefined;

/** Returns whether a suspect holds all other jobs up. */
export function isHeld(): boolean {
  return holder !== undefined;
}

function setHolder(slot: JobSlot | undefined): void {
  holder = slot;
  for (const slots of slotsOfProcess) slots.update();
}

function busySlots(): number {
  return [...slotsOfProcess].reduce((sum, slots) => sum + slots.busy, 0);
}

type SlotWorker = Core & { readonly slots: Slots; readonly stopSignal: AbortSignal };

export class JobSlot {
  readonly #lease: JobLease;
  readonly #worker: SlotWorker;
  readonly #delivery: { readonly isOver: boolean };
  readonly #holdAlarm = new TimerAlarm(() => void this.share());
  #isDeclared = false;
  #hasLeft = false;
  /** The last request with ALONE or SHARED. The next one must not overtake it. */
  #declaring: Promise<void> = Promise.resolve();
  /** The waits that have lent the slot. The last one takes it back. */
  readonly #loans = new Set<() => void>();
  #lending: Promise<void> | undefined;
  #returning: Promise<void> | undefined;

  constructor(lease: JobLease, worker: SlotWorker, delivery: { readonly isOver: boolean }) {
    this.#lease = lease;
    this.#worker = worker;
    this.#delivery = delivery;
  }

  /** Resolves when a suspect may go on. The job must have got its slot in this very turn. */
  async beAlone(): Promise<void> {
    const limit = this.#lease.row.suspect === 1 ? HOLD_MAX_MS : Infinity;
    const isOver = (): boolean => this.#delivery.isOver || this.#worker.stopSignal.aborted;
    setHolder(this);
    const isAlone = await slotChanges.until(() => isOver() || busySlots() === 1, after(limit));
    if (!isAlone || isOver()) return this.admitOthers();
    this.#isDeclared = true;
    await this.#declare("ALONE");
    if (!this.#hasLeft) this.#holdAlarm.set(now() + limit);
  }

  /** Takes back that the job runs alone. */
  async share(): Promise<void> {
    this.#holdAlarm.clear();
    if (this.#isDeclared) void this.#declare("SHARED");
    this.#isDeclared = false;
    await this.#declaring;
    this.admitOthers();
  }

  admitOthers(): void {
    if (holder === this) setHolder(undefined);
  }

  /** Awaits a lock or a result, and lends the slot if that takes long. */
  async lendDuring<T>(waiting: Promise<T>): Promise<T> {
    const { waiters, claimants } = this.#worker.slots;
    const lend = (): void => {
      this.#loans.add(lend);
      this.#lending ??= this.#lend();
      // An earlier wait of this job may be taking the slot back just now.
      alarm.set(now() + LEND_AFTER_MS);
    };
    const alarm = new TimerAlarm(lend);
    alarm.set(now() + LEND_AFTER_MS);
    waiters.add(lend);
    if (claimants.size > 0) lend();
    try {
      return await waiting;
    } finally {
      alarm.clear();
      waiters.delete(lend);
      this.#loans.delete(lend);
      if (this.#lending && this.#loans.size === 0) this.#returning ??= this.#takeBack();
      if (this.#returning) await this.#returning;
    }
  }

  /** The delivery has ended. */
  leave(): void {
    const { slots } = this.#worker;
    this.#hasLeft = true;
    this.#holdAlarm.clear();
    slots.claimants.delete(this);
    if (slots.lenders.delete(this)) slots.update();
  }

  async #lend(): Promise<void> {
    const { slots } = this.#worker;
    await this.share();
    if (this.#hasLeft) return;
    slots.lenders.add(this);
    slots.update();
  }

  async #takeBack(): Promise<void> {
    const { slots } = this.#worker;
    await this.#lending;
    let alone: Promise<void> | undefined;
    // The condition itself takes the slot, or two jobs could find the same one free.
    const tryTake = (): boolean => {
      if (isHeld() || slots.busy >= slots.concurrency) return false;
      slots.lenders.delete(this);
      slots.claimants.delete(this);
      if (this.#lease.row.suspect) alone = this.beAlone();
      return true;
    };
    if (!this.#delivery.isOver && !tryTake()) {
      slots.claimants.add(this);
      // The jobs in the slots may wait for the very lock that this one has got.
      for (const lend of slots.waiters) lend();
      slots.update();
      await slotChanges.until(() => this.#delivery.isOver || tryTake(), after(Infinity));
    }
    slots.update();
    await alone;
    this.#lending = this.#returning = undefined;
  }

  #declare(state: "ALONE" | "SHARED"): Promise<void> {
    return (this.#declaring = this.#declaring.then(() => this.#send(state)));
  }

  async #send(state: string): Promise<void> {
    const { transport, keeper, stopSignal } = this.#worker;
    const lease = this.#lease;
    for (; ; await pause(RETRY_PAUSE_MS, stopSignal)) {
      try {
        const isLeased = await transport.cleanUp(new Request([...lease.renewal(), state], "read"));
        // A job that has blocked the event loop may still commit.
        if (!isLeased && state === "ALONE") keeper.end(lease, ENDED);
        return;
      } catch (error) {
        if (!isTransient(error) || lease.loss !== undefined || this.#hasLeft || stopSignal.aborted) return;
      }
    }
  }
}
