// A command during all attempts to execute it.

import { InDoubtError, type QuorateError, refusal } from "../errors.js";
import type { RawReply, Word } from "./frames.js";

// A node closes the connection after a larger request, so that one must not be sent.
const BYTES_MAX = (8 << 20) + (64 << 10);
const WORDS_MAX = 1 << 20;

/**
 * Whether a request may be sent again if an earlier attempt may have arrived.
 * - `read`: yes. It changes nothing, or its sender undoes it after a failure. It is never in doubt.
 * - `repeat`: yes. Two executions have the effect of one.
 * - `session`: only in the same client session.
 */
export type Resend = "read" | "repeat" | "session" | "never";

/** The sender sets the first group of fields, and the channel the others. */
export class Request {
  readonly words: Word[];
  readonly resend: Resend;
  /** About the number of bytes. */
  size: number;
  /** Selects the shard of the session. */
  readonly name: Word;
  /** How long the command may wait in the cluster. */
  wait = 0;
  /** The position of the word that gets the remainder of this time, or 0. */
  waitIndex = 0;
  waitUntil = 0;
  /** One attempt of a LOCK waits at most so long. The next one replaces it in time. */
  attemptWait = Infinity;
  deadline = Infinity;
  /** A renewal: it passes the queue, and the channel checks a node that does not answer it. */
  isUrgent = false;
  /** It fails as soon as each node was tried in vain. */
  isProbe = false;
  /** Each refusal is final, and is no reason to check or leave the node. */
  isOptional = false;
  usesDatabase0 = false;
  /** The BUSY of a full disk is final, because the sender decides how long it waits for room. */
  reportsFullDisk = false;
  onDone: ((request: Request) => void) | undefined;
  /** Gets a successful reply that the caller no longer takes. */
  undo: ((reply: RawReply) => void) | undefined;
  /** After the caller has left: is told whether the attempt has ended with a known result. */
  onSettled: ((isKnown: boolean) => void) | undefined;
  /** The same as a promise, if the request has `undo` and its attempt was unanswered. */
  settled: Promise<boolean> | undefined;

  isDone = false;
  /** The correlation id of the last attempt. */
  correlation = 0;
  replaceAt = Infinity;
  reply: RawReply = null;
  error: QuorateError | undefined;
  /** An attempt on the present connection is unanswered. */
  isSent = false;
  /** An earlier attempt may have taken effect. */
  maybeApplied = false;
  /** The time of the last attempt. */
  sentAt = 0;
  /** The time of the first attempt on the present connection. */
  firstSentAt = Infinity;
  /** Its next attempt may be one of many repetitions. */
  needsBrake = false;
  refusals = 0;
  /** The reason why it has to be tried again. */
  lastRefusal = "";
  /** The shard that had no leader for the last attempt. Waits and renewals do not set it. */
  leaderlessShard: number | undefined;
  shard = 0;
  sessionId: number | bigint | undefined;
  /** The sequence number in its session, or 0. */
  seq = 0;

  constructor(words: Word[], resend: Resend, name: Word = "") {
    this.size = checkedSize(words);
    this.words = words;
    this.resend = resend;
    this.name = name;
  }

  /** Returns a read with an option such as WAIT. A later attempt waits only for the rest. */
  static waiting(words: Word[], option: string, wait: number): Request {
    if (wait <= 0) return new Request(words, "read");
    const request = new Request([...words, option, ""], "read");
    request.wait = wait;
    request.waitIndex = words.length + 1;
    return request;
  }

  /** For the keys that belong to a topic, which the clients of all databases share. */
  inDatabase0(): this {
    this.usesDatabase0 = true;
    return this;
  }

  /** Whether no attempt has begun, and none has failed. */
  get isUntried(): boolean {
    return this.correlation === 0 && !this.isDone;
  }

  /** The request must be untried, and far below its limits. */
  append(words: Word[]): void {
    this.words.push(...words);
    this.size += checkedSize(words);
  }

  beginAttempt(now: number): void {
    this.isSent = true;
    this.sentAt = now;
    this.firstSentAt = Math.min(this.firstSentAt, now);
    if (!this.waitIndex) return;
    const rest = this.waitUntil - now;
    this.words[this.waitIndex] = String(Math.max(1, Math.ceil(Math.min(rest, this.attemptWait))));
    this.replaceAt = rest > this.attemptWait ? now + this.attemptWait / 2 : Infinity;
  }

  /** Returns `error`, which promises that the request had no effect, only if that is known. */
  failure(error: QuorateError): QuorateError {
    if (this.resend === "read" || !(this.maybeApplied || this.isSent)) return error;
    return new InDoubtError(`the outcome is unknown: ${error.message}`);
  }
}

function checkedSize(words: Word[]): number {
  let size = 0;
  for (const word of words) size += word.length;
  // A unit of a string takes at most three bytes.
  if (3 * size > BYTES_MAX) size = words.reduce((sum, word) => sum + Buffer.byteLength(word), 0);
  if (size > BYTES_MAX || words.length > WORDS_MAX) {
    const limits = `a request may have 8 MiB and ${WORDS_MAX} arguments`;
    throw refusal("TOOBIG", `${size} bytes in ${words.length} arguments; ${limits}`);
  }
  return size;
}
