// The lease of one delivery, and what FETCH has said about its job.
//
// A lease is lost only when the cluster says so. It stands still during an outage, and a late commit
// is refused anyway.

import type { AsyncResource } from "node:async_hooks";
import { JobLostError } from "../errors.js";
import { idempotencyKey } from "../idempotency-key.js";
import { now } from "../io/time.js";
import type { Transport } from "../io/transport.js";
import { IDENTITY_HEADER, keyOf, labelOf, LIFETIME_MS, lifetimeOf, RESULT_HEADER } from "../jobs/format.js";
import { ENDED, Lease } from "../leases.js";
import { extendWords, type Row, type Source } from "../messages.js";
import type { Word } from "../protocol/frames.js";

export const REMOVED = "it was removed";
const NO_LONGER_LEASED = "it was removed, or its lease or connection has ended";

/** The delivery whose handler has the job. */
export interface Holder {
  onLoss(loss: string): void;
  /** Returns whether the handler goes on with the next delivery of its job, after an overdue lease. */
  takeNextDelivery(): boolean;
  /** Returns whether the handler waits for a lock, and would not give up before `time`. */
  waitsForLockUntil(time: number): boolean;
  returnAtStop(): void;
}

export class JobLease extends Lease {
  readonly topic: string;
  readonly group: string | undefined;
  readonly id: number;
  attempt: number;
  readonly tenant: string | undefined;
  readonly row: Row;
  /** Whether a crash of this process could make the job a dead letter. */
  readonly isAtRiskInCrash: boolean;
  /** The start of its present wait for a slot. */
  waitingSince: number;
  /** No handler was idle for this job when the worker asked for it. */
  isAhead = false;
  begunAt = 0;
  /** The `keep` of its task, if the worker has one. */
  keep: number | undefined;
  holder: Holder | undefined;
  /** The asynchronous context that the hooks have given to its handler. */
  scope: AsyncResource | undefined;

  constructor(source: Source, row: Row, ttl: number, receivedAt: number) {
    super(ttl);
    this.topic = source.topic;
    this.group = source.group;
    this.id = row.id;
    this.attempt = row.attempt;
    // In Latin-1, two names that are not UTF-8 stay different.
    this.tenant = row.tenant?.toString("latin1");
    this.row = row;
    this.isAtRiskInCrash = row.failures !== 0 || Boolean(row.suspect) || this.isLastAttempt;
    this.waitingSince = receivedAt;
    this.restart(receivedAt);
  }

  get label(): string {
    return labelOf(this);
  }

  /** Jobs of two topics or groups can have the same id. */
  get jobKey(): string {
    return JSON.stringify([this.id, this.topic, this.group]);
  }

  get isDeadLetter(): boolean {
    return this.row.topic !== undefined;
  }

  get isLastAttempt(): boolean {
    const { failures, max_deliver } = this.row;
    return failures + 1 >= (max_deliver || Infinity);
  }

  /** A dead letter keeps the header, but what its handler returns is not the result of the job. */
  get hasResult(): boolean {
    return (
      (this.keep ?? this.row.headers[RESULT_HEADER] ?? this.row.parent) !== undefined && !this.isDeadLetter
    );
  }

  /** The identities of the job's children are derived from this. */
  get identity(): string {
    const { headers, salt, first_id } = this.row;
    return (
      headers[IDENTITY_HEADER]?.toString() ??
      idempotencyKey([salt, this.topic, this.group ?? "default", first_id])
    );
  }

  idempotencyKey(label: string): string {
    const { headers, salt, first_id } = this.row;
    const identity = headers[IDENTITY_HEADER];
    if (identity) return idempotencyKey([String(identity), this.topic, this.group ?? "default", label]);
    return idempotencyKey([salt, this.topic, this.group ?? "default", first_id, label]);
  }

  /** The lifetime of the job's keys after its end. */
  get resultTtl(): number {
    if (this.keep !== undefined) return Math.min(this.keep, LIFETIME_MS);
    return lifetimeOf(this.row.headers[RESULT_HEADER]);
  }

  /** The cluster counts failures from 0 again when a job stores a step or a child. */
  forgetFailures(): void {
    this.row.failures = 0;
  }

  /** Logs in the context of the handler, so that an error tracker has the job's tags. */
  log(transport: Transport, message: string, cause?: unknown, isError = false): void {
    const write = (): void => transport.warn(message, cause, isError);
    if (this.scope) this.scope.runInAsyncScope(write);
    else write();
  }

  key(kind: "result" | "progress"): string {
    return keyOf(this.topic, kind, this.row.first_id);
  }

  /** Returns a SET that also binds its key to the job. */
  boundToJob(set: Word[]): Word[] {
    return [...set, "JOB", this.topic, String(this.id)];
  }

  /** Returns whether a blocked event loop may have let the lease end. */
  isOverdue(time: number): boolean {
    return time < this.toleratedUntil || (!this.request && time > this.renewAt + this.ttl / 2);
  }

  /**
   * A handler that has blocked the event loop would do so in each attempt. It gets the time to
   * finish, because a late commit counts until the job is delivered again.
   */
  override beforeRenewal(): void {
    if (now() > this.renewAt + this.ttl / 2) this.toleratedUntil = now() + this.ttl;
  }

  override onEnd(loss: string): void {
    super.onEnd(loss);
    this.holder?.onLoss(loss);
  }

  renewal(): Word[] {
    return extendWords(this, this.ttl);
  }

  error(loss: string): JobLostError {
    const why = loss === ENDED ? NO_LONGER_LEASED : loss;
    return new JobLostError(`the worker no longer has ${this.label}: ${why}`);
  }
}
