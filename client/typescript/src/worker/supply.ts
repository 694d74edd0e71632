// Fetches the jobs of one handler, keeps those that wait for a free slot, and starts them.
//
// A supply fetches one job for each slot that it is offered, and as many ahead as `Prefetch` allows. A job
// that then finds no slot goes back to the topic, so that it does not wait behind a slow one while other
// workers are idle.

import type { Core } from "../core.js";
import { isTransient, messageOf, RefusedError } from "../errors.js";
import { now, TimerAlarm } from "../io/time.js";
import { type Transport, WITHDRAWN } from "../io/transport.js";
import type { LeaseKeeper } from "../leases.js";
import { ACK_IDS_MAX, type Row, rowsOf, type Source } from "../messages.js";
import { Fifo } from "../protocol/fifo.js";
import type { RawReply } from "../protocol/frames.js";
import { Request } from "../protocol/request.js";
import { Answers } from "./answers.js";
import { JobLease, REMOVED } from "./lease.js";
import type { Outcome } from "./rules/outcome.js";
import { fetchCount, limitsIn, Prefetch, type TopicInfo } from "./rules/prefetch.js";
import { rateIntervalIn, type Turns } from "./rules/turns.js";
import { isHeld, slotChanges } from "./slot.js";

const PREFETCH_BYTES_MAX = 16 << 20;
const LIMITS_TIMEOUT_MS = 5000;
const UNSTARTED_FOR_MS = 1000;
// Each wait that ends costs the cluster writes to its disks. So the waits are long, and end at a
// whole minute, where those of all workers share these writes.
const BLOCK_MAX_MS = 600_000;
const MINUTE_MS = 60_000;
// A FETCH for jobs ahead waits briefly, because later jobs may be slow, or their tenant may get a limit.
const BLOCK_AHEAD_AMONG_TENANTS_MS = 1000;
const OVERDUE_PAUSE_MS = 100;
const ERROR_PAUSE_MS = 1000;
// Without BLOCK, a FETCH whose reply is in doubt would count a failure.
const BLOCK_IN_TURN_MS = 1;
const ASK_LIMITS_AFTER_MS = 10_000;
const NO_JOBS: readonly JobLease[] = [];

export interface SupplySettings {
  readonly source: Source;
  readonly lease: number;
  readonly concurrency: number;
}

/** The run of an app. */
export interface Consumer {
  /** What leases and events show of it. */
  readonly name: string;
  /** Runs a job of the handler at this position, and calls `finish` later. */
  start(lease: JobLease, handler: number): void;
  /** No further job can be fetched. */
  fail(error: unknown): void;
}

/** The slots that the supplies of an app share. */
export interface SupplyHost {
  readonly consumer: Consumer;
  readonly turns: Turns | undefined;
  running: number;
  advance(time: number): void;
}

export class Supply {
  readonly #answers: Answers;
  readonly #prefetch = new Prefetch();
  readonly #transport: Transport;
  readonly #keeper: LeaseKeeper;
  readonly #settings: SupplySettings;
  /** Its position in the app. */
  readonly #number: number;
  readonly #host: SupplyHost;
  readonly #alarm = new TimerAlarm(() => this.#onAlarm());
  readonly #listener = {
    onDisconnect: () => this.#giveBack(),
    // The reply that delivers a removed job may have come in the same read, and must be handled first.
    onPush: (push: RawReply) => void setImmediate(() => this.#onPush(push)),
  };
  readonly #ready = new Fifo<JobLease>();
  readonly #running = new Set<JobLease>();
  /** The jobs with pending results. */
  readonly #committing = new Set<JobLease>();
  #readyBytes = 0;
  #hasStarted = false;
  #isStopping = false;
  #fetch: Request | undefined;
  #fetchAt = 0;
  #fetchedAt = 0;
  #askLimitsAt = 0;
  #rateIntervalMs = 0;

  constructor({ transport, keeper }: Core, settings: SupplySettings, number: number, host: SupplyHost) {
    this.#answers = new Answers(transport, settings.source, () => this.#advance());
    this.#transport = transport;
    this.#keeper = keeper;
    this.#settings = settings;
    this.#number = number;
    this.#host = host;
  }

