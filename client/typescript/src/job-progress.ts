// Keeps the progress of a job for as long as the job exists.
//
// Progress is a key, and a write gives it the lifetime of the result. If a submitted job may outlast
// that, because it runs on or its delivery ends without an ACK, the key gets 400 days. The commit
// gives it the lifetime of the result again. A job that was only published has a plain ACK, which
// could not do that, so its progress is only renewed while its handler runs.

import { now, TimerAlarm } from "./io/time.js";
import type { Transport } from "./io/transport.js";
import { keyOf, lifetimeOf, RESULT_HEADER } from "./job-format.js";
import { type Delivered, isSubmitted } from "./job-results.js";
import type { Lease } from "./leases.js";
import type { Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";
import { Transaction } from "./transaction.js";

const KEPT_MS = 400 * 86_400_000;
const RENEWAL_PAUSE_MS = 1000;
// Progress is not worth that a handler stands still during an outage.
const WITHIN_MS = 3000;

/** What progress needs from the lease of its job. */
type ProgressLease = Lease &
  Delivered & {
    readonly crew: { readonly transport: Transport };
    readonly progress: ProgressKeeper | undefined;
  };

export function progressTimeout(transport: Transport): number {
  return Math.min(WITHIN_MS, transport.timeout);
}

function lifetimeMs({ row }: Delivered): number {
  return Number(lifetimeOf(row.headers?.[RESULT_HEADER]));
}

function expireWords({ job }: Delivered, ttl: number): Word[] {
  return ["PEXPIRE", keyOf(job.topic, "progress", job.assumedFirstId), String(ttl)];
}

/** Returns the commands for the commit of a submitted job, if any delivery may have written progress. */
export function progressExpiry(lease: ProgressLease): Word[][] {
  const { job, row } = lease;
  // A dead letter returns with a new id, and begins again with attempt 1.
  const isFirst = row.attempt === 1 && row.id === job.assumedFirstId;
  return isFirst && !lease.progress ? [] : [expireWords(lease, lifetimeMs(lease))];
}

/** The job is removed already, so a failure must not reach the caller. The key then expires. */
export async function deleteProgress(transport: Transport, topic: string, firstId: number): Promise<void> {
  const request = new Request(["DEL", keyOf(topic, "progress", firstId)], "repeat").inDatabase0();
  await transport.send(request, progressTimeout(transport)).catch(() => null);
}

/** The progress that one delivery has written. */
export class ProgressKeeper {
  readonly #lease: ProgressLease;
  readonly #alarm = new TimerAlarm(() => void this.keep());
  #isStopped = false;

  constructor(lease: ProgressLease) {
    this.#lease = lease;
  }

  onWrite(): void {
    this.#renewAfter(lifetimeMs(this.#lease) / 3);
  }

  /** Call it before the delivery ends, because it works only with the lease. It never throws. */
  async keep(): Promise<void> {
    const lease = this.#lease;
    const { transport } = lease.crew;
    const ttl = Math.max(lifetimeMs(lease), isSubmitted(lease) ? KEPT_MS : 0);
    const request = new Transaction().request("read", [lease.renewal(), expireWords(lease, ttl)]);
    request.reportsFullDisk = true;
    try {
      await transport.cleanUp(request.inDatabase0(), progressTimeout(transport));
      this.#renewAfter(ttl / 3);
    } catch {
      if (lease.loss === undefined) this.#renewAfter(Math.max(lifetimeMs(lease) / 12, RENEWAL_PAUSE_MS));
    }
  }

  stop(): void {
    this.#isStopped = true;
    this.#alarm.clear();
  }

  #renewAfter(duration: number): void {
    if (!this.#isStopped) this.#alarm.set(now() + duration);
  }
}
