// What the protocol needs from its surroundings. All times are milliseconds of a monotonic clock.

import type { QuorateError } from "../errors.js";
import type { Address } from "./url.js";

/** A timer that only moves to an earlier time. Its callback sets it again for what is not due. */
export interface Alarm {
  set(time: number): void;
  clear(): void;
}

/** The byte stream to a node. After `close`, it calls its receiver no more. */
export interface Wire {
  /** The number of bytes that are not sent yet. */
  readonly backlog: number;
  write(data: Buffer): void;
  /** With `flush`, what was written is still sent. Without it, the node gets a reset. */
  close(flush: boolean): void;
}

export interface Receiver {
  wireOpened(): void;
  /** The wire may reuse the buffer after this call. */
  wireReceived(data: Buffer): void;
  /** A large write is sent. */
  wireProgressed(): void;
  wireFailed(error: QuorateError): void;
}

export interface Host {
  now(): number;
  alarm(callback: () => void): Alarm;
  /** Runs the callback when the present code has ended, and before any I/O. */
  defer(callback: () => void): void;
  /** `turn` selects the first IP address of the host. The receiver is never called at once. */
  dial(address: Address, turn: number, receiver: Receiver): Wire;
}
