// Finds out whether a lock is in the shard of a topic.
//
// A worker has no session, and so does not know the number of shards. It asks with a transaction
// that needs only the rights of its commit. A shard is a range of slots, so few names need that.

import { randomUUID } from "node:crypto";
import { hasCause, hasCode, UsageError } from "../errors.js";
import type { Transport } from "../io/transport.js";
import type { Claim } from "../lock-table.js";
import type { Word } from "../protocol/frames.js";
import { slotOf, tagOf, topicName } from "../protocol/routing.js";
import { Transaction } from "../transaction.js";

export class ShardCheck {
  readonly #transport: Transport;
  readonly #topic: string;
  #firstSlot: number;
  #lastSlot: number;

  constructor(transport: Transport, topic: string) {
    this.#transport = transport;
    this.#topic = topic;
    this.#firstSlot = this.#lastSlot = slotOf(topicName(topic));
  }

  /** Throws if the lock is in another shard. `renewal` extends the lease of a job of the topic. */
  async check({ name, timeout, signal }: Claim, renewal: Word[]): Promise<void> {
    const slot = slotOf(name);
    if (slot >= this.#firstSlot && slot <= this.#lastSlot) return;
    // Nobody has this owner, so the transaction is always refused.
    const probe = new Transaction().request("read", [["UNLOCK", name, "OWNER", randomUUID()], renewal]);
    try {
      await this.#transport.send(probe, timeout, signal);
    } catch (error) {
      if (hasCode(error, "CROSSSLOT")) {
        throw new UsageError(
          `the lock ${JSON.stringify(name)} is in another shard than the topic of its job; ` +
            `begin its name with {${tagOf(topicName(this.#topic)).toString()}}`,
        );
      }
      // The request for the lock deals with other trouble, and the commit checks the shard again.
      if (!hasCause(error, "lock_not_held")) return;
    }
    this.#firstSlot = Math.min(this.#firstSlot, slot);
    this.#lastSlot = Math.max(this.#lastSlot, slot);
  }
}
