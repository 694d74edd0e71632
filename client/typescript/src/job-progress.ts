// Keeps the progress of a job for as long as the job exists.
//
// Progress is a key. From feature level 6 on, a write binds it to its job, and the cluster does the rest.
//
// Below that level, a write gives it the lifetime of the result. If a submitted job may outlast that,
// because it runs on or its delivery ends without an ACK, the key gets 400 days. The commit gives it
// the lifetime of the result again. A job that was only published has a plain ACK, which could not do
// that, so its progress is only renewed while its handler runs.

import { AuthError, hasCause } from "./errors.js";
import { now, TimerAlarm } from "./io/time.js";
import type { Transport } from "./io/transport.js";
import { keyOf, lifetimeOf, RESULT_HEADER } from "./job-format.js";
import { boundToJob, type Delivered, isSubmitted } from "./job-results.js";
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
    readonly job: { readonly isSealed: boolean };
    readonly crew: { readonly transport: Transport };
    readonly progress: ProgressKeeper | undefined;
  };

function progressTimeout(transport: Transport): number {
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
  /** The last write, until it has ended. It may send a second request, so the answer waits for it. */
  writing: Promise<void> | undefined;
  readonly #lease: ProgressLease;
  readonly #alarm = new TimerAlarm(() => void this.keep());
  #latest: Word[] = [];
  #needsRenewal = false;
  #isStopped: boolean;

  constructor(lease: ProgressLease) {
    this.#lease = lease;
    this.#isStopped = lease.job.isSealed;
  }

  /** Takes a SET with the lifetime of the result. */
  write(set: Word[]): Promise<void> {
    this.#latest = set;
    const written = this.#write();
    const onEnd = (): void => {
      if (this.writing === ended) this.writing = undefined;
    };
    const ended = written.then(onEnd, onEnd);
    this.writing = ended;
    return written;
  }

  /** Call it before the delivery ends, because it works only with the lease. It never throws. */
  async keep(): Promise<void> {
    if (this.writing) await this.writing;
    if (!this.#needsRenewal) return;
    const lease = this.#lease;
    const { transport } = lease.crew;
    const ttl = Math.max(lifetimeMs(lease), isSubmitted(lease) ? KEPT_MS : 0);
    try {
      await transport.cleanUp(this.#whileLeased(expireWords(lease, ttl)), progressTimeout(transport));
      this.#renewAfter(ttl / 3);
    } catch {
      if (lease.loss === undefined) this.#renewAfter(Math.max(lifetimeMs(lease) / 12, RENEWAL_PAUSE_MS));
    }
  }

  stop(): void {
    this.#isStopped = true;
    this.#alarm.clear();
  }

  async #write(): Promise<void> {
    const { transport } = this.#lease.crew;
    const send = (set: Word[]): Promise<unknown> =>
      transport.send(this.#whileLeased(set), progressTimeout(transport));
    if (transport.level.mayReach(6)) {
      try {
        await send(boundToJob(this.#lease, this.#latest));
        this.#needsRenewal = false;
        return;
      } catch (error) {
        const lacksLevel = transport.level.isRefused(6, error) || hasCause(error, "bad_syntax");
        if (!lacksLevel && !(error instanceof AuthError)) throw error;
      }
    }
    this.#needsRenewal = true;
    this.#renewAfter(lifetimeMs(this.#lease) / 3);
    // A later call may have passed the refused one, and must not be overwritten.
    await send(this.#latest);
  }

  #whileLeased(command: Word[]): Request {
    const request = new Transaction().request("read", [this.#lease.renewal(), command]);
    request.reportsFullDisk = true;
    return request.inDatabase0();
  }

  #renewAfter(duration: number): void {
    if (!this.#isStopped) this.#alarm.set(now() + duration);
  }
}
