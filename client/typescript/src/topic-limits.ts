// Finds out whether a worker may fetch jobs ahead.
//
// RATE and MAXLEASED count deliveries. Jobs that wait in a worker would begin together later, above
// the rate, and would hold the places that idle workers need. Among tenants, the slow jobs of each
// batch would fill the handlers.

import { RefusedError } from "./errors.js";
import { now } from "./io/time.js";
import type { Transport } from "./io/transport.js";
import { Request } from "./protocol/request.js";

const ASK_EVERY_MS = 1000;
const NOT_AHEAD = ["rate", "maxleased", "tenants", "tenant_rate", "tenant_maxleased"];

export class TopicLimits {
  readonly #transport: Transport;
  readonly #topic: string;
  #askAt = 0;
  #unlimitedUntil = 0;

  constructor(transport: Transport, topic: string) {
    this.#transport = transport;
    this.#topic = topic;
  }

  /** Returns whether the topic had no limit a moment ago. It asks in the background. */
  allowPrefetch(time: number): boolean {
    if (time >= this.#askAt) void this.#ask();
    return time < this.#unlimitedUntil;
  }

  async #ask(): Promise<void> {
    this.#askAt = Infinity;
    const isUnlimited = await this.#transport
      .send(new Request(["QINFO", this.#topic], "read"), 5 * ASK_EVERY_MS)
      .then(
        (info) => !NOT_AHEAD.some((name) => (info as Record<string, unknown> | null)?.[name]),
        (error) => error instanceof RefusedError,
      );
    this.#askAt = now() + ASK_EVERY_MS;
    this.#unlimitedUntil = isUnlimited ? this.#askAt + ASK_EVERY_MS : 0;
  }
}
