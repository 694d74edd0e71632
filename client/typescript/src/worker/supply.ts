// Fetches the jobs of a worker, keeps those that wait for a free slot, and starts them.
//
// A worker fetches one job for each idle handler, and as many ahead as `Prefetch` allows. A job that
// then finds no handler goes back to the topic, so that it does not wait behind a slow one while
// other workers are idle.
//
// The protected members are for the supplies of an app, which share their slots.

import { hostname } from "node:os";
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
// Jobs begin for this long without a pause. Handlers that never wait must not delay answers and renewals.
export const TURN_MS = 10;
// With the process id, the name of a worker then fits into its 128 bytes.
const HOST_BYTES_MAX = 112;

/** Returns what leases and events show of this process. */
export function workerName(): string {
  return `${Buffer.from(hostname()).toString("utf8", 0, HOST_BYTES_MAX)}:${process.pid}`;
}

export interface SupplySettings {
  readonly source: Source;
  readonly lease: number;
  readonly concurrency: number;
}

export interface Consumer extends SupplySettings {
  /** Runs the job, and calls `finish` later. */
  start(lease: JobLease): void;
  /** No further job can be fetched. */
  onError(error: unknown): void;
  /** `isDrained` may have changed. */
  onProgress(): void;
}

export class Supply {
  readonly #answers: Answers;
  readonly #prefetch = new Prefetch();
  readonly #transport: Transport;
  readonly #keeper: LeaseKeeper;
  readonly #consumer: Consumer;
  readonly #alarm = new TimerAlarm(() => this.#onAlarm());
  readonly #listener = {
    onDisconnect: () => this.#interrupt(),
    // The reply that delivers a removed job may have come in the same read, and must be handled first.
    onPush: (push: RawReply) => void setImmediate(() => this.#onPush(push)),
  };
  readonly #name = workerName();
  protected readonly ready = new Fifo<JobLease>();
  readonly #running = new Set<JobLease>();
  /** The jobs with pending results. */
  readonly #committing = new Set<JobLease>();
  #readyBytes = 0;
  #turnEndsAt = 0;
  #isYielding = false;
  #isStopping = false;
  #fetch: Request | undefined;
  #fetchAt = 0;

  constructor(transport: Transport, keeper: LeaseKeeper, consumer: Consumer) {
    this.#answers = new Answers(transport, consumer.source, () => this.#advance());
    this.#transport = transport;
    this.#keeper = keeper;
    this.#consumer = consumer;
  }

  get isDrained(): boolean {
    return this.isIdle && !this.#fetch;
  }

  get isIdle(): boolean {
    return this.ready.length + this.#running.size + this.#committing.size + this.#answers.backlog === 0;
  }

