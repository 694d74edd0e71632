// Warns of likely mistakes in a handler. Correct programs can do the same, so none is an error.

import type { Transport } from "../io/transport.js";
import { EVENT_RESULT_BYTES_MAX } from "../jobs/format.js";
import type { Word } from "../protocol/frames.js";
import type { Transaction } from "../transaction.js";
import type { JobLease } from "./lease.js";

function is(word: Word | undefined, ...names: string[]): boolean {
  return names.includes(String(word).toUpperCase());
}

/** A handler does not see the replies to its commit, so each lost message is logged. */
export function warnOfDroppedMessages(
  transport: Transport,
  lease: JobLease,
  transaction: Transaction,
  replies: unknown[],
): void {
  for (const [at, words] of transaction.commands.entries()) {
    if (replies[at] !== null || !is(words[0], "QSIGNAL") || !is(words[5], "INBOX")) continue;
    lease.log(
      transport,
      `${lease.label} has committed, but its message for job ${String(words[2])} of ${JSON.stringify(String(words[1]))} is dropped, ` +
        "because that job is gone or has closed its inbox. If the message must arrive, submit a job that sends it",
    );
  }
}

/** Logs each kind of mistake once for each run of a worker. */
export class Mistakes {
  readonly #transport: Transport;
  readonly #warned = new Set<string>();

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  warnOfEarlyRelease({ label }: JobLease, lock: string): void {
    const name = JSON.stringify(lock);
    this.#warnOnce(
      "early release",
      `${label} wrote to job.transaction while the lock ${name} was held, but commits after its ` +
        `release; to protect the transaction, use job.lock(${name})`,
    );
  }

  warnOfLargeResult({ label }: JobLease): void {
    const limit = `an event keeps at most ${EVENT_RESULT_BYTES_MAX} bytes; store large data elsewhere`;
    this.#warnOnce("large result", `the result of ${label} is too large for the history: ${limit}`);
  }

  /** Warns if a job begins to wait, although the message that would end the wait is not sent. */
  checkUnsent(lease: JobLease, transaction: Transaction, awaited: Word): void {
    const message = transaction.commands.find(([name]) => is(name, "PUB", "QSIGNAL"));
    if (!message) return;
    this.#warnOnce(
      "unsent",
      `${lease.label} waits for ${JSON.stringify(awaited)}, but job.transaction has a message for ` +
        `${JSON.stringify(String(message[1]))} that is sent only when the job finishes. To send it before ` +
        'the wait, add it inside a step: await job.step("send", () => { job.transaction.publish(...); })',
    );
  }

  /** Warns if a command publishes a duplicate of this job. NAME and ID share their texts. */
  checkOwnName({ label, topic, row }: JobLease, command: Word[]): void {
    // A dead letter holds its name in its first topic.
    if (!row.name || !is(command[0], "PUB") || String(command[1]) !== String(row.topic ?? topic)) return;
    const [option, name = ""] = command.slice(3);
    if (!is(option, "NAME", "ID") || !row.name.equals(Buffer.from(name))) return;
    this.#warnOnce(
      "own name",
      `${label} publishes a job with its own name ${JSON.stringify(String(name))}, which is a duplicate, so ` +
        "nothing is stored. Give each successor a unique name, for example with a sequence number",
    );
  }

  #warnOnce(kind: string, message: string): void {
    if (!this.#warned.has(kind)) this.#transport.warn(message);
    this.#warned.add(kind);
  }
}
