// Checks the values of tasks with their schemas. What is stored is a schema's input, as JSON, without
// the fields that the schema strips.

import { isDeepStrictEqual } from "node:util";
import { isMadeOf, isSafeScalar } from "../json-changes.js";
import { addField, fromJson, mayHaveLargeNumber, toJson } from "../json.js";
import { CheckedJson, PATH_LENGTH_MAX } from "../values.js";
import { differingPath, findSchemaChange, isPlainDate, isUnchanged } from "./schema-changes.js";
import { flawOf } from "./schema-flaws.js";
import { withoutStripped } from "./schema-strips.js";

const ISSUES_SHOWN_MAX = 3;
/** Each try validates the whole value, and a transform can add any number of fields. */
const DEFAULTS_TRIED_MAX = 100;
const COMPARISONS_MAX = 4;

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

interface Verdict {
  readonly value?: unknown;
  readonly issues?: readonly Issue[] | undefined;
}

/** A Standard Schema, such as those of Zod and Valibot. It must validate synchronously. */
export interface Schema<In = unknown, Out = In> {
  /** The properties that the standard defines. */
  readonly "~standard": {
    /** Returns the output, or the issues. */
    readonly validate: (value: unknown) => object;
    /** Only for the compiler. */
    readonly types?: Readonly<Record<"input", In> & Record<"output", Out>> | undefined;
  };
}

interface ZodSchema extends Schema {
  safeParse(value: unknown): { data?: unknown; error?: Pick<Verdict, "issues"> };
}

// The last `infer` keeps the compiler from widening T to fit a wrong argument. `NoInfer` needs TypeScript 5.4.
/** What a program passes: the input of a schema, or a plain type itself. */
export type Input<T> = (T extends Schema<infer In, unknown> ? In : T) extends infer Given ? Given : never;

/** What a program gets: the output of a schema, or a plain type itself. */
export type Output<T> = T extends Schema<unknown, infer Out> ? Out : T;

export function checkSchema(what: string, schema: Schema | undefined): Schema | undefined {
  if (schema === undefined || typeof schema?.["~standard"]?.validate === "function") return schema;
  throw new TypeError(`${what} must be a Standard Schema, such as one of Zod or Valibot`);
}

/** Throws a `TypeError` if no value of the schema can be stored. */
export function checkStorable(schema: Schema | undefined, what: string): void {
  const flaw = schema && flawOf(schema);
  if (flaw)
    throw new TypeError(`${what}, as JSON, does not match its schema, regardless of its value: ${flaw}`);
}

/** Returns the value to encode. Throws a `TypeError` if a reader would refuse it, or get something else. */
export function toStored(schema: Schema | undefined, value: unknown, what: string): unknown {
  if (ArrayBuffer.isView(value))
    throw new TypeError(`${what} must be JSON, not bytes; encode them as Base64`);
  if (!schema) return value;
  const isUsual = isMadeOf(value, isUsualPart);
  const plain = isUsual ? copyJson(value) : throughJson(value);
  const parse = (input: unknown): unknown => fromStored(schema, input, what);
  const output = parse(copyJson(plain));
  if ((isUsual || isMadeOf(value, isComparablePart)) && isUnchanged(value, output))
    return isUsual ? new CheckedJson(JSON.stringify(plain)) : plain;
  const isInvented = value === undefined && output !== undefined && output !== null;
  if (isInvented && validate(schema, undefined, what).value === undefined)
    throw new TypeError(`${what} is undefined, but would be read as a value; let its schema accept null`);
  const stored = pinDefaults(schema, plain, output, what);
  // Pinned defaults have already given the same output twice.
  if (stored === plain) checkStable(parse, plain, what);
  const change = findSchemaChange(value, stored, output, parse);
  if (change) {
    // A small bigint that the schema does not restore is refused, as it is without a schema.
    if (change.kind === "a bigint") toJson(value, true);
    const path = change.path.slice(0, PATH_LENGTH_MAX);
    const fault = path ? `has ${change.kind} at ${path}` : `is ${change.kind}`;
    const advice = "Convert it to plain JSON, or give it a schema that restores it, such as z.coerce.date()";
    throw new TypeError(`${what} would not come back equal: it ${fault}. ${advice}`);
  }
  return withoutStripped(stored, output, (input) => {
    try {
      return differenceOfOutputs(parse, stored, input) === undefined;
    } catch {
      return false;
    }
  });
}

/** Whether `copyJson` gives the same as JSON for this. */
function isUsualPart(part: unknown): boolean {
  if (typeof part !== "object" || part === null) return isSafeScalar(part);
  return isPlainDate(part) && !Object.hasOwn(part, "toJSON") && !Number.isNaN(part.getTime());
}

function isComparablePart(part: unknown): boolean {
  return typeof part !== "object" || part === null || isPlainDate(part);
}

function checkStable(parse: (input: unknown) => unknown, stored: unknown, what: string): void {
  let path: string | undefined;
  try {
    path = differenceOfOutputs(parse, stored, stored)?.slice(0, PATH_LENGTH_MAX);
  } catch {
    // The schema has accepted the value, so a further run must not refuse it.
  }
  if (path === undefined) return;
  const fault = `would differ in each delivery${path && ` at ${path}`}, because its schema computes a part`;
  throw new TypeError(`${what} ${fault} that cannot be stored; pass this part yourself`);
}

/** Repeats the comparison after a tick of the clock, or a schema that reads it would fail now and then. */
function differenceOfOutputs(
  parse: (input: unknown) => unknown,
  first: unknown,
  second: unknown,
): string | undefined {
  for (let comparisons = 1; ; comparisons++) {
    const begunAt = Date.now();
    const path = differingPath(parse(copyJson(first)), parse(copyJson(second)));
    if (path === undefined || Date.now() === begunAt || comparisons === COMPARISONS_MAX) return path;
  }
}

