// Keeps a running computation from storing an old value. Other libraries share this format.
//
// `invalidate` writes a *marker* beside the key. A computation stores its value only if the version of
// the marker is still the one from its start. docs/coding/writing-a-library.md has the rules.

import { hasCause, hasCode } from "./errors.js";
import type { Word } from "./protocol/frames.js";
import { tagOf } from "./protocol/routing.js";

export const MARKER_TTL_MS = 24 * 3_600_000;

/** Returns a name that has the shard of the key, and the prefix of its user. */
export function markerOf(key: Word): Buffer {
  const hasTag = tagOf(key).length < Buffer.byteLength(key);
  const parts = hasTag ? [key, ":invalidated"] : [key, "{", key, "}:invalidated"];
  return Buffer.concat(parts.map((part) => Buffer.from(part)));
}

/** True if the user's rights or the key's name allow no marker. `invalidate` then fails too. */
export function isMarkerUnusable(error: unknown): boolean {
  return hasCode(error, "NOPERM") || hasCode(error, "CROSSSLOT") || hasCause(error, "too_large");
}
