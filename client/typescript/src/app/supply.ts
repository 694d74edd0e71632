// The supply of one task in an app. It reports to `Turns`, and fetches only when it is told to.

import type { Core } from "../core.js";
import { now } from "../io/time.js";
import type { LeaseKeeper } from "../leases.js";
import type { Row } from "../messages.js";
import type { JobLease } from "../worker/lease.js";
import { limitsIn, type TopicInfo } from "../worker/rules/prefetch.js";
import { type Fetch, rateIntervalIn, type Turns } from "../worker/rules/turns.js";
import { type Consumer, Supply } from "../worker/supply.js";

// Without BLOCK, a FETCH whose reply is in doubt would count a failure.
const BLOCK_IN_TURN_MS = 1;
const ASK_LIMITS_AFTER_MS = 10_000;

interface SupplyHost {
  readonly turns: Turns;
  advance(time: number): void;
}

export class TaskSupply extends Supply {
  readonly #keeper: LeaseKeeper;
  readonly #consumer: Consumer;
  readonly #number: number;
  readonly #host: SupplyHost;
  #hasStarted = false;
  #rateIntervalMs = 0;
  #fetchedAt = 0;
  #askLimitsAt = 0;

  constructor({ transport, keeper }: Core, consumer: Consumer, number: number, host: SupplyHost) {
    super(transport, keeper, consumer);
    this.#keeper = keeper;
    this.#consumer = consumer;
    this.#number = number;
    this.#host = host;
  }

  override start(): void {
    this.#hasStarted = true;
    void this.askLimits();
    super.start();
  }

  /** Starts the next job, unless that may not begin after all. */
  startInTurn(time: number): void {
    const { first } = this.ready;
    if (first?.loss !== undefined || first?.isOverdue(time)) this.giveBack();
    const lease = this.findNext(time) ? this.takeNext(time) : undefined;
    if (lease) this.#host.turns.noteStart(this.#number, time);
    this.#reportReady(time);
    if (lease) this.#consumer.start(lease);
  }

  send({ slots, listens, mayPrefetch }: Fetch, time: number): void {
    if (!this.#hasStarted) return;
    const isSent = this.fill(time, slots, mayPrefetch, listens ? undefined : BLOCK_IN_TURN_MS);
    if (isSent) this.#host.turns.noteRequest(this.#number, time);
  }

  protected override dispatch(time: number): void {
    this.#reportReady(time);
    this.#host.advance(time);
  }

  protected override onFreeSlot(lease: JobLease, time: number): void {
    super.onFreeSlot(lease, time);
    this.#host.turns.noteEnd(this.#number, lease.begunAt, time);
  }

  protected override onLimits(info: TopicInfo): void {
    this.#rateIntervalMs = rateIntervalIn(info);
    this.#host.turns.noteLimits(this.#number, {
      ...limitsIn(info, "default"),
      hasRate: this.#rateIntervalMs > 0,
    });
  }

  protected override onFetchEnd(first: Row | undefined): void {
    const time = now();
    // Only a job from before an upgrade has no age.
    this.#host.turns.noteReply(this.#number, first && (first.age ?? Infinity), time);
    if (first) this.#fetchedAt = time;
    if (!first || time < this.#askLimitsAt) return;
    this.#askLimitsAt = time + ASK_LIMITS_AFTER_MS;
    void this.askLimits();
  }

  protected override requeue(lease: JobLease): void {
    this.#keeper.drop(lease);
    this.#host.turns.noteRequeue(this.#number);
    super.requeue(lease);
  }

  /** A requeue costs a job one interval of its rate. So the job stays for as long. */
  protected override endWaitForSlot(): void {
    const leases = this.ready.toArray();
    const isLate = now() >= this.#fetchedAt + this.#rateIntervalMs;
    if (isLate || leases.some((it) => it.isAhead || it.loss !== undefined)) return this.giveBack();
    for (const lease of leases) {
      lease.waitingSince = now();
      this.#keeper.keep(lease);
    }
  }

  #reportReady(time: number): void {
    this.#host.turns.noteReady(this.#number, this.findNext(time) ? this.ready.length : 0);
  }
}
