// Finds the parts of a schema that accept no JSON, before a function has made a value for them.
//
// A Standard Schema cannot be inspected, so this reads the definitions of Zod 3, Zod 4 and Valibot.
// It does not enter a kind that it does not know, because that may convert its input.

import { types } from "node:util";

/** Why valid values of a schema cannot be stored. */
export interface Flaw {
  readonly text: string;
  readonly affectsAllValues: boolean;
}

type Definition = Record<string, unknown>;

/** A schema within another one. The flaw of a required part affects all values of the other one. */
interface Part {
  readonly schema: unknown;
  readonly key?: string;
  readonly isRequired?: boolean;
}

/** A getter in a shape can make new schemas for ever. */
const SCHEMAS_VISITED_MAX = 1000;
const FAULTS = new Map([
  ["date", "a Date is stored as a string; accept one, as z.coerce.date() does"],
  ["bigint", "a small bigint is stored as a number; accept one, as z.coerce.bigint() does"],
  ["map", "JSON cannot hold a Map; use a record"],
  ["set", "JSON cannot hold a Set; use an array"],
  ["instance", "JSON cannot hold an instance of a class; accept its JSON, and transform that"],
  ["file", "JSON cannot hold a File"],
  ["blob", "JSON cannot hold a Blob"],
]);
const OBJECTS = ["object", "strict_object", "loose_object", "object_with_rest"];
const PIPES = ["pipe", "pipeline", "effects"];
const UNIONS = ["union", "discriminatedunion", "variant"];
const WRAPPERS = [
  ...["optional", "nullable", "nullish", "undefinedable", "exact_optional", "default", "prefault"],
  ...["nonoptional", "non_optional", "non_nullable", "non_nullish", "readonly", "branded", "array", "record"],
];
const TUPLES = ["tuple", "strict_tuple", "loose_tuple", "tuple_with_rest"];

const flaws = new WeakMap<object, Flaw | undefined>();

export function flawOf(schema: object): Flaw | undefined {
  if (!flaws.has(schema)) flaws.set(schema, findFlaw(schema));
  return flaws.get(schema);
}

function findFlaw(root: object): Flaw | undefined {
  let first: Flaw | undefined;
  const open = new Map<unknown, [path: string, isRequired: boolean]>([[root, ["", true]]]);
  for (const [schema, [path, isRequired]] of open) {
    if (open.size > SCHEMAS_VISITED_MAX) break;
    const { kind, definition } = describe(schema);
    if (definition.coerce || "fallback" in definition) continue;
    const fault = isAsynchronous(definition)
      ? "the check is asynchronous; move it into a step"
      : FAULTS.get(kind);
    if (fault) {
      const text = path ? `${path.slice(1)}: ${fault}` : fault;
      if (isRequired && kind !== "bigint") return { text, affectsAllValues: true };
      first ??= { text, affectsAllValues: false };
    }
    for (const part of partsOf(kind, definition)) {
      const isPartRequired = isRequired && Boolean(part.isRequired);
      // A shared schema may be optional in one place, and required in a later one.
      if (isPartRequired && open.get(part.schema)?.[1] === false) open.delete(part.schema);
      if (!open.has(part.schema)) open.set(part.schema, [path + (part.key ?? ""), isPartRequired]);
    }
  }
  return first;
}

function describe(schema: unknown): { kind: string; definition: Definition } {
  const known = (schema ?? {}) as {
    "~standard"?: Definition;
    _zod?: { def: Definition; bag?: Definition };
    _def?: Definition;
  };
  const vendor = known["~standard"]?.vendor;
  const ofZod = vendor === "zod" ? (known._zod?.def ?? known._def) : undefined;
  const definition: Definition = vendor === "valibot" ? known : (ofZod ?? {});
  const Class = known._zod?.bag?.Class ?? definition.class;
  if (typeof Class === "function")
    return { kind: [] instanceof Class || {} instanceof Class ? "" : "instance", definition };
  const name = definition.typeName ?? definition.type;
  return { kind: typeof name === "string" ? name.replace(/^Zod/, "").toLowerCase() : "", definition };
}

function isAsynchronous({ async, checks, out }: Definition): boolean {
  const steps = [...(Array.isArray(checks) ? (checks as unknown[]) : []), out];
  const definitions = steps.map((step) => describe(step).definition);
  return (
    async === true ||
    definitions.some(({ fn, transform, when }) => !when && types.isAsyncFunction(fn ?? transform))
  );
}

/** Returns the schemas that get the stored JSON, or a part of it, unchanged. */
function partsOf(kind: string, definition: Definition): Part[] {
  if (OBJECTS.includes(kind)) {
    const shape = definition.shape ?? definition.entries ?? {};
    const fields = typeof shape === "function" ? (shape as () => object)() : shape;
    return [
      ...Object.entries(fields as Definition).map(([name, schema]) => ({
        schema,
        key: `.${name}`,
        isRequired: true,
      })),
      { schema: definition.catchall ?? definition.rest },
    ];
  }
  if (PIPES.includes(kind)) {
    const isPreprocess = (definition.effect as Definition | undefined)?.type === "preprocess";
    return isPreprocess ? [] : [{ schema: definition.in ?? definition.schema, isRequired: true }];
  }
  return optionalPartsOf(kind, definition).map((schema) => ({ schema }));
}

function optionalPartsOf(kind: string, definition: Definition): unknown[] {
  const { innerType, wrapped, element, item, valueType, value, type } = definition;
  if (WRAPPERS.includes(kind)) return [innerType ?? wrapped ?? element ?? item ?? valueType ?? value ?? type];
  if (TUPLES.includes(kind)) return [definition.items, definition.rest].flat();
  if (UNIONS.includes(kind)) return withoutReadDates([definition.options].flat());
  if (kind === "intersection") return [definition.left, definition.right];
  if (kind === "intersect") return [definition.options].flat();
  if (kind === "lazy") return [lazyPart(definition)];
  return [];
}

/** In `z.date().or(z.coerce.date())`, the second option reads what the first has stored. */
function withoutReadDates(options: unknown[]): unknown[] {
  return options.some(readsDates) ? options.filter((option) => describe(option).kind !== "date") : options;
}

/** Returns whether a schema is likely to accept the string that a Date becomes. */
function readsDates(schema: unknown): boolean {
  const { kind, definition } = describe(schema);
  if (PIPES.includes(kind)) return partsOf(kind, definition).every((part) => readsDates(part.schema));
  if (kind === "date") return Boolean(definition.coerce);
  if (kind !== "string") return ["any", "unknown", "transform"].includes(kind);
  const checks = (definition.checks ?? []) as Definition[];
  const formats = [definition.format, ...checks.map((check) => check.format ?? check.kind ?? "other")];
  return formats.includes("datetime") || formats.every((format) => format === undefined);
}

function lazyPart({ getter }: Definition): unknown {
  try {
    return (getter as () => unknown)();
  } catch {
    // Valibot's getter may need the value, and any getter may name a schema that is not defined yet.
    return undefined;
  }
}
