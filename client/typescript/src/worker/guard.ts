// Protects the process from a handler that does not await its calls, or repeats them without end.

import { nextTurn } from "../io/time.js";

// A correct `catch` or `finally` may make a few calls after the end of its delivery.
const REFUSALS_UNTIL_GIVEN_UP = 10;
// No job has more entries, so a finite loop has reached its `finally` after so many calls.
const REFUSALS_MAX = 10_000;
// A stored call needs no I/O. Without a turn now and then, a loop of them would block the event loop.
const CALLS_IN_A_TURN = 256;
export const NOT_AWAITED =
  "the handler has returned without waiting for job.lock or a step; await each call of it";

/** What the guard needs from its `Delivery`. */
export interface GuardedDelivery {
  readonly isOver: boolean;
  readonly hasReturned: boolean;
  onEndlessLoop(): void;
  onLateError(error: unknown): void;
}

export class CallGuard {
  /** The calls of locks and steps that nothing has awaited. */
  readonly ignored = new Set<unknown>();
  readonly #delivery: GuardedDelivery;
  #calls = 0;
  /** The turns of the event loop in which a call was refused because the delivery had ended. */
  #refusals = 0;
  #refusalTurn: Promise<void> | undefined;

  constructor(delivery: GuardedDelivery) {
    this.#delivery = delivery;
  }

  /** Makes a call that the handler must await. */
  call<T>(work: () => Promise<T>): Promise<T> {
    const isLate = this.#delivery.isOver;
    const done = ++this.#calls % CALLS_IN_A_TURN === 0 ? work().finally(nextTurn) : work();
    const result = done.catch(async (error) => {
      await (isLate ? this.refuse() : nextTurn());
      if (this.#refusals >= REFUSALS_UNTIL_GIVEN_UP) this.#delivery.onEndlessLoop();
      // After an error of the handler, `Promise.all` leaves correct code behind, whose `finally` must run.
      if (!this.#delivery.hasReturned) throw error;
      // Nothing may await the caller, as in `forEach(async …)`, so a rejection would end the process.
      this.#delivery.onLateError(error);
      return new Promise<never>(() => undefined);
    });
    return JobCall.of(result, this.ignored);
  }

  /** The fast path of a stored step. After `undefined`, the step needs `call`. */
  replay(steps: { replay(name: string): unknown }, name: string): Promise<unknown> | undefined {
    if ((this.#calls + 1) % CALLS_IN_A_TURN === 0) return undefined;
    const value = steps.replay(name);
    if (value === undefined) return undefined;
    this.#calls++;
    return JobCall.of(value, this.ignored);
  }

  /** Resolves when a call after the end may throw. For an endless loop of such calls, that is never. */
  refuse(): Promise<void> {
    if (this.#refusals >= REFUSALS_MAX) return new Promise(() => undefined);
    return (this.#refusalTurn ??= nextTurn().then(() => {
      this.#refusalTurn = undefined;
      this.#refusals++;
    }));
  }
}

/** The promise of `job.lock` or a step. It is in `ignored` until someone asks for its result. */
class JobCall<T> extends Promise<T> {
  static override readonly [Symbol.species] = Promise;
  #ignored: Set<unknown> | undefined;

  static of<T>(result: T | Promise<T>, ignored: Set<unknown>): Promise<T> {
    const call: JobCall<T> = new JobCall<T>((resolve, reject) => {
      if (!(result instanceof Promise)) return resolve(result);
      result.then(resolve, (error: Error) => {
        // An ignored call fails its job, and must not end the process. An earlier listener would end the
        // asynchronous stack here, and so hide the outer locks.
        void Promise.prototype.then.call(call, undefined, () => undefined);
        reject(error);
      });
    });
    call.#ignored = ignored.add(call);
    return call;
  }

  // For a subclass of Promise, `await` calls this too.
  override then<A = T, B = never>(
    onValue?: ((value: T) => A | PromiseLike<A>) | null,
    onError?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.#ignored?.delete(this);
    return super.then(onValue, onError);
  }
}
