// Sends the commits and the steps of a worker's jobs, and repeats those that find no room.

import {
  AuthError,
  ConflictError,
  FencedError,
  hasCause,
  lacksRoom,
  messageOf,
  RefusedError,
  TooLargeError,
} from "./errors.js";
import type { Hooks } from "./hooks.js";
import { after, Bell, now, onAbort } from "./io/time.js";
import { afterLackOfRoom, afterLostLock, type Ending, TOO_LATE, withoutFailure } from "./job-endings.js";
import { progressExpiry } from "./job-progress.js";
import { type JobCrew, type JobLease, labelOf, Reject } from "./job.js";
import { ENDED } from "./leases.js";
import { RELEASED } from "./lock-table.js";
import { boundToJob, isOnlyCopied } from "./job-results.js";
import { ackWords } from "./messages.js";
import { backoff } from "./protocol/connection.js";
import type { RawReply, Word } from "./protocol/frames.js";
import type { Request } from "./protocol/request.js";
import type { RoomWait } from "./room.js";
import { execReplies, type Transaction } from "./transaction.js";

/** What commits need from their client. */
export interface CommitCrew extends JobCrew {
  readonly hooks: Hooks;
  readonly isStrict: boolean;
}

export class Commits {
  readonly #crew: CommitCrew;
  readonly #room: RoomWait;
  readonly #stop: AbortSignal;
  readonly #stopBell = new Bell();
  #hasWarnedOfLock = false;

  /** After `stop`, nothing waits for room. */
  constructor(crew: CommitCrew, room: RoomWait, stop: AbortSignal) {
    this.#crew = crew;
    this.#room = room;
    this.#stop = stop;
    onAbort(stop, () => this.#stopBell.ring());
  }

  /** Throws the errors that are failures of the job. A NACK after a commit changes nothing. */
  async commit(lease: JobLease, transaction: Transaction, store?: Word[]): Promise<Ending> {
    const { transport, hooks, isStrict } = this.#crew;
    const { job, locks } = lease;
    const ofLocks = locks?.commands() ?? [];
    const storing: Word[][] = store ? [...transaction.switchToDatabase0(transport.database)] : [];
    const copy = store && isOnlyCopied(lease, store) ? boundToJob(lease, store) : undefined;
    if (store && !copy) storing.push(store);
    const forParent = store && lease.row.parent ? ["RESULT", store[2]!] : [];
    const last = [[...ackWords(job), ...forParent], ...ofLocks, ...storing];
    const attempts: Request[] = [];
    try {
      const replies = await hooks.around(transaction.publications, async (rewrite) => {
        const attempt = (commands: Word[][]): Promise<RawReply> => {
          // The ACK aborts a repetition, so this needs no session.
          attempts.push(transaction.request("repeat", commands, rewrite, isStrict));
          return this.#sendOnce(attempts.at(-1)!);
        };
        const sendWith = (commands: Word[][]): Promise<RawReply> =>
          this.#untilRoom(lease, () => (copy ? this.#withCopy(attempt, commands, copy) : attempt(commands)));
        const expiry = store ? progressExpiry(lease) : [];
        if (expiry.length === 0) return execReplies(await sendWith(last), isStrict);
        const reply = await sendWith([...last, ...expiry]).catch((error) => {
          // A worker that writes no progress needs no right to its key.
          if (!(error instanceof AuthError)) throw error;
          return sendWith(last);
        });
        return execReplies(reply, isStrict);
      });
      locks?.onCommit(ofLocks.length);
      for (const reply of replies) {
        if (reply instanceof RefusedError) {
          const advice = "connect with { strict: true }, so that such a job commits nothing and fails";
          transport.warn(`${labelOf(job)} is committed, but one command failed: ${reply.message}; ${advice}`);
        }
      }
      return { answer: undefined };
    } catch (error) {
      if (store && error instanceof TooLargeError) {
        throw new Reject(`the result, together with job.transaction, is too large: ${error.message}`);
      }
      if (attempts.length === 0) throw error;
      const maybeApplied = attempts.some((request) => request.maybeApplied);
      return this.#afterRefusal(lease, error, transaction.length, maybeApplied);
    }
  }

  /** Repeats a request while it finds no room. */
  sendStep(lease: JobLease, nextRequest: () => Request): Promise<RawReply> {
    return this.#untilRoom(lease, () => this.#sendOnce(nextRequest()), true);
  }

  #sendOnce(request: Request): Promise<RawReply> {
    request.reportsFullDisk = true;
    return this.#crew.transport.send(request);
  }

