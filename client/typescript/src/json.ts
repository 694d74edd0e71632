// Reads and writes JSON, and changes the digits of no integer.

import { isUtf8 } from "node:buffer";
import { types } from "node:util";

const MAY_HAVE_LARGE_NUMBER = /(?<![\d."])\d{16}|\d[eE]\+?\d{3}/;
/** The quick checks of a value give up at this depth, which also ends a cycle. */
export const QUICK_DEPTH_MAX = 200;

// The declarations of TypeScript lack the source text of JSON values.
const SOURCE_JSON = JSON as unknown as {
  rawJSON(text: string): unknown;
  parse(text: string, revive: (name: string, item: unknown, context: { source: string }) => unknown): unknown;
};

/** An assignment to `__proto__` would change the prototype instead. */
export function addField<T>(fields: Record<string, T>, name: string, value: T): void {
  if (name !== "__proto__") fields[name] = value;
  else Object.defineProperty(fields, name, { value, enumerable: true, writable: true, configurable: true });
}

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
  const json = JSON.stringify(value ?? null, function (this: Record<string, unknown>, name, item: unknown) {
    // An invalid Date has become null already.
    if (!hasSchema || typeof item !== "bigint")
      refuseLoss(item === null && types.isDate(this[name]) ? this[name] : item);
    if (typeof item === "bigint") return SOURCE_JSON.rawJSON(String(item));
    const isLarge = isExact && typeof item === "number" && Math.abs(item) > Number.MAX_SAFE_INTEGER;
    return isLarge ? SOURCE_JSON.rawJSON(item.toExponential()) : item;
  }) as string | undefined;
  if (json === undefined) throw new TypeError(`JSON cannot hold a ${typeof value}`);
  return json;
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

function hasOnlySafeNumbers(value: unknown, depth: number): boolean {
  if (typeof value === "number") return Math.abs(value) <= Number.MAX_SAFE_INTEGER;
  if (typeof value !== "object" || value === null) return true;
  if (depth === QUICK_DEPTH_MAX) return false;
  if (Array.isArray(value)) return value.every((item) => hasOnlySafeNumbers(item, depth + 1));
  for (const name in value) {
    if (!hasOnlySafeNumbers((value as Record<string, unknown>)[name], depth + 1)) return false;
  }
  return true;
}

export function fromJson(bytes: Buffer, isExact: boolean): unknown {
  if (!isUtf8(bytes)) throw new SyntaxError("the bytes are not UTF-8");
  const json = bytes.toString();
  const value: unknown = JSON.parse(json);
  // The search of the text is slower, and also finds the digits of many a UUID.
  if (hasOnlySafeNumbers(value, 0) || !mayHaveLargeNumber(json)) return value;
  return SOURCE_JSON.parse(json, (_, item, { source }) => {
    if (typeof item !== "number") return item;
    if (readsAsBigint(source, isExact)) return BigInt(source);
    if (Number.isFinite(item)) return item;
    throw new RangeError(`the number ${source.slice(0, 40)} is out of range; send it as a string`);
  });
}
