// Lets one caller in the cluster compute a missing key, with GETV FILL.
//
// The cluster gives the *turn* to one waiting request after the other. When the last caller leaves,
// the client cancels its request and returns its turn.
//
// Invariant: a client has at most one such request for each key. A turn belongs to the client, and
// goes to any of its callers who is there.

import { copyOf, UnavailableError } from "./errors.js";
import { after, Bell, now, TimerAlarm, unlessAborted } from "./io/time.js";
import type { Transport } from "./io/transport.js";
import type { CallOptions } from "./options.js";
import type { Channel } from "./protocol/channel.js";
import type { RawReply, Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";
import { requestFor } from "./protocol/routing.js";

/** The outcome of a computation. It is not stored if its key was invalidated meanwhile, or has no room. */
export interface Computed {
  value: Buffer;
  isStored: boolean;
}

interface Fill {
  request: Request;
  channel: Channel;
  /** Rings when the request is done, or a turn is free. */
  bell: Bell;
}

interface Turn {
  endsAt: number;
  channel: Channel;
  /** Forgets the turn at its end. */
  alarm: TimerAlarm;
}

export class Fills {
  readonly #transport: Transport;
  // All have the bytes of each key as Latin-1.
  readonly #waiting = new Map<string, Fill>();
  readonly #callers = new Map<string, number>();
  readonly #freeTurns = new Map<string, Turn>();

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** Returns the value of the key, or that of `store`, which has `wait` ms to write it. */
  async get(key: Word, store: () => Promise<Computed>, wait: number, options: CallOptions): Promise<Buffer> {
    const id = Buffer.from(key).toString("latin1");
    this.#callers.set(id, (this.#callers.get(id) ?? 0) + 1);
    try {
      return await this.#get(id, key, store, wait, options);
    } finally {
      const others = this.#callers.get(id)! - 1;
      if (others > 0) this.#callers.set(id, others);
      else this.#withdraw(id, key);
    }
  }

  async #get(
    id: string,
    key: Word,
    store: () => Promise<Computed>,
    wait: number,
    options: CallOptions,
  ): Promise<Buffer> {
    const { timeout = this.#transport.timeout, signal } = options;
    const deadline = after(wait + timeout);
    let turn: Turn | undefined;
    while (!turn) {
      // Each caller reads for itself, because a shared reply may be older than its call.
      const read = new Request(["GET", key], "read");
      const found = await this.#transport.send(read, Math.min(timeout, deadline() - now()), signal);
      if (Buffer.isBuffer(found)) return found;
      if ((turn = this.#takeTurn(id))) break;
      const { request, bell } = this.#waiting.get(id) ?? this.#ask(id, key, wait);
      if (
        !(await bell.until(() => Boolean((turn = this.#takeTurn(id))) || request.isDone, deadline, signal))
      ) {
        const causes = "other callers are computing it, or no node is responding";
        throw new UnavailableError(`the key got no value within ${wait + timeout} ms: ${causes}`);
      }
      if (request.error && !turn) throw copyOf(request.error);
    }
    let computed: Computed | undefined;
    try {
      computed = await unlessAborted(store, signal);
      return computed.value;
    } finally {
      if (!computed?.isStored && now() < turn.endsAt) this.#offerTurn(id, turn);
    }
  }

  #ask(id: string, key: Word, wait: number): Fill {
    const request = requestFor(["GETV", key, "FILL", String(wait)]);
    const channel = this.#transport.backgroundChannel(request);
    const fill = { request, channel, bell: new Bell() };
    request.onDone = () => {
      this.#waiting.delete(id);
      if ((request.reply as RawReply[] | null)?.[2]) this.#offerTurn(id, { endsAt: now() + wait, channel });
      if (!this.#callers.has(id)) this.#withdraw(id, key);
      fill.bell.ring();
    };
    this.#waiting.set(id, fill);
    channel.submit(request);
    return fill;
  }

  #withdraw(id: string, key: Word): void {
    this.#callers.delete(id);
    const fill = this.#waiting.get(id);
    if (fill?.request.isSent) fill.channel.cancel(fill.request);
    else if (fill) this.#transport.abandon(fill.request);
    const turn = this.#takeTurn(id);
    if (!turn || this.#transport.isClosing) return;
    // A repetition might return a later turn.
    const request = new Request(["CANCEL", "FILL", key], "never");
    request.deadline = turn.endsAt;
    turn.channel.submit(request);
  }

  #offerTurn(id: string, { endsAt, channel }: Omit<Turn, "alarm">): void {
    this.#takeTurn(id);
    const alarm = new TimerAlarm(() => this.#freeTurns.delete(id));
    alarm.set(endsAt);
    this.#freeTurns.set(id, { endsAt, channel, alarm });
    this.#waiting.get(id)?.bell.ring();
  }

  #takeTurn(id: string): Turn | undefined {
    const turn = this.#freeTurns.get(id);
    turn?.alarm.clear();
    this.#freeTurns.delete(id);
    return turn;
  }
}
