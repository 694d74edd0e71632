// The errors of this package. The class of each says what the caller may do next.

import type { Cause } from "./causes.js";

/** The base of all errors of this package. */
export class QuorateError extends Error {
  /** Creates an error whose `name` is that of its class. */
  constructor(message: string, options?: { cause?: unknown }) {
    super(message, options);
    Object.defineProperty(this, "name", { value: new.target.name, writable: true, configurable: true });
  }
}

/** A URL or an argument is wrong, or a call is not allowed in this state. Nothing was sent. */
export class UsageError extends QuorateError {}

/** The client is closed. The call had no effect. */
export class ClosedError extends QuorateError {
  /** Creates the error, by default with its usual text. */
  constructor(message = "the client is closed") {
    super(message);
  }
}

/** The cluster did not serve the call in time. It had no effect, and may be repeated. */
export class UnavailableError extends QuorateError {}

/** The write may have taken effect, or may still do so. Read the data before you repeat it. */
export class InDoubtError extends QuorateError {}

/** The call was refused and had no effect. The message says why. */
export class RefusedError extends QuorateError {
  /** The error code of the protocol, such as `"QFULL"`. */
  readonly code: string;
  /** Says more than the code, if there is more to say, such as `"topic_full"`. */
  declare readonly cause?: Cause | undefined;
  /** The number of the command that has aborted a transaction, from 1 on. */
  declare readonly command?: number | undefined;

  /** Creates an error with a code of the protocol. */
  constructor(message: string, code = "ERR") {
    super(message);
    this.code = code;
  }
}

/** The login or the certificate of the nodes was refused, or the user lacks a right. */
export class AuthError extends RefusedError {}

/** A name, value or request exceeds a limit. */
export class TooLargeError extends RefusedError {}

/** The lock that guards this write is no longer held. Stop the work that it protected. */
export class FencedError extends RefusedError {}

/** Holders would wait for each other in a cycle. Release the outer locks and begin again. */
export class DeadlockError extends RefusedError {}

/** A key that the transaction watches has changed. Read it again and build a new transaction. */
export class ConflictError extends RefusedError {}

/** Other owners held the lock during the whole wait. */
export class LockTimeoutError extends QuorateError {}

/** The lock has ended, so another owner may work at the same time. */
export class LockLostError extends QuorateError {}

/** The worker no longer has the job, so its transaction cannot commit. */
export class JobLostError extends QuorateError {}

/** A job will have no result. */
export class JobError extends QuorateError {
  /** Why. For the error of a handler, the first line is `Type: message`, and the stack follows. */
  readonly reason: string;

  /** Creates an error with the reason of a job. */
  constructor(message: string, reason: string) {
    super(message);
    this.reason = reason;
  }
}

/** The job is a dead letter. `JobHandle.retry` runs it again. */
export class JobFailedError extends JobError {}

/** The job was removed, has expired or is unknown, or its result has expired or was not stored. */
export class JobGoneError extends JobError {}

/** A step or a child has failed for good. Unless the handler catches this, its job dies. */
export class StepFailedError extends JobError {}

/** A signal has not come in time. Unless the handler catches this, its job dies. */
export class WaitTimeoutError extends QuorateError {}

/** Restores the names of classes, and so of their errors. A bundler renames classes, but not these keys. */
export function keepNames(classes: Record<string, object>): void {
  for (const [name, Class] of Object.entries(classes)) Object.defineProperty(Class, "name", { value: name });
}

keepNames({
  QuorateError,
  UsageError,
  ClosedError,
  UnavailableError,
  InDoubtError,
  RefusedError,
  AuthError,
  TooLargeError,
  FencedError,
  DeadlockError,
  ConflictError,
  LockTimeoutError,
  LockLostError,
  JobLostError,
  JobError,
  JobFailedError,
  JobGoneError,
  StepFailedError,
  WaitTimeoutError,
});

/** By code or cause. */
const CLASSES = new Map<string | undefined, typeof RefusedError>([
  ["NOAUTH", AuthError],
  ["NOPERM", AuthError],
  ["DEADLOCK", DeadlockError],
  ["too_large", TooLargeError],
  ["stale_token", FencedError],
]);

const CAUSES_OF_CODES = new Map<string, Cause>([
  ["TOOBIG", "too_large"],
  ["OOM", "memory_full"],
  ["FENCED", "stale_token"],
  ["NOTOWNER", "lock_not_held"],
]);

/** Returns the error for an error that the node has explained (CLIENT CAUSES). */
export function refusalWith(code: string, text: string, cause?: string, command?: number): RefusedError {
  const Class = CLASSES.get(code) ?? CLASSES.get(cause) ?? RefusedError;
  return Object.assign(new Class(`${code} ${text}`, code), cause && { cause }, command && { command });
}

/** Returns the error for an error without fields, as inside the reply to EXEC or a script. */
export function refusal(code: string, text: string): RefusedError {
  return refusalWith(code, text, CAUSES_OF_CODES.get(code));
}

export function hasCause(error: unknown, ...causes: Cause[]): boolean {
  return error instanceof RefusedError && causes.includes(error.cause!);
}

export function hasCode(error: unknown, code: string): boolean {
  return error instanceof RefusedError && error.code === code;
}

/** Returns whether the same call may succeed later, without the help of a person. */
export function isTransient(error: unknown): boolean {
  return error instanceof UnavailableError || hasCode(error, "OOM");
}

export function lacksRoom(error: unknown): boolean {
  return hasCause(error, "topic_full", "tenant_full", "shard_full", "memory_full", "disk_full");
}

export function copyOf(error: QuorateError): QuorateError {
  const Class = error.constructor as typeof QuorateError;
  return Object.assign(new Class(error.message), error);
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
