// Feeds the slots of an app from the supplies of its handlers, as `Turns` decides.
//
// A single handler needs no turns. It keeps one long FETCH for all its free slots.

import type { Core } from "../core.js";
import { now, TimerAlarm } from "../io/time.js";
import { Turns } from "../worker/rules/turns.js";
import { isHeld, type JobSlot, slotChanges, type Slots } from "../worker/slot.js";
import { type Consumer, Supply, type SupplyHost, type SupplySettings } from "../worker/supply.js";

// Jobs begin for this long without a pause. Handlers that never wait must not delay answers and renewals.
const TURN_MS = 10;

export class SharedSlots implements Slots, SupplyHost {
  readonly consumer: Consumer;
  readonly turns: Turns | undefined;
  readonly supplies: readonly Supply[];
  readonly waiters = new Set<() => void>();
  readonly lenders = new Set<JobSlot>();
  readonly claimants = new Set<JobSlot>();
  concurrency: number;
  /** The jobs that have started and not ended, also the lenders. */
  running = 0;
  readonly #limits: number[];
  readonly #alarm = new TimerAlarm(() => this.#withdraw());
  /** No job starts while so many are running. */
  #capacity: number;
  #isStopping = false;
  #isStarting = false;
  /** From this time on, no job starts until the event loop has had a turn. */
  #yieldAt: number | undefined;

  constructor(core: Core, consumer: Consumer, handlers: readonly SupplySettings[], concurrency: number) {
    this.consumer = consumer;
    this.concurrency = this.#capacity = concurrency;
    // A lender counts toward the limit of its handler, or waiters could fill the memory.
    this.#limits = handlers.map((it) => Math.min(it.concurrency, concurrency));
    this.turns = handlers.length > 1 ? new Turns(concurrency, this.#limits) : undefined;
    this.supplies = handlers.map((it, number) => new Supply(core, it, number, this));
  }

  get isDrained(): boolean {
    return this.supplies.every((supply) => supply.isDrained);
  }

  get isIdle(): boolean {
    return this.supplies.every((supply) => supply.isIdle);
  }

  get busy(): number {
    return this.running - this.lenders.size;
  }

  update(): void {
    const earlier = this.#capacity;
    this.#capacity = isHeld() ? 0 : this.concurrency + this.lenders.size - this.claimants.size;
    if (this.turns) this.turns.concurrency = this.#capacity;
    slotChanges.ring();
    if (this.#isStopping || this.#capacity === earlier) return;
    if (isHeld()) for (const supply of this.supplies) supply.withdraw();
    else this.#alarm.set(now());
  }

  stop(): void {
    this.#isStopping = true;
    this.#alarm.clear();
    for (const supply of this.supplies) supply.stop();
  }

  advance(time: number): void {
    if (this.turns) this.#fetch(time);
    // A handler that throws at once comes back here. With many such jobs, the stack would overflow.
    if (this.#isStarting) return;
    this.#isStarting = true;
    let hasStarted = false;
    for (let next = this.#next(time); next; next = this.#next(time)) {
      if (time > (this.#yieldAt ??= this.#planYield(time))) break;
      next.startNext(time);
      hasStarted = true;
      if (this.running < this.#capacity || this.turns) time = now();
    }
    this.#isStarting = false;
    if (hasStarted || !this.turns) this.#fetch(time);
  }

  #next(time: number): Supply | undefined {
    if (this.#isStopping) return undefined;
    if (!this.turns)
      return this.#freeForOne() > 0 && this.supplies[0]!.findNext(time) ? this.supplies[0] : undefined;
    const task = this.turns.nextTask();
    return task === undefined ? undefined : this.supplies[task];
  }

  #freeForOne(): number {
    return Math.max(Math.min(this.#limits[0]!, this.#capacity) - this.running, 0);
  }

  #planYield(time: number): number {
    setImmediate(() => {
      this.#yieldAt = undefined;
      this.advance(now());
    });
    return time + TURN_MS;
  }

  #fetch(time: number): void {
    if (this.#isStopping || this.#capacity === 0) return;
    if (!this.turns) return this.supplies[0]!.fill(time, this.#freeForOne(), true, true);
    for (const { task, slots, listens, mayPrefetch } of this.turns.fetches(time))
      this.supplies[task]!.fill(time, slots, listens, mayPrefetch);
    this.#alarm.set(this.turns.checkAt);
  }

  #withdraw(): void {
    for (const task of this.turns?.withdrawals(now()) ?? []) void this.supplies[task]!.endFetch();
    this.advance(now());
  }
}
