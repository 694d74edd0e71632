// The outcome that the calls of a handler give to its delivery. The first one stands.

import { isFailure, type Outcome } from "./outcome.js";

export class Decision {
  /** If there is none, the end of the handler decides. */
  standing: Outcome | undefined;
  isClosed = false;
  #isOverruled = false;

  get isOpen(): boolean {
    return !this.standing && !this.isClosed;
  }

  /** Returns the outcome whose error the call must throw. */
  decide(outcome: Outcome): Outcome {
    if (this.isOpen) this.standing = outcome;
    return this.standing ?? outcome;
  }

  /** Notes that the cluster has ended the delivery at a QWAIT. Returns a failure that this replaces. */
  overrule(outcome: Outcome): Outcome | undefined {
    if (this.#isOverruled) return undefined;
    const replaced = this.standing;
    this.#isOverruled = true;
    this.standing = outcome;
    return isFailure(replaced) ? replaced : undefined;
  }

  /** The handler has ended or is given up, so its calls decide nothing more. */
  close(): void {
    this.isClosed = true;
  }
}
