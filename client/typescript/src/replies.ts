// Converts replies into the values that callers get.

import { RefusedError } from "./errors.js";
import type { Data, Key } from "./options.js";
import type { RawReply } from "./protocol/frames.js";
import { exactText } from "./text.js";

/**
 * The reply to any command. A status such as `"OK"` is always a string. An integer is a `bigint`
 * only if a `number` cannot hold it exactly. An error occurs only within the reply to a
 * transaction.
 */
export type Reply<Binary extends boolean = false> =
  | null
  | string
  | number
  | bigint
  | Data<Binary>
  | RefusedError
  | Reply<Binary>[]
  | { [field: string]: Reply<Binary> };

function notText(subject: string): TypeError {
  return new TypeError(`${subject} is not UTF-8; read it with the option { binary: true }`);
}

/** `key` is for the error. */
export function data<Binary extends boolean>(
  bytes: Buffer,
  binary: Binary | undefined,
  key?: Key,
): Data<Binary> {
  const value = binary ? bytes : exactText(bytes);
  if (value !== undefined) return value as Data<Binary>;
  throw notText(typeof key === "string" ? `the key ${JSON.stringify(key)} has data that` : "the data");
}

export function dataOrNull<Binary extends boolean>(
  reply: RawReply | undefined,
  binary: Binary | undefined,
  key?: Key,
): Data<Binary> | null {
  return Buffer.isBuffer(reply) ? data(reply, binary, key) : null;
}

export function fieldsOf<Binary extends boolean>(
  reply: RawReply,
  binary: Binary | undefined,
): Record<string, Data<Binary>> {
  return decoded(reply, binary) as Record<string, Data<Binary>>;
}

/** It changes the maps of the reply, because a copy of a large one costs as much as reading it. */
export function decoded<Binary extends boolean>(reply: RawReply, binary: Binary | undefined): Reply<Binary> {
  if (binary || reply === null || typeof reply !== "object" || reply instanceof RefusedError) {
    return reply as Reply<Binary>;
  }
  if (Buffer.isBuffer(reply)) return exactText(reply) ?? refuseReply();
  if (Array.isArray(reply)) return reply.map((item) => decoded(item, binary));
  const fields = reply as Record<string, Reply<Binary>>;
  for (const name of Object.keys(reply))
    fields[name] = name.isWellFormed() ? decoded(reply[name]!, binary) : refuseReply();
  return fields;
}

/** A caller must not take this error for a refusal, and repeat a write. */
function refuseReply(): never {
  throw notText("the call has succeeded, but its reply");
}
