// The transaction of `invalidate`. Other libraries share this format.
//
// It writes a *marker* beside the key. A client of release 0.8.0 has no ticket for its computation, and
// stores its value only if the marker has not changed. docs/coding/writing-a-library.md has the rules.

import type { Word } from "./protocol/frames.js";
import { tagOf } from "./protocol/routing.js";
import { Transaction } from "./transaction.js";

const MARKER_TTL_MS = 24 * 3_600_000;

export function invalidation(key: Word): Transaction {
  // The marker has the shard of the key, and the prefix of its user.
  const hasTag = tagOf(key).length < Buffer.byteLength(key);
  const parts = hasTag ? [key, ":invalidated"] : [key, "{", key, "}:invalidated"];
  const marker = Buffer.concat(parts.map((part) => Buffer.from(part)));
  return new Transaction().delete(key).set(marker, "", { ttl: MARKER_TTL_MS });
}
