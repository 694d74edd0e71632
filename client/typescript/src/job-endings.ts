// The ways in which a delivery can end. These functions send nothing and log nothing.

import { messageOf, StepFailedError, WaitTimeoutError } from "./errors.js";
import { describe } from "./job-format.js";
import { doubledDelay, type Nack, withJitter } from "./job-nacks.js";
import { type JobLease, labelOf, Postpone, Reject, Retry } from "./job.js";

const LOST_LOCK_PAUSE_MS = 1000;

export const REMOVED = "it was removed";

/** An ACK, this NACK, or nothing because the cluster has ended the delivery. */
export type Answer = "ack" | Nack | undefined;

/** How a delivery ends: what the cluster, the listeners of `onOutcome` and the log get. */
export interface Ending {
  readonly answer: Answer;
  /** Without it, the job is done. */
  readonly error?: unknown;
  readonly warning?: readonly [message: string, cause?: unknown] | undefined;
}

/** An ending of a job that is not done. */
export interface Return extends Ending {
  readonly answer: Nack | undefined;
  readonly error: unknown;
}

/** Otherwise a job that blocks the event loop would become a dead letter without a warning. */
export const TOO_LATE =
  "ended too late, and may run again unless it was removed: " +
  "the connection broke, or a blocked event loop let the lease end";

/** Returns the job at once, and without a failure. */
export function withoutFailure(error: unknown): Return {
  return { answer: { keep: true }, error };
}

export function afterLostLock({ job }: JobLease, error: unknown): Return {
  const warning = [`${labelOf(job)} will run again: ${messageOf(error)}`] as const;
  return { answer: { delay: withJitter(LOST_LOCK_PAUSE_MS), keep: true }, error, warning };
}

/** A refusal that passes must not turn healthy jobs into dead letters. */
export function afterLackOfRoom({ job }: JobLease, error: unknown): Return {
  const reason = messageOf(error);
  const warning = [`${labelOf(job)} will run again: ${reason}`] as const;
  return { answer: { delay: doubledDelay(job.attempt - 1), keep: true, reason }, error, warning };
}

/** Takes what a handler or a step has thrown. `advice` goes into the log and the reason of a failure. */
export function afterError(lease: JobLease, thrown: unknown, advice?: string): Return {
  const { job, locks, loss } = lease;
  const error = thrown ?? new Error(`the handler threw ${thrown}`);
  // The handler has probably given up because of the job's signal.
  if (loss !== undefined) {
    return {
      answer: undefined,
      error,
      warning: [`${labelOf(job)} ${loss === REMOVED ? "was removed" : TOO_LATE}`],
    };
  }
  const first = decidingError(thrown);
  if (first instanceof Postpone) return { answer: { delay: first.delay, keep: true }, error };
  if (locks?.explains(first)) return afterLostLock(lease, first);
  if (locks?.lackedRoom(first)) return afterLackOfRoom(lease, first);
  if (first instanceof Retry) {
    const warning = first.isCut ? ([`${labelOf(job)} is delayed by only 400 days`] as const) : undefined;
    return { answer: { delay: first.delay, reason: describe(first) }, error, warning };
  }
  if (!rejects(first)) return failure(lease, error, describe(thrown), advice);
  const reason = describe(first.message || first);
  // A dead letter cannot become one again.
  if (job.topic.endsWith(".dlq") || lease.row.topic !== undefined) return failure(lease, error, reason);
  const warning = [`${labelOf(job)} is rejected in attempt ${job.attempt}`, error] as const;
  return { answer: { dead: true, reason }, error, warning };
}

/** The job runs again after its backoff, unless this was its last attempt. */
export function failure({ job }: JobLease, error: unknown, reason: string, advice?: string): Return {
  const message = `${labelOf(job)} failed in attempt ${job.attempt}`;
  return {
    answer: { backoff: true, reason: advice ? `${reason}\n${advice}` : reason },
    error,
    warning: [advice ? `${message}; ${advice}` : message, error],
  };
}

function rejects(error: unknown): error is Error {
  return error instanceof Reject || error instanceof StepFailedError || error instanceof WaitTimeoutError;
}

/** `Promise.any` throws a group. The job can still succeed unless all errors in it reject. */
function decidingError(thrown: unknown): unknown {
  const errors = leavesOf(thrown);
  return errors.every(rejects) ? errors[0] : errors.find((error) => !rejects(error));
}

/** Returns the error, or the errors within a group in their order. A group can contain itself. */
function leavesOf(thrown: unknown): unknown[] {
  const leaves: unknown[] = [];
  const seen = new Set<unknown>();
  const open = [thrown];
  while (open.length > 0) {
    const error = open.pop();
    if (seen.has(error)) continue;
    seen.add(error);
    const members: unknown[] =
      error instanceof AggregateError && Array.isArray(error.errors) ? error.errors : [];
    if (members.length === 0) leaves.push(error);
    for (const member of [...members].reverse()) open.push(member);
  }
  return leaves;
}
