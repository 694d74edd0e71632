// Keeps the repetitions for shards without a leader from taking the places of all other requests.
//
// A node holds such a request for 0.6 s before it refuses it again.

import { Fifo } from "./fifo.js";
import type { Request } from "./request.js";

const SENT_MAX = 224;

/** Returns the shard for which the node has found no leader. */
export function leaderlessShard(refusal: string): number | undefined {
  const found = /shard (\d+) has no leader/.exec(refusal);
  return found ? Number(found[1]) : undefined;
}

/** The shards share `SENT_MAX` equally, so that a lost one does not delay one with an election. */
export class Leaderless {
  readonly #queues = new Map<number, Fifo<Request>>();
  readonly #sent = new Map<number, number>();

  get isEmpty(): boolean {
    return this.#queues.size === 0;
  }

  add(shard: number, request: Request): void {
    const queue = this.#queues.get(shard) ?? new Fifo<Request>();
    this.#queues.set(shard, queue);
    queue.push(request);
  }

  take(): Request | undefined {
    if (this.isEmpty) return undefined;
    for (const [shard, queue] of this.#queues) {
      if ((this.#sent.get(shard) ?? 0) * this.#queues.size >= SENT_MAX) continue;
      if (queue.length === 1) this.#queues.delete(shard);
      return queue.shift();
    }
    return undefined;
  }

  noteSent(request: Request): void {
    this.#count(request, 1);
  }

  noteReply(request: Request): void {
    this.#count(request, -1);
    request.leaderlessShard = undefined;
  }

  clear(): void {
    this.#queues.clear();
    this.#sent.clear();
  }

  #count({ leaderlessShard: shard }: Request, change: number): void {
    if (shard !== undefined) this.#sent.set(shard, (this.#sent.get(shard) ?? 0) + change);
  }
}
