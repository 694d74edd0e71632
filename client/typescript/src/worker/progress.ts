// Keeps the progress of a job for as long as the job exists.
//
// Progress is a key. A write binds it to its job, and the cluster does the rest.

import type { Core } from "../core.js";
import { hasCause, lacksRoom, messageOf, UnavailableError } from "../errors.js";
import { now } from "../io/time.js";
import { PROGRESS_TIMEOUT_MS } from "../jobs/format.js";
import { ENDED } from "../leases.js";
import type { Word } from "../protocol/frames.js";
import type { Request } from "../protocol/request.js";
import { Transaction } from "../transaction.js";
import type { JobLease } from "./lease.js";
import type { Decision } from "./rules/decision.js";

// A full node refuses every report of every job, so a warning for each would flood the log.
const WARNING_INTERVAL_MS = 60_000;
const nextWarningAt = new WeakMap<Core, number>();

/**
 * Returns the commands for the commit of a submitted job, if any delivery may have written progress.
 * This also serves stored data: libraries up to 0.5.0 gave the progress of a waiting job 400 days.
 */
export function progressExpiry(lease: JobLease, hasWritten: boolean): Word[][] {
  // A dead letter returns with a new id, and begins again with attempt 1.
  const isFirst = lease.row.attempt === 1 && lease.id === lease.row.first_id;
  return isFirst && !hasWritten ? [] : [["PEXPIRE", lease.key("progress"), String(lease.resultTtl)]];
}

/** The progress that one delivery has written. */
export class Progress {
  /** The last write, until it has ended. It needs the lease, so the answer waits for it. */
  writing: Promise<unknown> | undefined;
  readonly #lease: JobLease;
  readonly #core: Core;
  readonly #decision: Decision;
  readonly #timeout: number;
  /** The last report that was made while the handler replayed its stored calls. */
  held: Word | undefined;

  constructor(lease: JobLease, core: Core, decision: Decision) {
    this.#lease = lease;
    this.#core = core;
    this.#decision = decision;
    this.#timeout = Math.min(PROGRESS_TIMEOUT_MS, core.transport.timeout);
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
    const set = ["SET", lease.key("progress"), this.held, "PX", String(lease.resultTtl)];
    this.held = undefined;
    // An overdue job may still commit. Its renewal decides whether it is lost.
    const wasOverdue = lease.isOverdue(now());
    const written = this.#core.transport.send(this.#whileLeased(lease.boundToJob(set)), this.#timeout);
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

  #whileLeased(command: Word[]): Request {
    const request = new Transaction().request("read", [this.#lease.renewal(), command]);
    request.reportsFullDisk = true;
    return request.inDatabase0();
  }
}
