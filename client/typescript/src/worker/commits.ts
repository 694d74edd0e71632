// Sends the commits and the steps of a worker's jobs, and repeats those that find no room.

import type { Core } from "../core.js";
import { itemsOf } from "../cursor.js";
import {
  AuthError,
  ConflictError,
  FencedError,
  hasCause,
  InDoubtError,
  lacksRoom,
  messageOf,
  RefusedError,
  TooLargeError,
} from "../errors.js";
import { now, pause } from "../io/time.js";
import { jobEvent } from "../jobs/history.js";
import { jobInfo } from "../jobs/info.js";
import { ENDED } from "../leases.js";
import { ackWords } from "../messages.js";
import { backoff } from "../protocol/connection.js";
import type { RawReply, Word } from "../protocol/frames.js";
import { Request } from "../protocol/request.js";
import { execReplies, type Transaction } from "../transaction.js";
import { BATCHED_RESULT_BYTES_MAX, CommitBatches } from "./commit-batches.js";
import { rejectionForShards, deferred, lost, outcomeFor, libraryReject, returned } from "./errors.js";
import { withIdentities } from "./follow-ups.js";
import type { JobLease } from "./lease.js";
import type { JobLocks } from "./locks.js";
import type { PendingResults } from "./pending.js";
import { progressExpiry } from "./progress.js";
import type { StoredResult } from "./results.js";
import type { Outcome } from "./rules/outcome.js";
import type { RoomWait } from "./rules/room.js";

/** What commits together with the ACK of a job. */
export interface Commit {
  readonly transaction: Transaction;
  readonly locks: JobLocks | undefined;
  readonly result: StoredResult | undefined;
  readonly hasProgress: boolean;
}

export class Committer {
  readonly #core: Core;
  readonly #room: RoomWait;
  readonly #stop: AbortSignal;
  readonly #pending: PendingResults;
  readonly #batches: CommitBatches;
  /** True after the history of the topic has refused to keep a result. */
  #needsKeys = false;

  /** After `stop`, nothing waits for room. */
  constructor(core: Core, room: RoomWait, stop: AbortSignal, pending: PendingResults) {
    this.#core = core;
    this.#room = room;
    this.#stop = stop;
    this.#pending = pending;
    this.#batches = new CommitBatches((request) => this.#send(request));
  }

  /** Throws the errors that are failures of the job. A NACK after a commit changes nothing. */
  async commit(lease: JobLease, commit: Commit): Promise<Outcome> {
    const { transaction, locks, result, hasProgress } = commit;
    const { transport, hooks, setups } = this.#core;
    const checks = setups.check(transaction.tasks);
    try {
      if (checks.before) await checks.before;
    } catch (error) {
      return await this.#afterRefusal(lease, error, 0, false);
    }
    const ofLocks = locks?.commands() ?? [];
    const insteadOfSet = this.#needsKeys ? undefined : result?.insteadOfSet;
    const last = [[...ackWords(lease), ...(result?.ackOptions ?? []), ...(insteadOfSet ?? [])], ...ofLocks];
    let copy: Word[] | undefined;
    if (result?.set) last.push(...transaction.switchToDatabase0(transport.database));
    if (result?.set && !insteadOfSet) {
      if (result.isCopy) copy = lease.boundToJob(result.set);
      else last.push(result.set);
    }
    const isSmallResult = result !== undefined && result.bytes <= BATCHED_RESULT_BYTES_MAX;
    const mayShare = isSmallResult && transaction.isEmpty && !locks;
    const attempts: Request[] = [];
    try {
      await hooks.around(transaction.publications, async (rewrite) => {
        const attempt = (commands: Word[][]): Promise<RawReply> => {
          // The ACK aborts a repetition, so this needs no session. It also makes the commit strict.
          const request = transaction.request(
            "repeat",
            commands,
            withIdentities(lease, "", transaction.commands, rewrite),
          );
          attempts.push(request);
          if (mayShare && attempts.length === 1) return this.#batches.send(request, commands);
          return this.#send(request);
        };
        const sendWith = (commands: Word[][]): Promise<RawReply> =>
          this.#untilRoom(lease, () => (copy ? this.#withCopy(attempt, commands, copy) : attempt(commands)));
        const expiry = result?.set ? progressExpiry(lease, hasProgress) : [];
        const reply = await sendWith([...last, ...expiry]).catch((error) => {
          // A worker that writes no progress needs no right to its key.
          if (expiry.length === 0 || !(error instanceof AuthError)) throw error;
          return sendWith(last);
        });
        execReplies(reply);
      });
      locks?.onCommit(ofLocks.length);
      if (checks.beside) await checks.beside;
      return { kind: "committed" };
    } catch (error) {
      if (error instanceof TooLargeError) {
        throw libraryReject(`the commit of the job is too large: ${error.message}`);
      }
      if (attempts.length === 0) throw error;
      if (insteadOfSet && hasCause(error, "result_not_kept")) {
        this.#needsKeys = true;
        return await this.commit(lease, commit);
      }
      const maybeApplied = attempts.some((request) => request.maybeApplied);
      return await this.#afterRefusal(lease, error, transaction.length, maybeApplied);
    }
  }

