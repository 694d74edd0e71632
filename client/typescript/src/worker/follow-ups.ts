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
export function withIdentities(
  lease: JobLease,
  step: string,
  commands: readonly Word[][],
  ofHooks: Rewrite | undefined,
): Rewrite {
  let parentKey: string | undefined;
  let kinds: Map<string, Word[][]> | undefined;
  let counts: Map<string, number> | undefined;
  return (given) => {
    const command = ofHooks?.(given) ?? given;
    if (!isPublication(command)) return command;
    kinds ??= Map.groupBy(commands.filter(isPublication), kindOf);
    // Several jobs may come in another order next time. A single one may have a new timestamp.
    const body = (kinds.get(kindOf(command))?.length ?? 0) > 1 ? [command[2]!] : [];
    const kind = kindOf(command) + bytesOf(body);
    const number = (counts ??= new Map<string, number>()).get(kind) ?? 0;
    counts.set(kind, number + 1);
    parentKey ??= lease.idempotencyKey("");
    const parts = ["follow-up", parentKey, step, command[1]!, nameOf(command), number, ...body];
    return withIdentity(command, idempotencyKey(parts));
  };
}

function isPublication(command: Word[]): boolean {
  return isKeyword(command[0], "PUB") && command.length >= 3;
}

function nameOf(command: Word[]): Word {
  return optionsOfPub(command).find(([option]) => isKeyword(option, "NAME"))?.[1] ?? "";
}

function kindOf(command: Word[]): string {
  return bytesOf([command[1]!, nameOf(command)]);
}

function bytesOf(words: Word[]): string {
  return words.map((word) => `${Buffer.from(word).toString("base64")},`).join("");
}

/** Replaces an identity in copied headers, which would give two jobs the same idempotency keys. */
export function withIdentity(command: Word[], identity: string): Word[] {
  const words = command.slice(0, 3);
  for (const option of optionsOfPub(command))
    if (!isKeyword(option[0], "HEADER") || String(option[1]) !== IDENTITY_HEADER) words.push(...option);
  words.push("HEADER", IDENTITY_HEADER, identity);
  return words;
}