/**
 * Returns what JSON would bring back. A schema gets a copy, because it may change its input in place. In
 * the stored value, a reader would repeat that change.
 */
function copyJson(value: unknown): unknown {
  // -0 becomes 0.
  if (typeof value !== "object" || value === null) return value === 0 ? 0 : value;
  if (Array.isArray(value)) {
    const items: unknown[] = [];
    for (const item of value) items.push(copyJson(item));
    return items;
  }
  if (value instanceof Date) return value.toJSON();
  const copy: Record<string, unknown> = { ...value };
  for (const key in copy) {
    const field = copy[key];
    if (field === undefined) delete copy[key];
    else if (field === 0 || (typeof field === "object" && field !== null)) copy[key] = copyJson(field);
  }
  return copy;
}

/** Adds the defaults to the stored value. A random id would otherwise differ in each delivery. */
function pinDefaults(schema: Schema, stored: unknown, output: unknown, what: string): unknown {
  const names = new Set<string>();
  const filled = withDefaults(stored, output, (name) => {
    names.add(name);
    return true;
  });
  if (names.size === 0) return stored;
  const givesOutput = (input: () => unknown, part = (value: unknown): unknown => value): boolean => {
    try {
      return isDeepStrictEqual(part(fromStored(schema, input(), what)), part(output));
    } catch {
      return false;
    }
  };
  if (givesOutput(() => throughJson(filled))) return throughJson(filled);

  // Some field is no valid input, so try each alone. One that seems constant may come from the clock.
  const storable = [...names].slice(0, DEFAULTS_TRIED_MAX).filter((name) => {
    const part = (value: unknown): unknown => withDefaults(stored, value, (other) => other === name);
    return givesOutput(() => throughJson(part(output)), part);
  });
  const isNeeded: FieldFilter = (name, value, second) =>
    storable.includes(name) || value instanceof Date || !isDeepStrictEqual(value, second);
  const again = fromStored(schema, copyJson(stored), what);
  const needed = withDefaults(stored, output, isNeeded, again);
  if (givesOutput(() => throughJson(needed))) return throughJson(needed);
  if (givesOutput(() => withDefaults(copyJson(stored), output, isNeeded, again)))
    throw new TypeError(`${what} has a default that JSON would change; for a Date, use z.coerce.date()`);
  return stored;
}

function throughJson(value: unknown): unknown {
  if (isMadeOf(value, isUsualPart)) return copyJson(value);
  const json = toJson(value, true, true);
  return mayHaveLargeNumber(json) ? fromJson(Buffer.from(json), true) : JSON.parse(json);
}

type FieldFilter = (name: string, value: unknown, second: unknown) => boolean;

/** Adds the wanted fields that only the output has. The filter also gets their values in a second output, `again`. */
function withDefaults(input: unknown, output: unknown, isWanted: FieldFilter, again?: unknown): unknown {
  if (Array.isArray(input) && Array.isArray(output))
    return input.map((item, index) =>
      withDefaults(item, output[index], isWanted, Array.isArray(again) ? again[index] : undefined),
    );
  if (!isRecord(input) || !isRecord(output)) return input;
  const fields = { ...input };
  for (const key of Object.keys(output)) {
    const value = output[key];
    const second = isRecord(again) ? again[key] : undefined;
    if (Object.hasOwn(input, key)) fields[key] = withDefaults(input[key], value, isWanted, second);
    else if (value !== undefined && isWanted(key, value, second)) addField(fields, key, value);
  }
  return fields;
}

function isRecord(value: unknown): value is Record<string, unknown> {
  return typeof value === "object" && value !== null && Object.getPrototypeOf(value) === Object.prototype;
}

/** Returns the output of the schema. Throws a `TypeError` with the paths of the wrong fields. */
export function fromStored(schema: Schema | undefined, stored: unknown, what: string): unknown {
  if (!schema) return stored;
  const { value, issues } = validate(schema, stored, what);
  if (!issues) return value;
  // JSON has turned `undefined` into null.
  const absent = stored === null && validate(schema, undefined, what);
  if (absent && !absent.issues) return absent.value;
  const faults = issues.slice(0, ISSUES_SHOWN_MAX).map(describeIssue);
  throw new TypeError(`${what}, as JSON, does not match its schema: ${faults.join("; ")}`);
}

function validate(schema: Schema, value: unknown, what: string): Verdict {
  const verdict = isOfZod(schema) ? validateWithZod(schema, value) : schema["~standard"].validate(value);
  if (verdict && !("then" in verdict)) return verdict;
  Promise.resolve(verdict).catch(() => undefined);
  throw new TypeError(`the schema of ${what} is asynchronous, or has thrown; move such checks into a step`);
}

function isOfZod(schema: Schema): schema is ZodSchema {
  return "safeParse" in schema && (schema["~standard"] as { vendor?: unknown }).vendor === "zod";
}

/** After a throw, Zod's `validate` runs again with promises. One that it leaves unhandled ends the process. */
function validateWithZod(schema: ZodSchema, value: unknown): Verdict | undefined {
  try {
    const { data, error } = schema.safeParse(value);
    return { value: data, issues: error?.issues };
  } catch {
    return undefined;
  }
}

function describeIssue({ message, path = [] }: Issue): string {
  const keys = path.map((part) => String(typeof part === "object" ? part.key : part));
  return keys.length > 0 ? `${keys.join(".")}: ${message}` : message;
}
