// Spreads the repetitions of many requests over time, so that they do not delay a recovery.

const BATCH_REQUESTS = 64;
const BATCH_INTERVAL_MS = 25;
// Without this limit, requests whose callers have left would delay the others more and more.
const DELAY_MAX_MS = 3000;

/** Assigns requests to batches. The first batch has no delay. */
export class Brake {
  #dueAt = -Infinity;
  #requests = 0;

  /** Returns when one more request may be sent again. */
  nextTime(now: number): number {
    const part = 0.5 + Math.random() / 2;
    if (this.#dueAt + BATCH_INTERVAL_MS < now) [this.#dueAt, this.#requests] = [now, 0];
    if (this.#dueAt > now + DELAY_MAX_MS) return now + DELAY_MAX_MS * part;
    if (this.#requests === BATCH_REQUESTS) {
      this.#dueAt += BATCH_INTERVAL_MS * part;
      this.#requests = 0;
    }
    this.#requests++;
    return this.#dueAt;
  }
}
