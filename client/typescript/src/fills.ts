// Lets one caller in the cluster compute a missing key, with GETV FILL.
//
// The cluster gives the *turn* to one waiting request after the other, each for its whole time. No
// command cancels a request or returns a turn. With a request for each caller, those who have left
// would keep a popular key empty for hours after its source has failed for a minute.
//
// Invariant: a client has at most one such request for each key. A turn belongs to the client, and
// goes to any of its callers who is there.

import { copyOf, UnavailableError } from "./errors.js";
import { after, Bell, now, TimerAlarm, unlessAborted } from "./io/time.js";
import type { Transport } from "./io/transport.js";
import type { CallOptions } from "./options.js";
import type { RawReply, Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";
import { requestFor } from "./protocol/routing.js";

interface Fill {
  request: Request;
  /** Rings when the request is done, or a turn is free. */
  bell: Bell;
}

interface Turn {
  endsAt: number;
  /** Forgets the turn at its end. */
  alarm: TimerAlarm;
}

export class Fills {
  readonly #transport: Transport;
  // Both have the bytes of each key as Latin-1.
  readonly #waiting = new Map<string, Fill>();
  readonly #freeTurns = new Map<string, Turn>();

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** Returns the value of the key, or that of `store`, which has `wait` ms to write it. */
  async get(key: Word, store: () => Promise<Buffer>, wait: number, options: CallOptions): Promise<Buffer> {
    const { timeout = this.#transport.timeout, signal } = options;
    const deadline = after(wait + timeout);
    const id = Buffer.from(key).toString("latin1");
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
        const causes = "other callers have the turn to compute it, or no node answers";
        throw new UnavailableError(`the key got no value within ${wait + timeout} ms: ${causes}`);
      }
      if (request.error && !turn) throw copyOf(request.error);
    }
    try {
      return await unlessAborted(store, signal);
    } catch (error) {
      if (now() < turn.endsAt) this.#offerTurn(id, turn.endsAt);
      throw error;
    }
  }

  #ask(id: string, key: Word, wait: number): Fill {
    const request = requestFor(["GETV", key, "FILL", String(wait)]);
    const fill = { request, bell: new Bell() };
    request.onDone = () => {
      this.#waiting.delete(id);
      if (!request.error && (request.reply as RawReply[])[2]) this.#offerTurn(id, now() + wait);
      fill.bell.ring();
    };
    this.#waiting.set(id, fill);
    this.#transport.sendInBackground(request);
    return fill;
  }

  #offerTurn(id: string, endsAt: number): void {
    this.#takeTurn(id);
    const alarm = new TimerAlarm(() => this.#freeTurns.delete(id));
    alarm.set(endsAt);
    this.#freeTurns.set(id, { endsAt, alarm });
    this.#waiting.get(id)?.bell.ring();
  }

  #takeTurn(id: string): Turn | undefined {
    const turn = this.#freeTurns.get(id);
    turn?.alarm.clear();
    this.#freeTurns.delete(id);
    return turn;
  }
}
