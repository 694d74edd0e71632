// The errors with which a handler steers a retry, and the outcome that each error means.

import { millis, timeLeft } from "../arguments.js";
import { hasCode, keepNames, messageOf, StepFailedError, UsageError, WaitTimeoutError } from "../errors.js";
import { describe } from "../jobs/format.js";
import type { Word } from "../protocol/frames.js";
import { tagOf, topicName } from "../protocol/routing.js";
import { InexactError, type Values } from "../values.js";
import { type JobLease, REMOVED } from "./lease.js";
import type { JobLocks } from "./locks.js";
import { failsForGood, type Nack, nackFor, type Outcome, type OutcomeKind } from "./rules/outcome.js";

const DELAY_MS_MAX = 400 * 86_400_000;

/** Throw it in a handler to let the job fail, and run again after `delay`. Only the last is logged. */
export class Retry extends Error {
  /** The name of the class. */
  override name = "Retry";
  /** The time until the next attempt, in milliseconds. */
  readonly delay: number;
  /** @internal */
  readonly isCut: boolean;

  /** Takes the delay in milliseconds. It counts as at most 400 days, with a warning. */
  constructor(delay: number) {
    super(`run the job again after ${delay} ms`);
    this.delay = Math.min(millis("delay", timeLeft(delay)), DELAY_MS_MAX);
    this.isCut = delay > DELAY_MS_MAX;
  }
}

/** Throw it in a handler to run the job again after `delay`, without a failure or a commit. */
export class Postpone extends Error {
  /** The name of the class. */
  override name = "Postpone";
  /** The time until the next attempt, in milliseconds. */
  readonly delay: number;

  /** Takes the delay in milliseconds, at most 400 days. */
  constructor(delay: number) {
    super(`postpone the job by ${delay} ms`);
    this.delay = millis("delay", timeLeft(delay));
    if (delay > DELAY_MS_MAX) throw new UsageError("a job can be postponed by at most 400 days");
  }
}

/** Throw it in a handler to make the job a dead letter at once. Its message is the reason. */
export class Reject extends Error {
  /** The name of the class. */
  override name = "Reject";
}

/** Leaves a handler whose job waits. A `catch` should throw it again. */
export class Suspended extends Error {
  /** The name of the class. */
  override name = "Suspended";
}

keepNames({ Retry, Postpone, Reject, Suspended });

// A subclass would change the type that handlers and traces see.
const libraryRejects = new WeakSet<Reject>();

/** Rejects a job for a mistake that the library has found, such as a wrong result. */
export function libraryReject(reason: string): Reject {
  const error = new Reject(reason);
  Error.captureStackTrace(error, libraryReject);
  libraryRejects.add(error);
  return error;
}

/** Returns whether the job becomes a dead letter, other than by the application's own `Reject`. */
export function diesOfError(lease: JobLease, outcome: Outcome): boolean {
  if (lease.isDeadLetter || !failsForGood(outcome, lease.isLastAttempt)) return false;
  const first = decidingError(outcome.error);
  return !(first instanceof Reject) || libraryRejects.has(first);
}

/** Without this warning, a job that blocks the event loop would silently become a dead letter. */
export const TOO_LATE =
  "ended too late, and may run again unless it was removed: " +
  "the connection broke, or a blocked event loop let the lease expire";

/** Gives the rule the facts of a delivery. */
export function outcomeFor(kind: OutcomeKind, lease: JobLease, error: unknown, nack?: Nack): Outcome {
  const isDeadLetter = lease.isDeadLetter || lease.topic.endsWith(".dlq");
  const facts = { ...nack, attempt: lease.attempt, isDeadLetter, random: Math.random() };
  return { kind, error, nack: nackFor(kind, facts) };
}

/** The job runs again later, with a warning but without a failure. */
export function deferred(kind: "lock_lost" | "no_room", lease: JobLease, error: unknown): Outcome {
  const reason = messageOf(error);
  const warning = [`${lease.label} will run again: ${reason}`] as const;
  return { ...outcomeFor(kind, lease, error, { reason }), warning };
}

