// The errors of this package. The class of each says what the caller may do next.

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

/** Owners would wait for each other in a cycle. Release the owner's locks and begin again. */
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

const CLASSES: Record<string, typeof RefusedError> = {
  NOAUTH: AuthError,
  NOPERM: AuthError,
  TOOBIG: TooLargeError,
  FENCED: FencedError,
  DEADLOCK: DeadlockError,
};
const UNKNOWN_HASH_COMMAND = /unknown command 'H(GET|GETALL|GETV|SET|DEL|INCRBY)'/;
const UNKNOWN_OF_LEVEL_4 =
  /unknown command 'STRICT'|'FORGET' is not a message id|unknown option '(FULL'.*usage: PUB|ONEXPIRY')/;
const TIME_OF_LEVEL_4 = /(DELAY|BACKOFF|DEDUP|RATE) must be a number from \d to 2592000000, not \d{10}/;
// A cause that begins with a code is a failed command of a strict transaction, whose size is fine.
const TOO_LARGE = /^((?!ERR |TOOBIG )[\w ]+ bytes exceeds the limit|a transaction can have at most)/;

function withUpgrade(text: string, level: number): string {
  return `${text.trimEnd()}; this call needs feature level ${level}, so upgrade the cluster`;
}

/** Returns the error for an error reply. */
export function refusal(code: string, text: string): RefusedError {
  let Class = CLASSES[code] ?? RefusedError;
  if (code === "EXECABORT") {
    // An aborted transaction has one code for all causes. Its text is
    // "nothing was done: command 1 (FENCE): stale token ...".
    const cause = text.slice(text.indexOf("): ") + 3);
    if (cause.startsWith("stale token")) Class = FencedError;
    if (TOO_LARGE.test(cause)) Class = TooLargeError;
  }
  const isOfLevel4 = UNKNOWN_OF_LEVEL_4.test(text) || TIME_OF_LEVEL_4.test(text);
  const level = UNKNOWN_HASH_COMMAND.test(text) ? 3 : isOfLevel4 ? 4 : undefined;
  return new Class(`${code} ${level ? withUpgrade(text, level) : text}`, code);
}

export function needsLevel4(error: unknown): boolean {
  return error instanceof RefusedError && error.message.includes("needs feature level 4");
}

export function hasCode(error: unknown, code: string): boolean {
  return error instanceof RefusedError && error.code === code;
}

/** Throws the error of a command of level 3. An older node says only that it does not know it. */
export function explainLevel(error: unknown): never {
  if (
    error instanceof RefusedError &&
    /unknown (command|option)/.test(error.message) &&
    !needsLevel4(error)
  ) {
    error.message = withUpgrade(error.message, 3);
  }
  throw error;
}

/** Returns whether the same call may succeed later, without the help of a person. */
export function isTransient(error: unknown): boolean {
  return error instanceof UnavailableError || hasCode(error, "OOM");
}

// An EXECABORT for lack of room has no code of its own.
const NO_ROOM_TEXTS = [
  "(PUB): the topic holds ",
  "(PUB): the topic stores ",
  "(PUB): this shard holds ",
  "(PUB): this shard has ",
  "done: the keys of this shard would exceed ",
];

export function isFullDisk(error: unknown): boolean {
  return hasCode(error, "BUSY") && messageOf(error).includes("rejects writes: the disk of node");
}

/** Returns whether a topic, the memory or a disk of the cluster is full. */
export function lacksRoom(error: unknown): boolean {
  if (hasCode(error, "EXECABORT")) return NO_ROOM_TEXTS.some((text) => messageOf(error).includes(text));
  return hasCode(error, "OOM") || hasCode(error, "QFULL") || isFullDisk(error);
}

export function copyOf(error: QuorateError): QuorateError {
  const Class = error.constructor as typeof QuorateError;
  return Object.assign(new Class(error.message), error);
}

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
