// Decides which task of an app gets a free slot, and which tasks ask for jobs.
//
// A task has at most one FETCH. Without a known backlog it *listens*: it waits long for one job. With
// a backlog it fetches only in its turn, and waits only briefly.
//
// The *line* has the tasks with a backlog or with fetched jobs. The task with the fewest running jobs
// is first, and among equals the one whose last start is the oldest. Strict rotation would not do,
// because a slow task would soon have all slots.
//
// A task is given by its position in the app.

import { Fifo } from "../../protocol/fifo.js";
import type { TopicInfo } from "./prefetch.js";

// Well before a waiting job is requeued, or the next busy process would keep it as long again.
const WITHDRAW_AFTER_MS = 500;
// Not 0, or each quick job that takes the last slot would cost a CANCEL and a FETCH.
const WITHDRAW_LIMITED_AFTER_MS = 50;
// Slots wait no longer for a FETCH, whose shard may be down.
const TURN_EXPIRES_AFTER_MS = 1000;
// QINFO does not show the rates of single tenants.
const UNKNOWN_RATE_INTERVAL_MS = 10_000;
const BRIEF_JOB_MS = 250;
const PACE_PERIOD_MS = 1000;
const ENDS_PER_PACE = 10;

export interface Fetch {
  readonly task: number;
  /** The task should have so many fetched jobs, including those that it has already. */
  readonly slots: number;
  readonly listens: boolean;
  readonly mayPrefetch: boolean;
}

class TaskState {
  readonly number: number;
  readonly limit: number;
  /** Counts the starts in the whole app. */
  lastStart: number;
  startedAt = 0;
  running = 0;
  ready = 0;
  hasBacklog = false;
  wasBrief = false;
  isInLine = false;
  requestedAt: number | undefined;
  isListening = false;
  hasLimit = false;
  hasRate = false;
  mayLookAhead = false;

  constructor(number: number, limit: number) {
    this.number = this.lastStart = number;
    this.limit = limit;
  }
}

const byPlaceInLine = (a: TaskState, b: TaskState): number =>
  a.running - b.running || a.lastStart - b.lastStart;
const isBelowLimit = (it: TaskState): boolean => it.running < it.limit;
const awaitsTurn = (it: TaskState): boolean => it.hasBacklog && it.requestedAt === undefined;

export class Turns {
  concurrency: number;
  /** When the caller must call `withdrawals`, and then `fetches`. */
  checkAt = Infinity;
  readonly #tasks: TaskState[];
  readonly #line: TaskState[] = [];
  #isSorted = true;
  /** The tasks that are not in the line, and have no FETCH. */
  readonly #silent: Set<TaskState>;
  /** The tasks with a rate that have fetched jobs. */
  readonly #rated = new Set<TaskState>();
  #running = 0;
  #starts: number;
  #startedAt = 0;
  readonly #briefEnds = new Fifo<number>();
  readonly #briefEndsMax: number;

  constructor(concurrency: number, limits: readonly number[]) {
    this.concurrency = concurrency;
    this.#tasks = limits.map((limit, number) => new TaskState(number, limit));
    this.#silent = new Set(this.#tasks);
    this.#starts = limits.length;
    this.#briefEndsMax = ENDS_PER_PACE * Math.max(concurrency, limits.length);
  }

  // Events

  noteLimits(task: number, limits: { hasLimit: boolean; hasRate: boolean; hasTenants: boolean }): void {
    const it = this.#tasks[task]!;
    it.hasLimit = limits.hasLimit || limits.hasRate;
    it.hasRate = limits.hasRate;
    it.mayLookAhead = !it.hasLimit && !limits.hasTenants;
    this.#update(it);
  }

  /** The task has so many fetched jobs that could start now. */
  noteReady(task: number, count: number): void {
    const it = this.#tasks[task]!;
    it.ready = count;
    this.#update(it);
  }

  /** The caller has sent the FETCH that `fetches` has asked for. */
  noteRequest(task: number, time: number): void {
    const it = this.#tasks[task]!;
    it.requestedAt = time;
    it.isListening = !it.hasBacklog;
    if (it.hasBacklog) this.checkAt = Math.min(this.checkAt, time + TURN_EXPIRES_AFTER_MS);
    this.#update(it);
  }

  /** `age` is that of the first job, or undefined after an empty reply or an error. */
  noteReply(task: number, age: number | undefined, time: number): void {
    const it = this.#tasks[task]!;
    if (age === undefined) {
      it.hasBacklog = false;
    } else if (it.requestedAt !== undefined && age >= time - it.requestedAt) {
      // The job is older than the request, so others may wait behind it.
      it.hasBacklog = true;
    }
    it.requestedAt = undefined;
    it.isListening = false;
    this.#update(it);
  }

  /** A fetched job has got no slot in time. */
  noteRequeue(task: number): void {
    const it = this.#tasks[task]!;
    it.hasBacklog = !it.isListening;
    it.wasBrief = false;
    this.#update(it);
  }