/** The job runs again at once, with a warning but without a failure. */
export function returned(lease: JobLease, error: unknown, why: string, cause?: unknown): Outcome {
  return { ...outcomeFor("returned", lease, error), warning: [`${lease.label} ${why}`, cause] };
}

/** Returns whether an error may come from a child process that the signal of a stop has ended. */
export function mentionsStopSignal(error: unknown): boolean {
  const { signal, code, status, exitCode } = Object(error) as Record<string, unknown>;
  const marks = [signal, code, status, exitCode].filter((mark) => ["string", "number"].includes(typeof mark));
  return /SIGTERM|SIGINT|\b(143|130)\b/.test([describe(error).split("\n", 1)[0], ...marks].join(" "));
}

export function lost({ label }: JobLease, error: unknown, loss: string): Outcome {
  return { kind: "lost", error, warning: [`${label} ${loss === REMOVED ? "was removed" : TOO_LATE}`] };
}

export function failed(lease: JobLease, error: unknown, reason: string, advice?: string): Outcome {
  const outcome = outcomeFor("failed", lease, error, { reason: advice ? `${reason}\n${advice}` : reason });
  const message = `${lease.label} failed in attempt ${lease.attempt}`;
  return { ...outcome, warning: [advice ? `${message}; ${advice}` : message, error] };
}

/** Takes what a handler or a step has thrown. `advice` goes into the log and the reason of a failure. */
export function classify(lease: JobLease, thrown: unknown, locks?: JobLocks, advice?: string): Outcome {
  const error = thrown ?? new Error(`the handler threw ${thrown}`);
  // The handler has probably given up because of the job's signal.
  if (lease.loss !== undefined) return lost(lease, error, lease.loss);
  const first = decidingError(thrown);
  if (first instanceof Postpone) return outcomeFor("postponed", lease, error, { delay: first.delay });
  if (locks?.explains(first)) return deferred("lock_lost", lease, first);
  if (locks?.lackedRoom(first)) return deferred("no_room", lease, first);
  if (first instanceof Retry) {
    const outcome = outcomeFor("retry", lease, error, { delay: first.delay, reason: describe(first) });
    if (lease.isLastAttempt)
      return { ...outcome, warning: [`${lease.label} failed in attempt ${lease.attempt}`, error] };
    return first.isCut ? { ...outcome, warning: [`${lease.label} is delayed by only 400 days`] } : outcome;
  }
  if (!rejects(first)) return failed(lease, error, describe(thrown), advice);
  const outcome = outcomeFor("rejected", lease, error, { reason: describe(first.message || first) });
  const event = outcome.nack?.dead ? "is rejected" : "failed";
  return { ...outcome, warning: [`${lease.label} ${event} in attempt ${lease.attempt}`, error] };
}

/** Encodes the value of a step, or else a result. Another attempt would not repair a wrong value. */
export function encodeOrReject(values: Values, value: unknown, step?: string): Word {
  try {
    return values.encode(step ? "step" : "result", value, step);
  } catch (error) {
    if (error instanceof InexactError) throw libraryReject(error.message);
    const subject = step ? `the value of the step ${JSON.stringify(step)}` : "the result";
    throw libraryReject(`${subject} is neither JSON nor bytes: ${messageOf(error)}`);
  }
}

/** A commit across shards can never succeed, so the job does not try again. */
export function rejectionForShards({ topic }: JobLease, error: unknown): Reject | undefined {
  if (!hasCode(error, "CROSSSLOT")) return undefined;
  const tag = tagOf(topicName(topic)).toString();
  return libraryReject(
    `each name in job.transaction needs the tag {${tag}} of its topic: ${messageOf(error)}`,
  );
}

function rejects(error: unknown): error is Error {
  return error instanceof Reject || error instanceof StepFailedError || error instanceof WaitTimeoutError;
}

/** `Promise.any` throws a group. The job can still succeed unless all errors in it reject. */
export function decidingError(thrown: unknown): unknown {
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
