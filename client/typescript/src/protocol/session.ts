// The client session in one shard, in which a repeated write takes effect once.
//
// Invariant: a sequence number is never reused, and stays pending until its request is done. Each
// request names the lowest pending number, so the shard still has every reply that may be asked
// for.

import type { Stamp } from "./frames.js";
import type { Request } from "./request.js";

const WINDOW = 1024;

export class Session {
  id: number | bigint | undefined;
  /** The session was opened or resumed on the present connection. */
  isOpen = false;
  /** A request that opens or resumes it is not done. */
  isOpening = false;
  /** Requests that wait for the session, or for room in its window. */
  readonly parked = new Set<Request>();
  readonly #pending = new Set<number>();
  #lowest = 1;
  #lastSeq = 0;

  /** True if it is open, and no request needs it. */
  get isIdle(): boolean {
    return this.isOpen && this.#pending.size === 0 && this.parked.size === 0;
  }

  /** Returns the session's fields of a frame, or nothing if the request must wait. */
  stamp(request: Request): Stamp | undefined {
    if (!this.isOpen || this.id === undefined) return undefined;
    if (request.seq === 0) {
      if (this.#lastSeq + 1 - this.#lowest >= WINDOW) return undefined;
      request.seq = ++this.#lastSeq;
      this.#pending.add(request.seq);
    }
    request.sessionId = this.id;
    return { session: this.id, seq: request.seq, lowest: this.#lowest };
  }

  /** Forgets a request that is done. Returns true if parked requests may now have room. */
  release(request: Request): boolean {
    this.parked.delete(request);
    if (!this.#pending.delete(request.seq) || request.seq !== this.#lowest) return false;
    while (this.#lowest <= this.#lastSeq && !this.#pending.has(this.#lowest)) this.#lowest++;
    return this.isOpen && this.parked.size > 0;
  }
}
