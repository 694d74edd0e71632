// Converts between bytes and text. UTF-8 would replace what it cannot hold, and so merge names.

import { isUtf8 } from "node:buffer";
import { UsageError } from "./errors.js";

const ESCAPES_START = 0xdc00;

/** Returns undefined for bytes that are not UTF-8. */
export function exactText(bytes: Buffer): string | undefined {
  const text = bytes.toString();
  return text.includes("\ufffd") && !isUtf8(bytes) ? undefined : text;
}

/**
 * Decodes a name or a header that the caller cannot get as bytes. If it is not UTF-8, each byte above 127
 * becomes half of a surrogate pair. So different names stay different, and `wellFormed` refuses them.
 */
export function nameText(bytes: Buffer): string {
  const escape = (byte: string): string => String.fromCharCode(ESCAPES_START + byte.charCodeAt(0));
  return exactText(bytes) ?? bytes.toString("latin1").replace(/[\x80-\xff]/g, escape);
}

/** Reverses `nameText`. */
export function nameBytes(name: string): Buffer {
  return Buffer.from(name, name.isWellFormed() ? "utf8" : "latin1");
}

/** Checks a text that is about to be sent. */
export function wellFormed(what: string, text: string): string {
  if (text.isWellFormed()) return text;
  throw new UsageError(
    `${what} has half of a surrogate pair, which UTF-8 cannot hold; it was cut within a character, ` +
      "or read from bytes that are not UTF-8. Cut between characters, or call toWellFormed()",
  );
}