  get isDrained(): boolean {
    return this.isIdle && !this.#fetch;
  }

  get isIdle(): boolean {
    return this.#ready.length + this.#running.size + this.#committing.size + this.#answers.backlog === 0;
  }

  /** Returns the jobs whose handlers or commits are running. */
  startedJobs(): JobLease[] {
    return [...this.#running, ...this.#committing];
  }

  start(): void {
    this.#hasStarted = true;
    if (this.#host.turns) void this.#askLimits();
    this.#transport.listeners.add(this.#listener);
    this.#advance();
  }

  /** Ends the FETCH. After an overdue job, that may have got the next delivery of this very job. */
  async endFetch(): Promise<void> {
    const request = this.#fetch;
    if (request) this.#transport.abandon(request);
    await request?.settled;
  }

  /** Frees the slot of a job whose commit is submitted. The job stays leased until `finish`. */
  freeSlot(lease: JobLease): void {
    this.#committing.add(lease);
    // The channel writes in an earlier tick. The next handler may block the event loop, or end the process.
    process.nextTick(() => {
      if (!this.#running.delete(lease)) return;
      const time = now();
      this.#onFreeSlot(lease, time);
      this.#advance(time);
    });
  }

  /** Frees the slot of a job, and answers. A NACK waits for `earlier`. A suspect can await the reply. */
  finish(lease: JobLease, outcome: Outcome, earlier?: Promise<unknown>, time = now()): Promise<void> | void {
    if (this.#running.delete(lease)) this.#onFreeSlot(lease, time);
    this.#committing.delete(lease);
    this.#keeper.drop(lease);
    if (outcome.kind === "done") this.#answers.ack(lease, time);
    const nacked = outcome.nack && this.#answers.nack(lease, outcome.nack, earlier);
    const answered = nacked ?? (lease.row.suspect ? this.#answers.sendAcks() : undefined);
    this.#advance(time);
    return answered;
  }

  stop(): void {
    this.#isStopping = true;
    this.withdraw();
  }

  /** Returns the jobs that wait for a slot, and ends the FETCH. */
  withdraw(): void {
    this.#giveBack();
    void this.endFetch();
  }

  /** Answers the jobs that have no pending result. */
  returnRunningJobs(): void {
    for (const lease of this.#running) if (!this.#committing.has(lease)) lease.holder?.returnAtStop();
  }

  /** Answers all jobs now. Their handlers can no longer commit. */
  abort(): void {
    for (const lease of this.startedJobs()) lease.holder?.returnAtStop();
    this.#alarm.clear();
    this.#transport.listeners.delete(this.#listener);
  }

  #advance(time = now()): void {
    if (this.#isStopping) return slotChanges.ring();
    this.#reportReady(time);
    this.#host.advance(time);
  }

  #reportReady(time: number): void {
    this.#host.turns?.noteReady(this.#number, this.findNext(time) ? this.#ready.length : 0);
  }

  /** Returns whether the first ready job may begin. Those that a slow job holds go back first. */
  findNext(time: number): boolean {
    for (let lease = this.#ready.first; lease; lease = this.#ready.first) {
      if (!lease.isAhead) return true;
      const heldUntil = this.#prefetch.heldUntil(lease.tenant, time, this.#running);
      if (heldUntil === undefined) return true;
      if (time < heldUntil) {
        this.#alarm.set(heldUntil);
        return false;
      }
      this.#ready.shift();
      this.#readyBytes -= lease.row.body.length;
      this.#requeue(lease);
    }
    return false;
  }

  /** Starts the next job, unless that may not begin after all. */
  startNext(time: number): void {
    const { first } = this.#ready;
    if (first?.loss !== undefined || first?.isOverdue(time)) this.#giveBack();
    const lease = this.findNext(time) ? this.#ready.shift() : undefined;
    this.#reportReady(time);
    if (!lease) return;
    this.#readyBytes -= lease.row.body.length;
    lease.begunAt = time;
    this.#running.add(lease);
    this.#keeper.keep(lease);
    this.#host.running++;
    this.#host.turns?.noteStart(this.#number, time);
    this.#host.consumer.start(lease, this.#number);
  }

  #onFreeSlot(lease: JobLease, time: number): void {
    this.#prefetch.noteEnd(lease.tenant, lease.begunAt, time);
    this.#host.running--;
    this.#host.turns?.noteEnd(this.#number, lease.begunAt, time);
    slotChanges.ring();
  }

  /** Sends a FETCH for `free` slots, if it needs one. Unless it `listens`, that does not wait for jobs. */
  fill(time: number, free: number, listens: boolean, mayPrefetch: boolean): void {
    if (this.#fetch || this.#isStopping || !this.#hasStarted) return;
    if (time < this.#fetchAt) return this.#alarm.set(this.#fetchAt);
    if (mayPrefetch && this.#prefetch.shouldAskLimits(time, this.#running)) void this.#askLimits();
    const ahead = mayPrefetch ? this.#prefetch.count(time, this.#running) : 0;
    const count = fetchCount(free, this.#ready.length, ahead);
    if (count === 0 || this.#readyBytes >= PREFETCH_BYTES_MAX || this.#answers.backlog >= ACK_IDS_MAX) return;
    // A FETCH would deliver an overdue job again, and so make its answer stale.
    if (this.#answers.hasOverdueAck || this.#overdueJobs().length > 0)
      return this.#alarm.set(time + OVERDUE_PAUSE_MS);
    // The ACKs go first, or jobs that have ended would still count against their tenants.
    if (this.#prefetch.hasTenants) void this.#answers.sendAcks();
    void this.#fetchJobs(count, free - this.#ready.length, listens ? undefined : BLOCK_IN_TURN_MS);
    this.#host.turns?.noteRequest(this.#number, time);
  }

  async #askLimits(): Promise<void> {
    const { topic, group = "default" } = this.#settings.source;
    try {
      const reply = await this.#transport.send(new Request(["QINFO", topic], "read"), LIMITS_TIMEOUT_MS);
      const info = (reply ?? {}) as TopicInfo;
      this.#prefetch.noteLimits(limitsIn(info, group), now());
      this.#noteLimitsForTurns(info);
    } catch (error) {
      // A user without the right to QINFO may still fetch ahead.
      const isRefused = error instanceof RefusedError;
      this.#prefetch.noteLimits({ hasTenants: this.#prefetch.hasTenants, hasLimit: !isRefused }, now());
      if (isRefused) this.#noteLimitsForTurns({});
    }
  }

  #noteLimitsForTurns(info: TopicInfo): void {
    const { turns } = this.#host;
    if (!turns) return;
    this.#rateIntervalMs = rateIntervalIn(info);
    const limits = limitsIn(info, this.#settings.source.group ?? "default");
    turns.noteLimits(this.#number, { ...limits, hasRate: this.#rateIntervalMs > 0 });
  }

  #overdueJobs(): JobLease[] {
    const time = now();
    return [...this.#running].filter((lease) => lease.loss === undefined && lease.isOverdue(time));
  }

  /** `forIdle` is negative if more jobs are ready than handlers are idle. */
  async #fetchJobs(count: number, forIdle: number, blockMs: number | undefined): Promise<void> {
    const idleBlock = BLOCK_MAX_MS - (Date.now() % MINUTE_MS);
    const request = this.#settings.source.fetch(
      this.#transport,
      count,
      blockMs ?? (count > forIdle && this.#prefetch.hasTenants ? BLOCK_AHEAD_AMONG_TENANTS_MS : idleBlock),
      ["FULL", "ISOLATE", "WORKER", this.#host.consumer.name],
    );
    let rows: Row[] = [];
    request.undo = (reply) => {
      rows = rowsOf(reply);
      this.#admit(rows, forIdle);
    };
    this.#fetch = request;
    try {
      rows = rowsOf(await this.#transport.send(request));
      this.#admit(rows, forIdle);
    } catch (error) {
      if (!this.#isStopping && messageOf(error) !== WITHDRAWN) this.#onFetchError(error);
      await request.settled;
    }
    this.#fetch = undefined;
    if (this.#host.turns) this.#reportReply(this.#host.turns, rows[0], now());
    this.#advance();
  }

  #reportReply(turns: Turns, first: Row | undefined, time: number): void {
    // Only a job from before an upgrade has no age.
    turns.noteReply(this.#number, first && (first.age ?? Infinity), time);
    if (first) this.#fetchedAt = time;
    if (!first || time < this.#askLimitsAt) return;
    this.#askLimitsAt = time + ASK_LIMITS_AFTER_MS;
    void this.#askLimits();
  }

  #admit(rows: Row[], forIdle: number): void {
    const { source, lease } = this.#settings;
    const time = now();
    const overdue = this.#overdueJobs();
    for (const [index, row] of rows.entries()) {
      if (row.tenant) this.#prefetch.noteTenant();
      // If no other worker had the job in between, its handler can go on with the new delivery.
      const previous = overdue.find(({ id, attempt }) => id === row.id && attempt + 1 === row.attempt);
      if (previous?.holder?.takeNextDelivery()) continue;
      const received = new JobLease(source, row, lease, time);
      received.isAhead = index >= forIdle && !row.suspect;
      // A suspect goes first, or it would have to wait for the jobs that came with it.
      const later = row.suspect ? this.#ready.drain() : NO_JOBS;
      this.#ready.push(received);
      for (const other of later) this.#ready.push(other);
      this.#readyBytes += row.body.length;
    }
    if (this.#isStopping || isHeld()) this.#giveBack();
    else this.#alarm.set(this.#returnAt());
  }

  #onFetchError(error: unknown): void {
    this.#fetchAt = now() + ERROR_PAUSE_MS;
    if (!isTransient(error)) return this.#host.consumer.fail(error);
    const topic = JSON.stringify(this.#settings.source.topic);
    this.#transport.warn(`jobs of ${topic} cannot be fetched now: ${messageOf(error)}`);
  }

  #returnAt(): number {
    return (
      (this.#ready.first?.waitingSince ?? Infinity) + Math.min(UNSTARTED_FOR_MS, this.#settings.lease / 3)
    );
  }

  #onAlarm(): void {
    if (now() >= this.#returnAt()) this.#endWaitForSlot();
    this.#alarm.set(this.#returnAt());
    this.#advance();
  }

  /** A requeue costs a job one interval of its rate. So the job stays for as long. */
  #endWaitForSlot(): void {
    const leases = this.#ready.toArray();
    const isLate = now() >= this.#fetchedAt + this.#rateIntervalMs;
    if (isLate || leases.some((it) => it.isAhead || it.loss !== undefined)) return this.#giveBack();
    for (const lease of leases) {
      lease.waitingSince = now();
      this.#keeper.keep(lease);
    }
  }

  #giveBack(): void {
    this.#readyBytes = 0;
    for (const lease of this.#ready.drain()) this.#requeue(lease);
    this.#host.turns?.noteReady(this.#number, 0);
  }

  #requeue(lease: JobLease): void {
    this.#keeper.drop(lease);
    this.#host.turns?.noteRequeue(this.#number);
    void this.#answers.nack(lease, { keep: true });
  }

  #onPush(push: RawReply): void {
    const { topic, group = "default" } = this.#settings.source;
    if (!Array.isArray(push)) return;
    const [kind, ofTopic, ofGroup, id] = push as [Buffer, Buffer, Buffer, number];
    if (String(kind) !== "removed" || String(ofTopic) !== topic || String(ofGroup) !== group) return;
    for (const lease of [...this.startedJobs(), ...this.#ready.toArray()])
      if (lease.id === id) this.#keeper.end(lease, REMOVED);
    for (const lease of this.#ready.drain()) {
      if (lease.id === id) this.#readyBytes -= lease.row.body.length;
      else this.#ready.push(lease);
    }
    this.#advance();
  }
}
