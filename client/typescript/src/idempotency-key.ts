// The idempotency keys of jobs. All libraries make the same ones; see tests/data/idempotency_keys.json.

import { createHash } from "node:crypto";

const NAMESPACE = Buffer.from("6f1d3c528a474b9e9c152e7a0d5b84f3", "hex");

/** Returns the UUID of version 5 for the parts. Each follows its length, so none runs into the next. */
export function idempotencyKey(parts: readonly (string | number | bigint | Buffer)[]): string {
  const hash = createHash("sha1").update(NAMESPACE);
  for (const part of parts) {
    if (typeof part === "object") hash.update(`${part.length}:`).update(part);
    else hash.update(`${Buffer.byteLength(String(part))}:${part}`);
  }
  const bytes = hash.digest();
  bytes[6] = (bytes[6]! & 0x0f) | 0x50;
  bytes[8] = (bytes[8]! & 0x3f) | 0x80;
  return bytes.toString("hex", 0, 16).replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}
