// The clock, timers and cancellation.

import type { Alarm } from "../protocol/ports.js";

export const TIMER_MAX_MS = 2 ** 31 - 1;

/** Milliseconds of a monotonic clock. */
export function now(): number {
  return performance.now();
}

/** Resolves after the event loop has had a turn for its timers and sockets. */
export function nextTurn(): Promise<void> {
  return new Promise((resolve) => setImmediate(resolve));
}

/** An alarm that does not keep the process alive. */
export class TimerAlarm implements Alarm {
  readonly #callback: () => void;
  #time = Infinity;
  #timer: NodeJS.Timeout | undefined;

  constructor(callback: () => void) {
    this.#callback = callback;
  }

  set(time: number): void {
    if (time >= this.#time) return;
    clearTimeout(this.#timer);
    this.#time = time;
    // Timers run before sockets are read. After a blocked loop, the replies must come first.
    const delay = Math.min(Math.max(Math.ceil(time - now()), 1), TIMER_MAX_MS);
    const timer = setTimeout(() => setImmediate(() => this.#fire(timer)), delay).unref();
    this.#timer = timer;
  }

  clear(): void {
    clearTimeout(this.#timer);
    this.#time = Infinity;
    this.#timer = undefined;
  }

  #fire(timer: NodeJS.Timeout): void {
    if (timer !== this.#timer) return;
    this.clear();
    this.#callback();
  }
}

// Many calls may share a signal, and Node.js warns if it has more than ten listeners.
const callbacksOf = new WeakMap<AbortSignal, Set<() => void>>();

function notify(event: Event): void {
  for (const callback of callbacksOf.get(event.target as AbortSignal) ?? []) callback();
}

/** Calls back when the signal aborts. Returns the function that ends this. */
export function onAbort(signal: AbortSignal, callback: () => void): () => void {
  const callbacks = callbacksOf.get(signal) ?? new Set();
  if (callbacks.size === 0) {
    callbacksOf.set(signal, callbacks);
    signal.addEventListener("abort", notify);
  }
  callbacks.add(callback);
  return () => {
    callbacks.delete(callback);
    if (callbacks.size === 0) signal.removeEventListener("abort", notify);
  };
}

/** Runs `work`, and stops waiting for it when the signal aborts. */
export async function unlessAborted<T>(work: () => Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  if (!signal) return await work();
  signal.throwIfAborted();
  return await new Promise((resolve, reject) => {
    const unlisten = onAbort(signal, () => {
      unlisten();
      reject(signal.reason as Error);
    });
    work().finally(unlisten).then(resolve, reject);
  });
}

/** Lets tasks wait for a change of some state. */
export class Bell {
  readonly #waiters = new Set<() => void>();

  ring(): void {
    if (this.#waiters.size > 0) for (const wake of this.#waiters) wake();
  }

  /** Returns whether the condition holds, as soon as it does or at the deadline. */
  async until(condition: () => boolean, deadline: () => number, signal?: AbortSignal): Promise<boolean> {
    while (!condition()) {
      signal?.throwIfAborted();
      if (now() >= deadline()) return false;
      await new Promise<void>((resolve) => {
        const wake = (): void => {
          this.#waiters.delete(wake);
          clearTimeout(timer);
          unlisten?.();
          resolve();
        };
        const timer = setTimeout(wake, Math.min(Math.max(deadline() - now(), 1), TIMER_MAX_MS));
        const unlisten = signal && onAbort(signal, wake);
        this.#waiters.add(wake);
      });
    }
    return true;
  }
}

/** Returns a deadline for `Bell.until`. */
export function after(duration: number): () => number {
  const time = now() + duration;
  return () => time;
}

/** Resolves after `duration`, or as soon as the signal aborts. */
export async function pause(duration: number, signal: AbortSignal): Promise<void> {
  await new Bell().until(() => signal.aborted, after(duration), signal);
}
