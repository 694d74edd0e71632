// A held lock, as its holder sees it.

import { checkCall } from "./arguments.js";
import { LockLostError } from "./errors.js";
import type { LockLease, LockTable } from "./lock-table.js";
import type { CallOptions, Fence } from "./options.js";

/**
 * A lock that was acquired. The client renews its lease in the background, and it keeps the process
 * alive. Declare it with `await using`, or call `release`.
 */
export class Lock implements Fence {
  /** The name of the lock. */
  readonly name: string;
  /** The fencing token. It is higher than those of all earlier holders. */
  readonly token: number;
  /** The owner. Pass it to further locks of the same unit of work. */
  readonly owner: string;
  readonly #table: LockTable;
  readonly #lease: LockLease;
  /** Is set for a membership. */
  readonly #leave: (() => void) | undefined;
  #isReleased = false;

  /** @internal */
  constructor(table: LockTable, lease: LockLease, leave?: () => void) {
    this.#leave = leave;
    this.name = lease.name;
    this.token = lease.token;
    this.owner = lease.owner;
    this.#table = table;
    this.#lease = lease;
  }

  /**
   * True unless the lock is certainly held. It reads the clock, so it is right also while the event
   * loop is blocked.
   */
  get lost(): boolean {
    return this.#table.lossOf(this.#lease) !== undefined;
  }

  /**
   * Aborts with a `LockLostError` when the lock is lost or released. Pass it to the work.
   *
   * It aborts before the lease ends in the cluster, also if no node can be reached. Only if an
   * operator takes the lock away, or the event loop is blocked, does the next holder come first.
   */
  get signal(): AbortSignal {
    this.#table.lossOf(this.#lease);
    return this.#lease.signal;
  }

  /**
   * Releases the lock. Throws `LockLostError` if it was lost before, unless it is from `join`.
   * A second call does nothing.
   *
   * If the cluster cannot be reached, the lock ends with its lease. That is no error, because the
   * work was protected to its end. After a cancellation, the release goes on in the background.
   */
  async release(options: CallOptions = {}): Promise<void> {
    checkCall(options);
    if (this.#isReleased) return;
    this.#isReleased = true;
    this.#leave?.();
    try {
      await this.#table.release(this.#lease, options);
    } catch (error) {
      // A membership protects no work, and the client has restored it.
      if (!(this.#leave && error instanceof LockLostError)) throw error;
    }
  }

  /** Calls `release`, at the end of the block of `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }
}
