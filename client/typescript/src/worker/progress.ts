// Keeps the progress of a job for as long as the job exists.
//
// Progress is a key. From feature level 6 on, a write binds it to its job, and the cluster does the rest.
//
// Below that level, a write gives it the lifetime of the result. If a submitted job may outlast that,
// because it runs on or its delivery ends without an ACK, the key gets 400 days. The commit gives it
// the lifetime of the result again. A job that was only published has a plain ACK, which could not do
// that, so its progress is only renewed while its handler runs.

import type { Core } from "../core.js";
import { AuthError, hasCause, lacksRoom, messageOf, UnavailableError } from "../errors.js";
import { now, TimerAlarm } from "../io/time.js";
import { PROGRESS_TIMEOUT_MS } from "../jobs/format.js";
import { ENDED } from "../leases.js";
import type { Word } from "../protocol/frames.js";
import type { Request } from "../protocol/request.js";
import { Transaction } from "../transaction.js";
import type { JobLease } from "./lease.js";
import type { Decision } from "./rules/decision.js";

const KEPT_MS = 400 * 86_400_000;
const RENEWAL_PAUSE_MS = 1000;
// A full node refuses every report of every job, so a warning for each would flood the log.
const WARNING_INTERVAL_MS = 60_000;
const nextWarningAt = new WeakMap<Core, number>();

/** Returns the commands for the commit of a submitted job, if any delivery may have written progress. */
export function progressExpiry(lease: JobLease, hasWritten: boolean): Word[][] {
  // A dead letter returns with a new id, and begins again with attempt 1.
  const isFirst = lease.row.attempt === 1 && lease.id === (lease.row.first_id ?? lease.id);
  return isFirst && !hasWritten ? [] : [["PEXPIRE", lease.key("progress"), String(lease.resultTtl)]];
}

/** The progress that one delivery has written. */
export class Progress {
  /** The last write, until it has ended. It may send a second request, so the answer waits for it. */
  writing: Promise<void> | undefined;
  readonly #lease: JobLease;
  readonly #core: Core;
  readonly #decision: Decision;
  readonly #timeout: number;
  readonly #alarm = new TimerAlarm(() => void this.keep());
  /** The last report that was made while the handler replayed its stored calls. */
  held: Word | undefined;
  #latest: Word[] = [];
  #needsRenewal = false;
  #isStopped: boolean;

  constructor(lease: JobLease, core: Core, decision: Decision) {
    this.#lease = lease;
    this.#core = core;
    this.#decision = decision;
    this.#timeout = Math.min(PROGRESS_TIMEOUT_MS, core.transport.timeout);
    this.#isStopped = decision.isClosed;
  }

  /** A replay repeats old reports. Written at once, they would make the progress go backwards. */
  async store(value: unknown, isReplaying: boolean): Promise<void> {
    if (this.#lease.loss !== undefined) throw this.#lease.signal.reason;
    this.held = this.#encode(value);
    if (!isReplaying) await this.flush();
  }

  async flush(): Promise<void> {
    const lease = this.#lease;
    if (this.held === undefined) return;
    this.#latest = ["SET", lease.key("progress"), this.held, "PX", String(lease.resultTtl)];
    this.held = undefined;
    // An overdue job may still commit. Its renewal decides whether it is lost.
    const wasOverdue = lease.isOverdue(now());
    const written = this.#write();
    const ended = (this.writing = written.catch(() => undefined));
    try {
      await written;
    } catch (error) {
      if (error instanceof UnavailableError || lacksRoom(error)) {
        if (now() < (nextWarningAt.get(this.#core) ?? -Infinity)) return;
        nextWarningAt.set(this.#core, now() + WARNING_INTERVAL_MS);
        return this.#core.transport.warn(`the progress of ${lease.label} is not stored: ${messageOf(error)}`);
      }
      if (!hasCause(error, "delivery_ended")) throw error;
      if (wasOverdue || lease.isOverdue(now()) || this.#decision.isClosed) return;
      this.#core.keeper.end(lease, ENDED);
      throw lease.signal.reason;
    } finally {
      if (this.writing === ended) this.writing = undefined;
    }
  }

  /** Extends the lifetime of the key. That needs the lease, so it precedes NACK and QWAIT. Never throws. */
  async keep(): Promise<void> {
    if (this.writing) await this.writing;
    if (!this.#needsRenewal) return;
    const lease = this.#lease;
    const ttl = Math.max(lease.resultTtl, lease.hasResult ? KEPT_MS : 0);
    try {
      const request = this.#whileLeased(["PEXPIRE", lease.key("progress"), String(ttl)]);
      await this.#core.transport.cleanUp(request, this.#timeout);
      this.#renewAfter(ttl / 3);
    } catch {
      if (lease.loss === undefined) this.#renewAfter(Math.max(lease.resultTtl / 12, RENEWAL_PAUSE_MS));
    }
  }

  stop(): void {
    this.#isStopped = true;
    this.#alarm.clear();
  }

  /** A refused value also gets a warning, because often nothing awaits `Job.setProgress`. */
  #encode(value: unknown): Word {
    const { values } = this.#core;
    try {
      return values.encode("progress", value);
    } catch (error) {
      values.warnOnce("refused progress", `the progress of a job is not stored: ${messageOf(error)}`);
      throw error;
    }
  }

  async #write(): Promise<void> {
    const { transport } = this.#core;
    const send = (set: Word[]): Promise<unknown> => transport.send(this.#whileLeased(set), this.#timeout);
    if (transport.level.mayReach(6)) {
      try {
        await send(this.#lease.boundToJob(this.#latest));
        this.#needsRenewal = false;
        return;
      } catch (error) {
        const lacksLevel = transport.level.isRefused(6, error) || hasCause(error, "bad_syntax");
        if (!lacksLevel && !(error instanceof AuthError)) throw error;
      }
    }
    this.#needsRenewal = true;
    this.#renewAfter(this.#lease.resultTtl / 3);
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