  /** Commits without the copy of a result if that may be what the cluster refuses. */
  async #withCopy(
    attempt: (commands: Word[][]) => Promise<RawReply>,
    commands: Word[][],
    copy: Word[],
  ): Promise<RawReply> {
    const { level } = this.#crew.transport;
    try {
      if (level.mayReach(6)) return await attempt([...commands, copy]);
    } catch (error) {
      if (!(error instanceof RefusedError)) throw error;
      if (hasCause(error, "delivery_ended", "topic_full", "tenant_full")) throw error;
      level.isRefused(6, error);
    }
    return await attempt(commands);
  }

  async #untilRoom(lease: JobLease, send: () => Promise<RawReply>, isStep = false): Promise<RawReply> {
    let refusedSince: number | undefined;
    for (let refusals = 0; ; refusals++) {
      // What `send` throws at once is no refusal of the cluster, and must not be repeated.
      const sending = send();
      try {
        const reply = await sending;
        if (refusals > 0) this.#room.noteSuccess();
        return reply;
      } catch (error) {
        if (!this.#mayCommitLater(error, isStep) || this.#stop.aborted || lease.loss !== undefined)
          throw error;
        if (!this.#room.mayWait(error, (refusedSince ??= now()))) throw error;
      }
      await this.#stopBell.until(() => this.#stop.aborted, after(backoff(refusals)));
    }
  }

  /** Warns once for each worker. */
  checkPlainLocks({ job, plainLocks = new Set() }: JobLease): void {
    const lock = [...plainLocks].find(({ loss }) => loss === RELEASED);
    if (!lock || this.#hasWarnedOfLock) return;
    this.#hasWarnedOfLock = true;
    const name = JSON.stringify(lock.name);
    this.#crew.transport.warn(
      `${labelOf(job)} wrote to job.transaction while the lock ${name} was held, but commits after its ` +
        `release; to protect the transaction, use job.lock(${name})`,
    );
  }

  /** `length` is the number of the handler's own commands. */
  #afterRefusal(lease: JobLease, error: unknown, length: number, maybeApplied: boolean): Ending {
    const label = labelOf(lease.job);
    if (error instanceof ConflictError) return withoutFailure(error);
    if (this.#mayCommitLater(error)) {
      if (lease.loss !== undefined) throw lease.error(lease.loss);
      return afterLackOfRoom(lease, error);
    }
    if (!(error instanceof RefusedError)) {
      return { ...withoutFailure(error), warning: [`${label} may run again: ${messageOf(error)}`] };
    }
    if ((error.command ?? 0) <= length) throw error;
    if (error instanceof FencedError) return afterLostLock(lease, error);
    if (!hasCause(error, "delivery_ended")) throw error;
    // An earlier attempt may have committed the job. Otherwise the worker has lost it.
    if (maybeApplied) return { answer: undefined };
    return { answer: undefined, error: lease.error(ENDED), warning: [`${label} ${TOO_LATE}`] };
  }

  #mayCommitLater(error: unknown, isStep = false): boolean {
    // After a failover, the next node may not know the new level yet.
    return lacksRoom(error) || ((isStep || this.#crew.isStrict) && hasCause(error, "needs_level"));
  }
}
