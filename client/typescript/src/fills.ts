// Lets one caller in the cluster compute a missing key, with GETV FILL.
//
// The cluster gives the *turn* to one waiting request after the other. A turn comes with a ticket, which
// a write or a deletion of the key revokes. When the last waiter leaves, the client cancels its request.
//
// Invariants:
// - A client has at most one such request for each key. Its turn goes to any caller who waits.
// - A turn ends with a SET that the cluster has answered, or is returned.

import { addOption, millis, positiveMillis, word } from "./arguments.js";
import { copyOf, hasCause, lacksRoom, type QuorateError, refusalWith, UnavailableError } from "./errors.js";
import { after, Bell, now, unlessAborted } from "./io/time.js";
import type { Transport } from "./io/transport.js";
import type { CallOptions, ComputeOptions, Value } from "./options.js";
import type { Channel } from "./protocol/channel.js";
import type { RawReply, Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";

const FAILURES_MAX = 2;
const FAILED = "the computation of this key has failed twice in a row; its callers have the errors";

type Compute = () => Value | PromiseLike<Value>;

interface Turn {
  readonly ticket: number;
  readonly endsAt: number;
  readonly channel: Channel;
}

export class Fills {
  readonly #transport: Transport;
  /** By the bytes of each key as Latin-1. */
  readonly #fills = new Map<string, Fill>();

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** Returns the value of the key, or that of `compute`. */
  async get(key: Word, compute: Compute, options: ComputeOptions): Promise<Buffer> {
    const expiry: Word[] = [];
    if (options.ttl !== undefined) addOption(expiry, "PX", positiveMillis("ttl", options.ttl));
    const wait = millis("wait", options.wait ?? 10_000) || 1;
    const id = Buffer.from(key).toString("latin1");
    const fill = this.#fills.get(id) ?? new Fill(this.#transport, key, () => this.#fills.delete(id));
    this.#fills.set(id, fill);
    return await fill.get(compute, expiry, wait, options);
  }
}

/** The callers of one key. */
class Fill {
  readonly #transport: Transport;
  readonly #key: Word;
  readonly #onIdle: () => void;
  /** Rings when the request is done, and at a new `#failure`. */
  readonly #bell = new Bell();
  #callers = 0;
  /** The callers who have no turn. */
  #waiters = 0;
  #asked: { request: Request; channel: Channel } | undefined;
  #freeTurn: Turn | undefined;
  #failuresInRow = 0;
  /** A new one ends the calls that wait, also those that are between two requests. */
  #failure: QuorateError | undefined;

  constructor(transport: Transport, key: Word, onIdle: () => void) {
    this.#transport = transport;
    this.#key = key;
    this.#onIdle = onIdle;
  }

  async get(compute: Compute, expiry: Word[], wait: number, options: CallOptions): Promise<Buffer> {
    this.#callers++;
    try {
      const found = await this.#valueOrTurn(wait, options);
      const value = Buffer.isBuffer(found) ? found : await this.#useTurn(found, compute, expiry, options);
      this.#failuresInRow = 0;
      return value;
    } finally {
      if (--this.#callers === 0 && !this.#asked) this.#onIdle();
    }
  }

  async #valueOrTurn(wait: number, options: CallOptions): Promise<Buffer | Turn> {
    const { timeout = this.#transport.timeout, signal } = options;
    const deadline = after(wait + timeout);
    const earlierFailure = this.#failure;
    this.#waiters++;
    try {
      for (;;) {
        // Each caller reads for itself, because a shared reply may be older than its call.
        const read = new Request(["GET", this.#key], "read");
        const found = await this.#transport.send(read, Math.min(timeout, deadline() - now()), signal);
        if (Buffer.isBuffer(found)) return found;
        const hasNews = (): boolean => this.#failure !== earlierFailure || this.#freeTurn !== undefined;
        const request = hasNews() ? undefined : (this.#asked?.request ?? this.#ask(wait));
        if (request && !(await this.#bell.until(() => hasNews() || request.isDone, deadline, signal))) {
          const causes = "other callers are computing it, or no node is responding";
          throw new UnavailableError(`the key got no value within ${wait + timeout} ms: ${causes}`);
        }
        if (this.#failure !== earlierFailure) throw copyOf(this.#failure!);
        const turn = this.#takeTurn();
        if (turn) return turn;
        if (request?.error && !hasCause(request.error, "fill_failed")) throw copyOf(request.error);
      }
    } finally {
      if (--this.#waiters === 0) this.#withdraw();
    }
  }

  async #useTurn(turn: Turn, compute: Compute, expiry: Word[], options: CallOptions): Promise<Buffer> {
    const { timeout, signal } = options;
    let value: Word;
    try {
      value = word(await unlessAborted(async () => await compute(), signal));
    } catch (error) {
      const hasFailed = !signal?.aborted;
      this.#returnTurn(turn, hasFailed);
      if (hasFailed && ++this.#failuresInRow === FAILURES_MAX)
        this.#failWaiters(refusalWith("ERR", FAILED, "fill_failed"));
      throw error;
    }
    try {
      const words = ["SET", this.#key, value, "TICKET", String(turn.ticket), ...expiry];
      await this.#transport.send(new Request(words, "repeat"), timeout, signal);
    } catch (error) {
      this.#returnTurn(turn);
      if (!lacksRoom(error)) throw error;
    }
    return Buffer.from(value);
  }

  #ask(wait: number): Request {
    const request = new Request(["GETV", this.#key, "FILL", String(wait), "TICKET"], "read");
    request.wait = wait;
    const channel = this.#transport.backgroundChannel(request);
    const earlierFailure = this.#failure;
    request.onDone = () => {
      this.#asked = undefined;
      const ticket = (request.reply as RawReply[] | null)?.[2] as number | undefined;
      if (ticket) this.#freeTurn = { ticket, endsAt: now() + wait, channel };
      // If this client has counted both failures, the waiters that remain have come after them.
      if (hasCause(request.error, "fill_failed") && this.#failure === earlierFailure)
        this.#failWaiters(request.error!);
      if (this.#waiters === 0) this.#withdraw();
      if (this.#callers === 0) this.#onIdle();
      this.#bell.ring();
    };
    this.#asked = { request, channel };
    channel.submit(request);
    return request;
  }

  #failWaiters(error: QuorateError): void {
    this.#failuresInRow = 0;
    this.#failure = error;
    this.#bell.ring();
  }

  #withdraw(): void {
    const asked = this.#asked;
    if (asked?.request.isSent) asked.channel.cancel(asked.request);
    else if (asked) this.#transport.abandon(asked.request);
    const turn = this.#takeTurn();
    if (turn) this.#returnTurn(turn);
  }

  #takeTurn(): Turn | undefined {
    const turn = this.#freeTurn;
    this.#freeTurn = undefined;
    return turn;
  }

  #returnTurn({ endsAt, channel }: Turn, hasFailed = false): void {
    // A late request, or a repeated one, might return a later turn. A late failure must still count.
    if ((now() >= endsAt && !hasFailed) || this.#transport.isClosing) return;
    const request = new Request(["CANCEL", "FILL", this.#key, ...(hasFailed ? ["FAILED"] : [])], "never");
    request.deadline = hasFailed ? now() + this.#transport.timeout : endsAt;
    channel.submit(request);
  }
}
