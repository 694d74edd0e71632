// What a client knows of the feature level of its cluster.
//
// The level can rise at any time. So a client sends the newest form of a command, and learns from a
// refusal. For a moment it then goes straight to the older form.

import { hasCause } from "../errors.js";

const TRY_AGAIN_AFTER_MS = 1000;

export class Level {
  readonly #now: () => number;
  /** The lowest level that the cluster has refused lately. */
  #refused = 0;
  #refusedAt = -Infinity;

  constructor(now: () => number) {
    this.#now = now;
  }

  mayReach(level: number): boolean {
    return level < this.#refused || this.#now() >= this.#refusedAt + TRY_AGAIN_AFTER_MS;
  }

  /** Takes the error of a request that needs `level`. Returns whether the cluster lacks it. */
  isRefused(level: number, error: unknown): boolean {
    if (!hasCause(error, "needs_level")) return false;
    if (this.mayReach(level)) [this.#refused, this.#refusedAt] = [level, this.#now()];
    return true;
  }

  /** The level has risen since the last refusal. */
  forget(): void {
    this.#refusedAt = -Infinity;
  }

  /** Calls `newer`, which needs `level`; or `older`, if the cluster lacks it. */
  async choose<T>(level: number, newer: () => Promise<T>, older: () => Promise<T>): Promise<T> {
    try {
      if (this.mayReach(level)) return await newer();
    } catch (error) {
      if (!this.isRefused(level, error)) throw error;
    }
    return await older();
  }
}
