// Sends the answers of a worker: ACKs in batches, and NACKs one by one.

import { ClosedError, messageOf } from "../errors.js";
import type { Transport } from "../io/transport.js";
import { ACK_IDS_MAX, answerWords, nackWords, receipt, type Source } from "../messages.js";
import type { Word } from "../protocol/frames.js";
import { Request } from "../protocol/request.js";
import { TOO_LATE } from "./errors.js";
import type { JobLease } from "./lease.js";
import type { Nack } from "./rules/outcome.js";

export class Answers {
  /** Whether the ACK of an overdue job has no reply yet. */
  hasOverdueAck = false;
  readonly #transport: Transport;
  readonly #source: Source;
  readonly #onAnswered: () => void;
  readonly #acks: string[] = [];
  #isAcking = false;
  #unanswered = 0;

  constructor(transport: Transport, source: Source, onAnswered: () => void) {
    this.#transport = transport;
    this.#source = source;
    this.#onAnswered = onAnswered;
  }

  /** The ACKs that wait for their batch, and the requests without a reply. */
  get backlog(): number {
    return this.#acks.length + this.#unanswered;
  }

  ack(lease: JobLease, time: number): void {
    this.hasOverdueAck ||= lease.isOverdue(time);
    this.#acks.push(receipt(lease));
    if (!this.#isAcking) void this.#track(this.#sendBatches());
  }

  /** The NACK waits for `earlier`, a request that needs the lease. */
  nack(lease: JobLease, nack: Nack, earlier?: Promise<unknown>): Promise<void> {
    const send = (): Promise<void> => this.#sendNack(lease, nack);
    return this.#track(earlier ? earlier.then(send) : send());
  }

  /** Sends the next batch now, if there is one. */
  async sendAcks(): Promise<void> {
    if (this.#acks.length > 0) await this.#track(this.#sendAck(this.#acks.splice(0, ACK_IDS_MAX)));
  }

  /** Only one ACK is on its way. The jobs that end meanwhile form the next batch. */
  async #sendBatches(): Promise<void> {
    this.#isAcking = true;
    // The other jobs that end in this turn of the event loop join the first batch.
    await new Promise((resolve) => process.nextTick(resolve));
    while (this.#acks.length > 0) await this.sendAcks();
    this.#isAcking = this.hasOverdueAck = false;
  }

  async #sendAck(receipts: string[]): Promise<void> {
    const { reply, maybeApplied } = await this.#send(answerWords("ACK", this.#source, receipts));
    // A repetition does not count the jobs that an earlier attempt has acknowledged.
    const late = typeof reply === "number" && !maybeApplied ? receipts.length - reply : 0;
    if (late > 0) this.#warn(late === 1 ? "a job" : `${late} jobs`, TOO_LATE);
  }

  async #sendNack(lease: JobLease, nack: Nack): Promise<void> {
    const options = nack.backoff ? ["BACKOFF", "FULL"] : ["FULL"];
    const request = await this.#send([...nackWords(lease, nack), ...options]);
    if ((request.reply as { dropped?: number } | null)?.dropped) {
      lease.log(
        this.#transport,
        `${lease.label} will be dropped, because its ttl expires before it can run again; ` +
          'configureTopic with { onExpiry: "dead" } keeps such jobs as dead letters',
      );
    }
    // The cluster does not count the failure of a delivery that had ended, although the log has named it.
    const wasStale = !request.reply && !request.maybeApplied;
    if (wasStale && !nack.keep) lease.log(this.#transport, `${lease.label} ${TOO_LATE}`);
  }

  /** An answer names its delivery, so a repetition changes nothing and needs no session. */
  async #send(words: Word[]): Promise<Request> {
    const request = new Request(words, "repeat");
    await this.#transport.cleanUp(request);
    return request;
  }

  async #track(sending: Promise<unknown>): Promise<void> {
    this.#unanswered++;
    try {
      await sending;
    } catch (error) {
      if (!(error instanceof ClosedError)) this.#warn("jobs", `may run again: ${messageOf(error)}`);
    }
    this.#unanswered--;
    this.#onAnswered();
  }

  #warn(jobs: string, trouble: string): void {
    this.#transport.warn(`${jobs} of ${JSON.stringify(this.#source.topic)} ${trouble}`);
  }
}
