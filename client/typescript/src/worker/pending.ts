// The results of an app that are committing while their slots run the next jobs.

import type { JobLease } from "./lease.js";

const COUNT_MAX = 256;
const BYTES_MAX = 4 << 20;

export class PendingResults {
  readonly #sizes = new Map<JobLease, number>();
  #bytes = 0;
  /** One of the present results has found no room. Later jobs must wait in their slots. */
  #isRefused = false;

  get isEmpty(): boolean {
    return this.#sizes.size === 0;
  }

  /** Returns false if the job must keep its slot. Its body counts too, because that stays in memory. */
  tryAdd(lease: JobLease, resultBytes: number): boolean {
    const size = resultBytes + lease.row.body.length;
    if (this.#isRefused || this.#sizes.size >= COUNT_MAX || this.#bytes + size > BYTES_MAX) return false;
    this.#sizes.set(lease, size);
    this.#bytes += size;
    return true;
  }

  noteRefusal(lease: JobLease): void {
    if (this.#sizes.has(lease)) this.#isRefused = true;
  }

  remove(lease: JobLease): void {
    this.#bytes -= this.#sizes.get(lease) ?? 0;
    this.#sizes.delete(lease);
    if (this.isEmpty) this.#isRefused = false;
  }
}