  /** Returns the jobs whose handlers or commits are running. */
  startedJobs(): JobLease[] {
    return [...this.#running, ...this.#committing];
  }

  start(): void {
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
      this.onFreeSlot(lease, time);
      this.#advance(time);
    });
  }

  /** Frees the slot of a job, and answers. A NACK waits for `earlier`. */
  finish(lease: JobLease, { kind, nack }: Outcome, earlier?: Promise<unknown>, time = now()): void {
    if (this.#running.delete(lease)) this.onFreeSlot(lease, time);
    this.#committing.delete(lease);
    this.#keeper.drop(lease);
    if (kind === "done") this.#answers.ack(lease, time);
    else if (nack) this.#answers.nack(lease, nack, earlier);
    this.#advance(time);
  }

  stop(): void {
    this.#isStopping = true;
    this.#interrupt();
  }

  /** Answers the jobs that have no pending result. */
  returnRunningJobs(): void {
    for (const lease of this.#running) if (!this.#committing.has(lease)) lease.holder?.returnAtStop();
  }

  /** Answers all jobs now. Their handlers can no longer commit. */
  abort(): void {
    this.returnRunningJobs();
    for (const lease of this.#committing) lease.holder?.returnAtStop();
    if (this.#fetch) this.#transport.abandon(this.#fetch);
    this.#alarm.clear();
    this.#transport.listeners.delete(this.#listener);
  }

  #advance(time = now()): void {
    if (this.#isStopping) this.#consumer.onProgress();
    else this.dispatch(time);
  }

  /** Starts the jobs for which slots are free, and fetches further ones. */
  protected dispatch(time: number): void {
    const { concurrency } = this.#consumer;
    while (this.ready.length > 0 && this.#running.size < concurrency) {
      if (time > this.#turnEndsAt) {
        this.#yield();
        break;
      }
      if (!this.findNext(time)) break;
      this.#consumer.start(this.takeNext(time));
      if (this.#running.size < concurrency) time = now();
    }
    this.fill(time, concurrency - this.#running.size);
  }

  /** Returns whether the first ready job may begin. Those that a slow job holds go back first. */
  protected findNext(time: number): boolean {
    for (let lease = this.ready.first; lease; lease = this.ready.first) {
      if (!lease.isAhead) return true;
      const heldUntil = this.#prefetch.heldUntil(lease.tenant, time, this.#running);
      if (heldUntil === undefined) return true;
      if (time < heldUntil) {
        this.#alarm.set(heldUntil);
        return false;
      }
      this.ready.shift();
      this.#readyBytes -= lease.row.body.length;
      this.requeue(lease);
    }
    return false;
  }

  protected takeNext(time: number): JobLease {
    const lease = this.ready.shift()!;
    this.#readyBytes -= lease.row.body.length;
    lease.begunAt = time;
    this.#running.add(lease);
    this.#keeper.keep(lease);
    return lease;
  }

  protected onFreeSlot(lease: JobLease, time: number): void {
    this.#prefetch.noteEnd(lease.tenant, lease.begunAt, time);
  }

  protected onLimits?(info: TopicInfo): void;

  /** Is called once for each FETCH, with its first job if it has got any. */
  protected onFetchEnd?(first: Row | undefined): void;

  #yield(): void {
    if (this.#isYielding) return;
    this.#isYielding = true;
    setImmediate(() => {
      this.#isYielding = false;
      this.#turnEndsAt = now() + TURN_MS;
      this.#onAlarm();
    });
  }

  /** Returns whether it has sent a FETCH. By default, that waits long. */
  protected fill(time: number, free: number, mayPrefetch = true, blockMs?: number): boolean {
    if (this.#fetch || this.#isStopping) return false;
    if (time < this.#fetchAt) {
      this.#alarm.set(this.#fetchAt);
      return false;
    }
    if (mayPrefetch && this.#prefetch.shouldAskLimits(time, this.#running)) void this.askLimits();
    const ahead = mayPrefetch ? this.#prefetch.count(time, this.#running) : 0;
    const count = fetchCount(free, this.ready.length, ahead);
    if (count === 0 || this.#readyBytes >= PREFETCH_BYTES_MAX || this.#answers.backlog >= ACK_IDS_MAX)
      return false;
    // A FETCH would deliver an overdue job again, and so make its answer stale.
    if (this.#answers.hasOverdueAck || this.#overdueJobs().length > 0) {
      this.#alarm.set(time + OVERDUE_PAUSE_MS);
      return false;
    }
    // The ACKs go first, or jobs that have ended would still count against their tenants.
    if (this.#prefetch.hasTenants) void this.#answers.sendAcks();
    void this.#fetchJobs(count, free - this.ready.length, blockMs);
    return true;
  }

  protected async askLimits(): Promise<void> {
    const { topic, group = "default" } = this.#consumer.source;
    try {
      const reply = await this.#transport.send(new Request(["QINFO", topic], "read"), LIMITS_TIMEOUT_MS);
      const info = (reply ?? {}) as TopicInfo;
      this.#prefetch.noteLimits(limitsIn(info, group), now());
      this.onLimits?.(info);
    } catch (error) {
      // A user without the right to QINFO may still fetch ahead.
      const isRefused = error instanceof RefusedError;
      this.#prefetch.noteLimits({ hasTenants: this.#prefetch.hasTenants, hasLimit: !isRefused }, now());
      if (isRefused) this.onLimits?.({});
    }
  }

  #overdueJobs(): JobLease[] {
    const time = now();
    return [...this.#running].filter((lease) => lease.loss === undefined && lease.isOverdue(time));
  }

  /** `forIdle` is negative if more jobs are ready than handlers are idle. */
  async #fetchJobs(count: number, forIdle: number, blockMs: number | undefined): Promise<void> {
    const idleBlock = BLOCK_MAX_MS - (Date.now() % MINUTE_MS);
    const request = this.#consumer.source.fetch(
      this.#transport,
      count,
      blockMs ?? (count > forIdle && this.#prefetch.hasTenants ? BLOCK_AHEAD_AMONG_TENANTS_MS : idleBlock),
      ["FULL", "WORKER", this.#name],
    );
    let rows: Row[] = [];
    request.undo = (reply) => {
      rows = rowsOf(reply);
      this.#admit(rows, forIdle);
      this.#yield();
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
    this.onFetchEnd?.(rows[0]);
    this.#advance();
  }

  #admit(rows: Row[], forIdle: number): void {
    const { source, lease } = this.#consumer;
    const time = now();
    const overdue = this.#overdueJobs();
    this.#turnEndsAt = time + TURN_MS;
    for (const [index, row] of rows.entries()) {
      if (row.tenant) this.#prefetch.noteTenant();
      // If no other worker had the job in between, its handler can go on with the new delivery.
      const previous = overdue.find(({ id, attempt }) => id === row.id && attempt + 1 === row.attempt);
      if (previous?.holder?.takeNextDelivery()) continue;
      const received = new JobLease(source, row, lease, time);
      received.isAhead = index >= forIdle;
      this.ready.push(received);
      this.#readyBytes += row.body.length;
    }
    if (this.#isStopping) this.giveBack();
    else this.#alarm.set(this.#returnAt());
  }

  #onFetchError(error: unknown): void {
    this.#fetchAt = now() + ERROR_PAUSE_MS;
    if (!isTransient(error)) return this.#consumer.onError(error);
    const topic = JSON.stringify(this.#consumer.source.topic);
    this.#transport.warn(`jobs of ${topic} cannot be fetched now: ${messageOf(error)}`);
  }

  #returnAt(): number {
    return (
      (this.ready.first?.waitingSince ?? Infinity) + Math.min(UNSTARTED_FOR_MS, this.#consumer.lease / 3)
    );
  }

  #onAlarm(): void {
    if (now() >= this.#returnAt()) this.endWaitForSlot();
    this.#alarm.set(this.#returnAt());
    this.#advance();
  }

  /** After a lost connection or at the stop, no job that waits here may begin. */
  #interrupt(): void {
    this.giveBack();
    if (this.#isStopping && this.#fetch) this.#transport.abandon(this.#fetch);
  }

  protected endWaitForSlot(): void {
    this.giveBack();
  }

  protected giveBack(): void {
    this.#readyBytes = 0;
    for (const lease of this.ready.drain()) this.requeue(lease);
  }

  protected requeue(lease: JobLease): void {
    this.#answers.nack(lease, { keep: true });
  }

  #onPush(push: RawReply): void {
    const { topic, group = "default" } = this.#consumer.source;
    if (!Array.isArray(push)) return;
    const [kind, ofTopic, ofGroup, id] = push as [Buffer, Buffer, Buffer, number];
    if (String(kind) !== "removed" || String(ofTopic) !== topic || String(ofGroup) !== group) return;
    for (const lease of [...this.#running, ...this.#committing, ...this.ready.toArray()])
      if (lease.id === id) this.#keeper.end(lease, REMOVED);
    for (const lease of this.ready.drain()) {
      if (lease.id === id) this.#readyBytes -= lease.row.body.length;
      else this.ready.push(lease);
    }
    this.#advance();
  }
}
