// Finds a required part of a schema that accepts no JSON, before a function has made a value for it.
//
// A Standard Schema cannot be inspected, so this reads the definitions of Zod 3, Zod 4 and Valibot.
// It does not enter a kind that it does not know, because that may convert its input.

import { types } from "node:util";

type Definition = Record<string, unknown>;

/** A getter in a shape can make new schemas for ever. */
const SCHEMAS_VISITED_MAX = 1000;
const FAULTS = new Map([
  ["date", "a Date is stored as a string; accept one, as z.coerce.date() does"],
  ["map", "JSON cannot hold a Map; use a record"],
  ["set", "JSON cannot hold a Set; use an array"],
  ["instance", "JSON cannot hold an instance of a class; accept its JSON, and transform that"],
  ["file", "JSON cannot hold a File"],
  ["blob", "JSON cannot hold a Blob"],
]);
const OBJECTS = ["object", "strict_object", "loose_object", "object_with_rest"];
const PIPES = ["pipe", "pipeline", "effects"];

const flaws = new WeakMap<object, string | undefined>();

/** Returns why no value of the schema can be stored. */
export function flawOf(schema: object): string | undefined {
  if (!flaws.has(schema)) flaws.set(schema, findFlaw(schema));
  return flaws.get(schema);
}

function findFlaw(root: object): string | undefined {
  const open = new Map<unknown, string>([[root, ""]]);
  for (const [schema, path] of open) {
    if (open.size > SCHEMAS_VISITED_MAX) break;
    const { kind, definition } = describe(schema);
    if (definition.coerce || "fallback" in definition) continue;
    const fault = isAsynchronous(definition)
      ? "the check is asynchronous; move it into a step"
      : FAULTS.get(kind);
    if (fault) return path ? `${path.slice(1)}: ${fault}` : fault;
    for (const [key, part] of requiredParts(kind, definition))
      if (!open.has(part)) open.set(part, path + key);
  }
  return undefined;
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

/** Returns the schemas that always get the stored JSON, or a part of it, unchanged. */
function requiredParts(kind: string, definition: Definition): [key: string, schema: unknown][] {
  if (OBJECTS.includes(kind)) {
    const shape = definition.shape ?? definition.entries ?? {};
    const fields = typeof shape === "function" ? (shape as () => object)() : shape;
    return Object.entries(fields as Definition).map(([name, schema]) => [`.${name}`, schema]);
  }
  const isPreprocess = (definition.effect as Definition | undefined)?.type === "preprocess";
  return PIPES.includes(kind) && !isPreprocess ? [["", definition.in ?? definition.schema]] : [];
}