  noteStart(task: number, time: number): void {
    const it = this.#tasks[task]!;
    it.running++;
    this.#running++;
    it.lastStart = this.#starts++;
    it.startedAt = this.#startedAt = time;
    this.#isSorted = false;
    if (this.#running >= this.concurrency || !isBelowLimit(it))
      this.checkAt = Math.min(this.checkAt, time + WITHDRAW_LIMITED_AFTER_MS);
  }

  /** The caller must call `fetches` before the next start, or a task might never listen. */
  noteEnd(task: number, begunAt: number, time: number): void {
    const it = this.#tasks[task]!;
    it.running--;
    this.#running--;
    it.wasBrief = time - begunAt < BRIEF_JOB_MS;
    if (it.wasBrief) this.#briefEnds.push(time);
    if (this.#briefEnds.length > this.#briefEndsMax) this.#briefEnds.shift();
    this.#isSorted = false;
  }

  // Decisions

  /** Returns the task that may start a job. Each earlier one keeps a slot for its FETCH. */
  nextTask(): number | undefined {
    let free = this.concurrency - this.#running;
    if (free <= 0) return undefined;
    if (this.#rated.size > 0) {
      // A later start would come too close to the next job of this rate.
      const [first] = [...this.#rated].filter(isBelowLimit).sort(byPlaceInLine);
      if (first) return first.number;
    }
    for (const it of this.#sortedLine()) {
      if (!isBelowLimit(it)) continue;
      if (it.ready > 0) return it.number;
      if (--free === 0) break;
    }
    return undefined;
  }

  /** Returns what to send, in this order. The caller may leave any out, and ask again. */
  fetches(time: number): Fetch[] {
    const fetches: Fetch[] = [];
    const free = this.concurrency - this.#running;
    if (free > 0 && this.#silent.size > 0) {
      for (const it of [...this.#silent].filter(isBelowLimit).sort((a, b) => a.number - b.number))
        fetches.push({ task: it.number, slots: 1, listens: true, mayPrefetch: false });
    }
    if (!this.#line.some(awaitsTurn)) return fetches;
    const line = this.#sortedLine();
    const pace = this.#pace(time);
    const shares = sharesOf(line, free);
    // While slots become free often, the next tasks fetch one job, so that no slot waits for it.
    for (const it of line.slice(0, shares.size + Math.min(pace, this.concurrency))) {
      if (it.mayLookAhead && (it.wasBrief || it.running === 0) && !shares.has(it)) shares.set(it, 1);
    }
    // Prefetched jobs would be requeued if each waited long for its task's next turn.
    const mayPrefetch = line.length <= Math.max(pace, 1);
    for (const [it, slots] of shares) {
      if (awaitsTurn(it)) fetches.push({ task: it.number, slots, listens: false, mayPrefetch });
    }
    return fetches;
  }

  /** Returns the tasks whose FETCH the caller must cancel, because they have no slot. */
  withdrawals(time: number): number[] {
    const withdrawn: number[] = [];
    this.checkAt = Infinity;
    for (const it of this.#tasks) {
      if (it.requestedAt === undefined) continue;
      const dueAt = this.#dueAt(it, it.requestedAt);
      if (time < dueAt) {
        this.checkAt = Math.min(this.checkAt, dueAt);
        continue;
      }
      if (it.isListening) withdrawn.push(it.number);
      it.isListening = it.hasBacklog = false;
      this.#update(it);
    }
    return withdrawn;
  }

  #dueAt(it: TaskState, requestedAt: number): number {
    if (!it.isListening) return it.hasBacklog ? requestedAt + TURN_EXPIRES_AFTER_MS : Infinity;
    const patience = it.hasLimit ? WITHDRAW_LIMITED_AFTER_MS : WITHDRAW_AFTER_MS;
    if (!isBelowLimit(it)) return it.startedAt + patience;
    return this.#running >= this.concurrency ? this.#startedAt + patience : Infinity;
  }

  /** Returns how many slots are likely to become free in the next 100 ms. */
  #pace(time: number): number {
    while ((this.#briefEnds.first ?? time) < time - PACE_PERIOD_MS) this.#briefEnds.shift();
    return Math.floor(this.#briefEnds.length / ENDS_PER_PACE);
  }

  #sortedLine(): TaskState[] {
    if (!this.#isSorted) this.#line.sort(byPlaceInLine);
    this.#isSorted = true;
    return this.#line;
  }

  #update(it: TaskState): void {
    const hasWork = it.hasBacklog || it.ready > 0;
    if (hasWork && !it.isInLine) {
      this.#line.push(it);
      this.#isSorted = false;
    } else if (it.isInLine && !hasWork) {
      this.#line.splice(this.#line.indexOf(it), 1);
    }
    it.isInLine = hasWork;
    if (hasWork || it.requestedAt !== undefined) this.#silent.delete(it);
    else this.#silent.add(it);
    if (it.hasRate && it.ready > 0) this.#rated.add(it);
    else this.#rated.delete(it);
  }
}

/** Returns the mean time between two deliveries, or 0 without a rate. */
export function rateIntervalIn(info: TopicInfo): number {
  const intervals = [info.rate, info.tenant_rate].map((rate) => (rate ? Math.ceil(rate[1] / rate[0]) : 0));
  return Math.max(...intervals, info.tenants_with_rate ? UNKNOWN_RATE_INTERVAL_MS : 0);
}

/** Gives each free slot to the first task that then has the fewest, and can use another. */
function sharesOf(line: TaskState[], free: number): Map<TaskState, number> {
  const shares = new Map<TaskState, number>();
  let level = 0;
  while (line.length > 0 && free > 0) {
    const wanting: TaskState[] = [];
    // A large step only saves time: it is one that all tasks could take.
    level += Math.max(Math.floor(free / line.length), 1);
    for (const it of line) {
      const wanted = it.hasBacklog ? it.limit : Math.min(it.limit, it.running + it.ready);
      const share = Math.min(level, wanted) - it.running;
      if (share > 0) {
        free -= share - (shares.get(it) ?? 0);
        shares.set(it, share);
      }
      if (free === 0) break;
      if (level < wanted) wanting.push(it);
    }
    line = wanting;
  }
  return shares;
}
