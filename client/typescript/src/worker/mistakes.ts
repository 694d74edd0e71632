// Finds the mistakes of a handler that would commit a wrong result.

import type { ClientLock } from "../callers.js";
import { isKeyword, namesInPub } from "../messages.js";
import type { Word } from "../protocol/frames.js";
import type { Transaction } from "../transaction.js";
import type { JobLease } from "./lease.js";

/** Returns the fault if a lock under which the transaction was written protects it no longer. */
export function earlyRelease(locks: readonly ClientLock[]): string | undefined {
  const released = locks.find((lock) => lock.isReleased);
  if (!released) return undefined;
  const name = JSON.stringify(released.name);
  return (
    `the handler wrote to job.transaction under the lock ${name}, which is released before the commit; ` +
    `use job.lock(${name}) instead of a lock of the client`
  );
}

/** Returns the fault if a command publishes a duplicate of this job. NAME and ID share their texts. */
export function ownName({ topic, row }: JobLease, command: Word[]): string | undefined {
  const { name } = row;
  // A dead letter holds its name in its first topic.
  if (!name || String(command[1]) !== String(row.topic ?? topic)) return undefined;
  if (!namesInPub(command).some((other) => name.equals(Buffer.from(other)))) return undefined;
  return (
    `the job publishes its own name ${JSON.stringify(String(name))}, which would be dropped as a duplicate; ` +
    "give each successor a name of its own, for example with a sequence number"
  );
}

/** Returns a warning if a job begins to wait with an unsent message. The handler may mean that. */
export function unsentMessage(lease: JobLease, transaction: Transaction, awaited: Word): string | undefined {
  const message = transaction.commands.find(([name]) => isKeyword(name, "PUB") || isKeyword(name, "QSIGNAL"));
  return (
    message &&
    `${lease.label} waits for ${JSON.stringify(awaited)}, but job.transaction has a message for ` +
      `${JSON.stringify(String(message[1]))} that is sent only when the job finishes. To send it before ` +
      'the wait, add it inside a step: await job.step("send", () => { job.transaction.publish(...); })'
  );
}
