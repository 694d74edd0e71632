// Decides how many jobs a worker fetches ahead, and when such a job may begin.
//
// A worker fetches ahead as many jobs as it has ended quickly in the last moment. It fetches none
// under a RATE or MAXLEASED, of the topic or of a tenant. These count deliveries, so jobs that wait
// here would later begin faster than the rate, or would use the slots of idle workers.
//
// Among tenants, the slow jobs of each batch would fill the handlers. So two more rules apply:
// - The worker fetches nothing ahead while a slow job runs, and for some time after it.
// - A job that was fetched ahead begins beside another one of its tenant only if this tenant has
//   just ended a quick job.

import { Fifo } from "../../protocol/fifo.js";

const PREFETCH_MAX = 512;
const FETCH_COUNT_MAX = 1024;
const RECENT_MS = 100;
const QUICK_JOB_MS = 50;
// A batch can bring a worker a slow job beyond the share of its tenant. After a slow job, the worker
// fetches nothing ahead for so many times as long, so that such jobs take little of its time.
const PAUSE_PER_SLOW_TIME = 20;
const QUICK_TENANTS_MAX = 1024;
const ASK_EVERY_MS = 1000;
const TOPIC_LIMITS = ["rate", "maxleased", "tenant_rate", "tenant_maxleased"] as const;

/** The fields of QINFO that matter here. */
export interface TopicInfo extends Partial<Record<(typeof TOPIC_LIMITS)[number], unknown>> {
  rate?: [count: number, periodMs: number] | null;
  tenant_rate?: [count: number, periodMs: number] | null;
  tenants?: number;
  tenants_with_rate?: number;
  groups?: { group: Buffer; tenants_with_maxleased?: number }[];
}

type Limits = { hasTenants: boolean; hasLimit: boolean };
/** The jobs whose handlers run, the oldest first. */
type Running = Iterable<{ readonly tenant: string | undefined; readonly begunAt: number }>;

export class Prefetch {
  hasTenants = false;
  readonly #quickEnds = new Fifo<number>();
  /** When each tenant has last ended a quick job. The jobs without a tenant count as one tenant. */
  readonly #quickTenants = new Map<string | undefined, number>();
  #pausedUntil = 0;
  #unlimitedUntil = 0;
  #askAt = 0;

  /** A fetched job has a tenant. QINFO alone would miss tenants that have no job at that moment. */
  noteTenant(): void {
    this.hasTenants = true;
  }

  noteEnd(tenant: string | undefined, begunAt: number, time: number): void {
    const duration = time - begunAt;
    if (duration >= QUICK_JOB_MS) {
      this.#pausedUntil = Math.max(this.#pausedUntil, time + duration * PAUSE_PER_SLOW_TIME);
      return;
    }
    this.#quickEnds.push(time);
    if (this.#quickEnds.length > PREFETCH_MAX) this.#quickEnds.shift();
    if (!this.hasTenants) return;
    if (this.#quickTenants.size >= QUICK_TENANTS_MAX) this.#quickTenants.clear();
    this.#quickTenants.set(tenant, time);
  }

  /** After true, the caller sends QINFO and calls `noteLimits`. */
  shouldAskLimits(time: number, running: Running): boolean {
    if (time < this.#askAt || this.#wanted(time, running) === 0) return false;
    this.#askAt = Infinity;
    return true;
  }

  noteLimits(limits: Limits | undefined, time: number): void {
    this.#askAt = time + ASK_EVERY_MS;
    if (!limits) return;
    this.hasTenants = limits.hasTenants;
    this.#unlimitedUntil = limits.hasLimit ? 0 : this.#askAt + ASK_EVERY_MS;
  }

  /** Returns how many jobs to fetch ahead. */
  count(time: number, running: Running): number {
    return time < this.#unlimitedUntil ? this.#wanted(time, running) : 0;
  }

  /**
   * Returns undefined if a job that was fetched ahead may begin. Otherwise it waits for a running
   * job of its tenant, which counts as slow from the returned time on.
   */
  heldUntil(tenant: string | undefined, time: number, running: Running): number | undefined {
    if (!this.hasTenants) return undefined;
    if (time - (this.#quickTenants.get(tenant) ?? -Infinity) < RECENT_MS) return undefined;
    for (const other of running) if (other.tenant === tenant) return other.begunAt + QUICK_JOB_MS;
    return undefined;
  }

  #wanted(time: number, running: Running): number {
    while ((this.#quickEnds.first ?? time) < time - RECENT_MS) this.#quickEnds.shift();
    if (!this.hasTenants) return this.#quickEnds.length;
    const [oldest] = running;
    const hasSlowJobs = time < this.#pausedUntil || time - (oldest?.begunAt ?? time) >= QUICK_JOB_MS;
    return hasSlowJobs ? 0 : this.#quickEnds.length;
  }
}

/** Returns the COUNT of the next FETCH. It is 0 while half of the jobs ahead are left, to get batches. */
export function fetchCount(free: number, ready: number, ahead: number): number {
  return ready < free + Math.ceil(ahead / 2) ? Math.min(free + ahead - ready, FETCH_COUNT_MAX) : 0;
}

export function limitsIn(info: TopicInfo, group: string): Limits {
  return { hasTenants: Boolean(info.tenants), hasLimit: hasLimit(info, group) };
}

function hasLimit(info: TopicInfo, group: string): boolean {
  if (TOPIC_LIMITS.some((name) => info[name])) return true;
  if (!info.tenants) return false;
  if (info.tenants_with_rate) return true;
  return Boolean(info.groups?.find((each) => String(each.group) === group)?.tenants_with_maxleased);
}
