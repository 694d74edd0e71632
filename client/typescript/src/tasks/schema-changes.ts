// Finds where a schema gives another output for the JSON of a value than for the value itself.

import { inspect, isDeepStrictEqual, types } from "node:util";
import { type Change, changedKind, isScalar } from "../json-changes.js";

type Fields = Record<PropertyKey, unknown>;

/**
 * `stored` is the JSON of `value` with its defaults, and `output` is what a reader gets. `parse` runs
 * the schema, and throws if that refuses its input.
 */
export function findSchemaChange(
  value: unknown,
  stored: unknown,
  output: unknown,
  parse: (input: unknown) => unknown,
): Change | undefined {
  if (value === undefined && (output ?? null) === null) return changeOfUndefined(parse);
  const suspects = unrestoredParts(value, output);
  if (suspects.length === 0) return undefined;
  // The schema may have stripped, renamed or converted these parts, which only its own output shows.
  try {
    const path = differingPath(parse(copyOf(value, stored, new Map())), output);
    return path === undefined ? undefined : (suspects.find((part) => part.path === path) ?? suspects[0]);
  } catch {
    return suspects[0];
  }
}

/** A handler that returns nothing has the result null, which is no change unless it hides a default. */
function changeOfUndefined(parse: (input: unknown) => unknown): Change | undefined {
  try {
    return (parse(undefined) ?? null) === null ? undefined : { kind: "undefined", path: "" };
  } catch {
    return undefined;
  }
}

/** Returns the parts that are not plain JSON, and that the output does not have at the same place. */
function unrestoredParts(value: unknown, output: unknown): Change[] {
  const parts: Change[] = [];
  const open: [item: unknown, read: unknown, path: string][] = [[value, output, ""]];
  for (const [item, read, path] of open) {
    const kind = changedKind(item, true);
    if (kind !== undefined) {
      if (item === undefined || !isDeepStrictEqual(item, read))
        parts.push({ kind: typeof item === "bigint" ? "a bigint" : kind, path });
    } else if (isObject(item)) {
      const isList = Array.isArray(item);
      for (const key of Object.keys(item)) {
        const field = item[key];
        if (isScalar(field) || (field === undefined && !isList)) continue;
        const fieldRead = isObject(read) ? read[key] : undefined;
        open.push([field, fieldRead, isList ? `${path}[${key}]` : `${path}.${key}`]);
      }
    }
  }
  return parts;
}

/** A schema may change or freeze its input, so it gets a copy. That has the defaults of `stored`. */
function copyOf(value: unknown, stored: unknown, copies: Map<object, object>): unknown {
  if (!isObject(value)) return value;
  if (types.isDate(value)) return new Date(value);
  if (Buffer.isBuffer(value)) return Buffer.from(value);
  if (value instanceof URL) return new URL(value.href);
  if (copies.has(value)) return copies.get(value);
  const copy = Object.setPrototypeOf(
    Array.isArray(value) ? [] : {},
    Object.getPrototypeOf(value) as object,
  ) as Fields;
  copies.set(value, copy);
  const defaults =
    isObject(stored) && !Array.isArray(stored) && typeof value.toJSON !== "function" ? stored : {};
  for (const key of new Set([...Reflect.ownKeys(value), ...Object.keys(defaults)])) {
    if (key === "length" && Array.isArray(value)) {
      copy.length = value.length;
      continue;
    }
    const given = value[key] === undefined ? defaults[key] : value[key];
    Object.defineProperty(copy, key, {
      value: copyOf(given, isObject(stored) ? stored[key] : undefined, copies),
      enumerable: Object.getOwnPropertyDescriptor(value, key)?.enumerable ?? true,
      writable: true,
      configurable: true,
    });
  }
  // An object that is stored twice has other defaults in each place.
  if (isObject(stored)) copies.delete(value);
  return copy;
}

/** As in plain JSON, -0 equals 0, and an `undefined` property equals a missing one. */
export function differingPath(expected: unknown, read: unknown): string | undefined {
  if (expected === read || isDeepStrictEqual(expected, read)) return undefined;
  if (!isObject(expected) || !isObject(read) || changedKind(expected, true) || changedKind(read, true))
    return isShownAlike(expected, read) ? undefined : "";
  if (Array.isArray(expected) !== Array.isArray(read)) return "";
  for (const key of Object.keys({ ...expected, ...read })) {
    const path = differingPath(expected[key], read[key]);
    if (path !== undefined) return (Array.isArray(read) ? `[${key}]` : `.${key}`) + path;
  }
  return undefined;
}

export function isPlainDate(value: unknown): value is Date {
  return value instanceof Date && Object.getPrototypeOf(value) === Date.prototype;
}

/** Whether a schema has returned a value as it was. The objects of that must be plain, or dates. */
export function isUnchanged(value: unknown, output: unknown): boolean {
  if (typeof value === "string" && output instanceof Date) return Date.parse(value) === output.getTime();
  if (!isObject(value) || !isObject(output)) return value === output;
  if (value instanceof Date) return isPlainDate(output) && value.getTime() === output.getTime();
  if (changedKind(output, true) || Array.isArray(value) !== Array.isArray(output)) return false;
  if (Array.isArray(value))
    return value.length === output.length && value.every((item, at) => isUnchanged(item, output[at]));
  let added = 0;
  for (const key in value) {
    if (!isUnchanged(value[key], output[key])) return false;
    if (value[key] !== undefined) added--;
  }
  for (const key in output) if (output[key] !== undefined) added++;
  return added === 0;
}

/** Two runs of a transform may make objects that differ only in the identity of their functions. */
function isShownAlike(first: unknown, second: unknown): boolean {
  const options = { depth: 10, maxArrayLength: null, maxStringLength: null };
  return inspect(first, options) === inspect(second, options);
}

function isObject(value: unknown): value is Fields {
  return typeof value === "object" && value !== null;
}
