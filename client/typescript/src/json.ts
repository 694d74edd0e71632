// Reads and writes JSON, and changes the digits of no integer.
//
// Node.js 20 has neither `JSON.rawJSON` nor the source text in a reviver. So a large integer passes
// through `JSON.parse` and `JSON.stringify` as a string that begins with a random mark.

import { isUtf8 } from "node:buffer";
import { randomUUID } from "node:crypto";
import { types } from "node:util";

const MAY_HAVE_LARGE_NUMBER = /(?<![\d."])\d{16}|\d[eE]\+?\d{3}/;
// A pattern for whole strings would overflow the stack in a long one.
const ESCAPE_QUOTE_OR_NUMBER = /\\.|"|-?\d[\d.eE+-]*/g;

/** Only such a text is written or read differently with `isExact`. */
export function mayHaveLargeNumber(json: string): boolean {
  return MAY_HAVE_LARGE_NUMBER.test(json);
}

/**
 * With `isExact`, a `number` beyond 2^53 gets an exponent, so that no reader takes it for an integer.
 * With `hasSchema`, a small bigint is written too, because the reader may convert it back.
 */
export function toJson(value: unknown, isExact: boolean, hasSchema = false): string {
  try {
    const json = JSON.stringify(value ?? null) as string | undefined;
    // A replacer is slow, and each value that it refuses has left one of these texts.
    const isSimple = json !== undefined && !/null|\{\}/.test(json);
    if (isSimple && !(isExact && mayHaveLargeNumber(json))) return json;
  } catch {
    // The value may have a bigint. Any other error comes again below.
  }
  let mark: string | undefined;
  const json = JSON.stringify(value ?? null, function (this: Record<string, unknown>, name, item: unknown) {
    // An invalid Date has become null already.
    if (!hasSchema || typeof item !== "bigint")
      refuseLoss(item === null && types.isDate(this[name]) ? this[name] : item);
    if (typeof item === "bigint") return `${(mark ??= randomUUID())}${item}`;
    const isLarge = isExact && typeof item === "number" && Math.abs(item) > Number.MAX_SAFE_INTEGER;
    return isLarge ? `${(mark ??= randomUUID())}${item.toExponential()}` : item;
  }) as string | undefined;
  if (json === undefined) throw new TypeError(`JSON cannot hold a ${typeof value}`);
  return mark ? json.replace(new RegExp(`"${mark}([^"]+)"`, "g"), "$1") : json;
}

function refuseLoss(value: unknown): void {
  if (typeof value === "bigint" && Number.isSafeInteger(Number(value))) {
    throw new TypeError(`the BigInt ${value} would be read as a number; pass a number or a string`);
  }
  const isNumeric = typeof value === "number" || value instanceof Number || value instanceof Date;
  if (isNumeric && !Number.isFinite(Number(value))) throw new TypeError(`JSON cannot hold ${String(value)}`);
  if (typeof value !== "object" || value === null) return;
  if (value instanceof Map || value instanceof Set || value instanceof Promise) {
    throw new TypeError(`JSON cannot hold a ${value.constructor.name}`);
  }
  if (value instanceof Blob || types.isAnyArrayBuffer(value) || types.isDataView(value)) {
    throw new TypeError(
      `JSON cannot hold the bytes of this ${value.constructor.name}; convert it to a Buffer`,
    );
  }
  if (types.isGeneratorObject(value) || types.isMapIterator(value) || types.isSetIterator(value)) {
    throw new TypeError("JSON cannot hold an iterator; convert it to an array");
  }
}

/**
 * With `isExact`, each integer from 2^53 on is a `bigint`. Otherwise it stays a `number` if that
 * shows the same digits, because JavaScript and Go write a float such as 1e20 as an integer.
 */
export function readsAsBigint(token: string, isExact: boolean): boolean {
  if (!/^-?\d{16,}$/.test(token)) return false;
  const number = Number(token);
  return isExact ? !Number.isSafeInteger(number) : Number.isFinite(number) && String(number) !== token;
}

export function fromJson(bytes: Buffer, isExact: boolean): unknown {
  if (!isUtf8(bytes)) throw new SyntaxError("the bytes are not UTF-8");
  const json = bytes.toString();
  // This also checks the syntax, on which `markLargeIntegers` relies.
  const value: unknown = JSON.parse(json);
  if (!mayHaveLargeNumber(json)) return value;
  const mark = randomUUID();
  const marked = markLargeIntegers(json, mark, isExact);
  if (marked.length === json.length) return value;
  return JSON.parse(marked, (_, item: unknown) =>
    typeof item === "string" && item.startsWith(mark) ? BigInt(item.slice(mark.length)) : item,
  );
}

function markLargeIntegers(json: string, mark: string, isExact: boolean): string {
  let isInString = false;
  return json.replace(ESCAPE_QUOTE_OR_NUMBER, (token) => {
    if (token === '"') isInString = !isInString;
    if (token === '"' || isInString) return token;
    if (readsAsBigint(token, isExact)) return `"${mark}${token}"`;
    if (Number.isFinite(Number(token))) return token;
    throw new RangeError(`the number ${token.slice(0, 40)} is out of range; send it as a string`);
  });
}
