// Gives each job that a transaction of a job publishes an identity that follows from its parent.
//
// After a restore, the parent publishes such a job again, with a new id. The identity keeps its
// idempotency keys the same. tests/data/follow_up_identities.json has examples.

import { idempotencyKey } from "../idempotency-key.js";
import { IDENTITY_HEADER } from "../jobs/format.js";
import { isKeyword, optionsOfPub } from "../messages.js";
import type { Word } from "../protocol/frames.js";
import type { Rewrite } from "../transaction.js";
import type { JobLease } from "./lease.js";

/** Returns the rewrite for one request. It follows that of the hooks, and changes no command in place. */
export function withIdentities(lease: JobLease, step: string, ofHooks: Rewrite | undefined): Rewrite {
  let parentKey: string | undefined;
  let counts: Map<string, number> | undefined;
  return (given) => {
    const command = ofHooks?.(given) ?? given;
    if (!isKeyword(command[0], "PUB") || command.length < 3) return command;
    const topic = command[1]!;
    const name = optionsOfPub(command).find(([option]) => isKeyword(option, "NAME"))?.[1] ?? "";
    const kind = [topic, name].map((word) => Buffer.from(word).toString("hex")).join();
    const number = (counts ??= new Map<string, number>()).get(kind) ?? 0;
    counts.set(kind, number + 1);
    parentKey ??= lease.idempotencyKey("");
    return withIdentity(command, idempotencyKey(["follow-up", parentKey, step, topic, name, number]));
  };
}

/** Replaces an identity in copied headers, which would give two jobs the same idempotency keys. */
export function withIdentity(command: Word[], identity: string): Word[] {
  const words = command.slice(0, 3);
  for (const option of optionsOfPub(command))
    if (!isKeyword(option[0], "HEADER") || String(option[1]) !== IDENTITY_HEADER) words.push(...option);
  words.push("HEADER", IDENTITY_HEADER, identity);
  return words;
}
