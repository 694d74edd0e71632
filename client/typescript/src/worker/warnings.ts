// Finds messages in `job.transaction` that will not do what their author expects.

import type { Word } from "../protocol/frames.js";
import type { Transaction } from "../transaction.js";
import type { JobLease } from "./lease.js";

function is(word: Word | undefined, ...names: string[]): boolean {
  return names.includes(String(word).toUpperCase());
}

/** Returns a warning if a job begins to wait, although the message that would end the wait is not sent. */
export function unsentMessage(lease: JobLease, transaction: Transaction, awaited: Word): string | undefined {
  const message = transaction.commands.find(([name]) => is(name, "PUB", "QSIGNAL"));
  if (!message) return undefined;
  return (
    `${lease.label} waits for ${JSON.stringify(awaited)}, but job.transaction has a message for ` +
    `${JSON.stringify(String(message[1]))} that is sent only when the job ends. To send it before the wait, ` +
    'add it inside a step: await job.step("send", () => { job.transaction.publish(...); })'
  );
}

/** Returns a warning if a command publishes a duplicate of this job. NAME and ID share their texts. */
export function ownName({ label, topic, row }: JobLease, command: Word[]): string | undefined {
  // A dead letter holds its name in its first topic.
  if (!row.name || !is(command[0], "PUB") || String(command[1]) !== String(row.topic ?? topic))
    return undefined;
  const [option, name = ""] = command.slice(3);
  if (!is(option, "NAME", "ID") || !row.name.equals(Buffer.from(name))) return undefined;
  return (
    `${label} publishes a job with its own name ${JSON.stringify(String(name))}, which is a duplicate, so ` +
    "nothing is stored. Give each successor a name of its own, for example with the number of its round"
  );
}
