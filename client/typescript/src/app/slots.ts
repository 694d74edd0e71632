// Feeds the slots of an app from the supplies of its tasks, as `Turns` decides.

import type { Core } from "../core.js";
import { now, TimerAlarm } from "../io/time.js";
import { Turns } from "../worker/rules/turns.js";
import { type Consumer, TURN_MS } from "../worker/supply.js";
import { TaskSupply } from "./supply.js";

export class SharedSlots {
  readonly turns: Turns;
  readonly supplies: readonly TaskSupply[];
  readonly #alarm = new TimerAlarm(() => this.#withdraw());
  #isStopping = false;
  #isStarting = false;
  /** From this time on, no job starts until the event loop has had a turn. */
  #yieldAt: number | undefined;

  constructor(core: Core, consumers: readonly Consumer[], concurrency: number) {
    const limits = consumers.map((it) => it.concurrency);
    this.turns = new Turns(concurrency, limits);
    this.supplies = consumers.map((it, number) => new TaskSupply(core, it, number, this));
  }

  get isDrained(): boolean {
    return this.supplies.every((supply) => supply.isDrained);
  }

  get isIdle(): boolean {
    return this.supplies.every((supply) => supply.isIdle);
  }

  resize(concurrency: number): void {
    if (this.#isStopping || concurrency === this.turns.concurrency) return;
    this.turns.concurrency = concurrency;
    this.#alarm.set(now());
  }

  stop(): void {
    this.#isStopping = true;
    this.#alarm.clear();
    for (const supply of this.supplies) supply.stop();
  }

  advance(time: number): void {
    this.#fetch(time);
    // A handler that throws at once comes back here. With many such jobs, the stack would overflow.
    if (this.#isStarting) return;
    this.#isStarting = true;
    let hasStarted = false;
    while (!this.#isStopping) {
      const task = this.turns.nextTask();
      if (task === undefined || time > (this.#yieldAt ??= this.#planYield(time))) break;
      this.supplies[task]!.startInTurn(time);
      hasStarted = true;
      time = now();
    }
    this.#isStarting = false;
    if (hasStarted) this.#fetch(time);
  }

  #planYield(time: number): number {
    setImmediate(() => {
      this.#yieldAt = undefined;
      this.advance(now());
    });
    return time + TURN_MS;
  }

  #fetch(time: number): void {
    if (this.#isStopping) return;
    for (const fetch of this.turns.fetches(time)) this.supplies[fetch.task]!.send(fetch, time);
    this.#alarm.set(this.turns.checkAt);
  }

  #withdraw(): void {
    for (const task of this.turns.withdrawals(now())) void this.supplies[task]!.endFetch();
    this.advance(now());
  }
}
