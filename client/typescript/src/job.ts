// What the handler of a worker gets, and the errors with which it steers a retry.

import { millis } from "./arguments.js";
import { JobLostError } from "./errors.js";
import { Lease } from "./leases.js";
import { type Delivery, extendWords, Message, type Row, type Source } from "./messages.js";
import type { Word } from "./protocol/frames.js";
import { Transaction } from "./transaction.js";

export function labelOf(job: Delivery): string {
  return `job ${job.id} of ${JSON.stringify(job.topic)}`;
}

/**
 * It is lost only when the cluster says so, because it stands still during an outage, and a late
 * commit is refused anyway.
 */
export class JobLease extends Lease {
  readonly job: Job;
  readonly receivedAt: number;
  startedAt = 0;

  constructor(source: Source, row: Row, ttl: number, receivedAt: number) {
    super(ttl);
    this.job = new Job(source, row, this);
    this.receivedAt = receivedAt;
    this.restart(receivedAt);
  }

  renewal(): Word[] {
    return extendWords(this.job, this.ttl);
  }

  error(loss: string): JobLostError {
    return new JobLostError(`the worker no longer has ${labelOf(this.job)}: ${loss}`);
  }
}

/** A message that a worker has given to its handler. */
export class Job extends Message {
  readonly #lease: Lease;
  #transaction: Transaction | undefined;
  #isSealed = false;

  /** @internal */
  constructor(source: Source, row: Row, lease: Lease) {
    super(source, row);
    this.#lease = lease;
  }

  /** Commits together with the acknowledgement when the handler returns, and so exactly once. */
  get transaction(): Transaction {
    this.#transaction ??= new Transaction();
    this.#transaction.belongsToJob = true;
    if (this.#isSealed) this.#transaction.seal();
    return this.#transaction;
  }

  /**
   * Aborts with a `JobLostError` when the worker learns that it no longer has the job, or gives it
   * back at the end of its `grace`. The handler may then give up.
   */
  get signal(): AbortSignal {
    return this.#lease.signal;
  }

  /**
   * Refuses further commands, and returns the transaction unless it is empty.
   * @internal
   */
  seal(): Transaction | undefined {
    this.#isSealed = true;
    this.#transaction?.seal();
    return this.#transaction?.isEmpty ? undefined : this.#transaction;
  }
}

/** Throw it in a handler to let the job fail, and run again after `delay`. There is no warning. */
export class Retry extends Error {
  /** The name of the class. */
  override name = "Retry";
  /** The time until the next attempt, in milliseconds. */
  readonly delay: number;

  /** Takes the delay in milliseconds. */
  constructor(delay: number) {
    super(`run the job again after ${delay} ms`);
    this.delay = millis("delay", delay);
  }
}

/** Throw it in a handler to make the job a dead letter at once. */
export class Reject extends Error {
  /** The name of the class. */
  override name = "Reject";
}
