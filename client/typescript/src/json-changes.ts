// Finds the parts of a value that JSON would not bring back equal.
//
// This file lists the types that do come back equal, so a type that it does not know is a change.
// Two differences do not count: -0 returns as 0, and a property that is `undefined` is left out.

import { QUICK_DEPTH_MAX, readsAsBigint } from "./json.js";

/** A part of a value that would come back as something else. */
export interface Change {
  /** What it is, such as "an instance of Date". It has none of the data. */
  readonly kind: string;
  /** Where it is, such as ".order.created". It is empty for the whole value. */
  readonly path: string;
}

/** Whether `JSON.stringify` writes this exactly, for every reader. */
export function isSafeScalar(value: unknown): boolean {
  return typeof value === "number" ? Math.abs(value) <= Number.MAX_SAFE_INTEGER : isScalar(value);
}

/** A quick check for the usual value: plain objects and arrays, around parts that `isLeaf` accepts. */
export function isMadeOf(value: unknown, isLeaf: (part: unknown) => boolean, depth = 0): boolean {
  if (isLeaf(value)) return true;
  if (typeof value !== "object" || depth === QUICK_DEPTH_MAX || changedKind(value, true)) return false;
  if (Array.isArray(value)) {
    for (const item of value) if (!isMadeOf(item, isLeaf, depth + 1)) return false;
    return true;
  }
  for (const name in value) {
    const field = (value as Record<string, unknown>)[name];
    if (field !== undefined && !isMadeOf(field, isLeaf, depth + 1)) return false;
  }
  return true;
}

/** Returns the first change of each kind. `toJson` has accepted the value, so it has no cycle. */
export function findChanges(value: unknown, isExact: boolean): Change[] {
  const changes: Change[] = [];
  // A list instead of recursion, because JSON.stringify may accept a deeper value than the stack.
  const open: [item: unknown, path: string][] = [[value ?? null, ""]];
  for (let next = open.pop(); next; next = open.pop()) {
    const [item, path] = next;
    const kind = changedKind(item, isExact);
    if (kind !== undefined) {
      if (!changes.some((change) => change.kind === kind)) changes.push({ kind, path });
    } else if (Array.isArray(item)) {
      for (let index = item.length - 1; index >= 0; index--) {
        if (!isScalar(item[index])) open.push([item[index], `${path}[${index}]`]);
      }
    } else if (typeof item === "object" && item !== null) {
      for (const name of Object.keys(item).reverse()) {
        const field = (item as Record<string, unknown>)[name];
        if (field !== undefined && !isScalar(field)) open.push([field, `${path}.${name}`]);
      }
    }
  }
  return changes;
}

export function instanceKind(value: object): string {
  const prototype = Object.getPrototypeOf(value) as object | null;
  const Class: unknown = prototype && Object.hasOwn(prototype, "constructor") && prototype.constructor;
  return typeof Class === "function" && Class.name
    ? `an instance of ${Class.name}`
    : "an object that is not plain";
}

export function isScalar(value: unknown): boolean {
  return value === null || typeof value === "string" || typeof value === "boolean" || Number.isFinite(value);
}

/** Does not look at the items of an array, or at the values of an object. */
export function changedKind(value: unknown, isExact: boolean): string | undefined {
  if (isScalar(value)) return undefined;
  if (typeof value === "bigint") {
    if ("toJSON" in BigInt.prototype) return "a bigint, which BigInt.prototype.toJSON converts";
    return readsAsBigint(String(value), isExact)
      ? undefined
      : "a bigint that only a client with exactValues reads as one";
  }
  if (typeof value !== "object") return value === undefined ? "undefined" : `a ${typeof value}`;
  const object = value as { toJSON?: unknown };
  if (!isPlain(object)) return instanceKind(object);
  if (typeof object.toJSON === "function") return "an object with toJSON";
  if (Array.isArray(object) && Object.values(object).length !== object.length) {
    return "an array with holes or named properties";
  }
  for (const key of Object.getOwnPropertySymbols(object)) {
    if (Object.prototype.propertyIsEnumerable.call(object, key)) return "an object with a symbol as a key";
  }
  return undefined;
}

/** It also knows the arrays and objects of another realm, in which test runners such as Jest run. */
function isPlain(value: object): boolean {
  const prototype = Object.getPrototypeOf(value) as object | null;
  // Of all prototypes of arrays, only Array.prototype is an array itself.
  if (Array.isArray(value)) return Array.isArray(prototype);
  if (Symbol.toStringTag in value) return false;
  if (prototype === null) return !(JSON as { isRawJSON?(value: unknown): boolean }).isRawJSON?.(value);
  return prototype === Object.prototype || instanceKind(value) === "an instance of Object";
}