  /** Sends a request of a step, and repeats it while it finds no room. */
  write(lease: JobLease, nextRequest: () => Request): Promise<RawReply> {
    return this.#untilRoom(lease, () => this.#send(nextRequest()));
  }

  #send(request: Request): Promise<RawReply> {
    request.reportsFullDisk = true;
    return this.#core.transport.send(request);
  }

  /** Commits without the copy of a result if that may be what the cluster refuses. */
  async #withCopy(
    attempt: (commands: Word[][]) => Promise<RawReply>,
    commands: Word[][],
    copy: Word[],
  ): Promise<RawReply> {
    try {
      return await attempt([...commands, copy]);
    } catch (error) {
      if (!(error instanceof RefusedError)) throw error;
      if (hasCause(error, "delivery_ended", "topic_full", "tenant_full")) throw error;
    }
    return await attempt(commands);
  }

  async #untilRoom(lease: JobLease, send: () => Promise<RawReply>): Promise<RawReply> {
    let refusedSince: number | undefined;
    for (let refusals = 0; ; refusals++) {
      // What `send` throws at once is no refusal of the cluster, and must not be repeated.
      const sending = send();
      try {
        const reply = await sending;
        if (refusals > 0) this.#room.noteSuccess();
        return reply;
      } catch (error) {
        if (!lacksRoom(error) || this.#stop.aborted || lease.loss !== undefined) throw error;
        this.#pending.noteRefusal(lease);
        if (!this.#room.mayWait((error as RefusedError).cause, (refusedSince ??= now()), now())) throw error;
      }
      await pause(backoff(refusals), this.#stop);
    }
  }

  /** `length` is the number of the handler's own commands. */
  async #afterRefusal(
    lease: JobLease,
    error: unknown,
    length: number,
    maybeApplied: boolean,
  ): Promise<Outcome> {
    if (error instanceof ConflictError) return outcomeFor("returned", lease, error);
    if (lacksRoom(error)) {
      if (lease.loss !== undefined) throw lease.error(lease.loss);
      return deferred("no_room", lease, error);
    }
    if (!(error instanceof RefusedError)) return returned(lease, error, `may run again: ${messageOf(error)}`);
    if ((error.command ?? 0) <= length) throw rejectionForShards(lease, error) ?? error;
    if (error instanceof FencedError) return deferred("lock_lost", lease, error);
    if (!hasCause(error, "delivery_ended")) throw error;
    // An earlier attempt may have committed the job. Otherwise the worker has lost it.
    const hasCommitted = maybeApplied && (await this.#hasCommitted(lease));
    if (hasCommitted) return { kind: "committed" };
    if (hasCommitted === false) return lost(lease, lease.error(ENDED), ENDED);
    const doubt = `the connection broke in the commit of ${lease.label}, so it is unknown whether that took effect`;
    return { kind: "lost", error: new InDoubtError(doubt), warning: [doubt] };
  }

  /** Returns undefined if the job is gone, and no history shows its end. */
  async #hasCommitted({
    topic,
    group = "default",
    attempt,
    row,
    isDeadLetter,
  }: JobLease): Promise<boolean | undefined> {
    if (isDeadLetter) return undefined;
    const id = String(row.first_id);
    const read = (words: Word[]): Promise<RawReply> => this.#send(new Request(words, "read"));
    try {
      const job = await read(["QGET", topic, id, "MAXBODY", "0"]);
      if (job && jobInfo(job).groups.some((it) => it.group === group)) return false;
      for await (const item of itemsOf(read, ["QHISTORY", topic, "CURSOR"], ["JOB", id, "MAXBODY", "0"])) {
        const event = jobEvent(item);
        if (event.group !== group) continue;
        // The failure of an earlier attempt says nothing about the end.
        if (event.outcome === "failed" && event.attempt < attempt) break;
        return event.outcome === "done" && event.attempt === attempt;
      }
    } catch {
      // A cluster may have no history, and a user may lack the right to read.
    }
    return undefined;
  }
}
