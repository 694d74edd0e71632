// Seeded schemas of Zod 3 or 4, each with a function that makes its inputs.

import { nested, pick, scalar } from "./random-values.mjs";

class Row {}

class Money {
  cents = 5;
  toJSON() {
    return "0.05";
  }
}

/**
 * Returns `{ schema, make }`. `make(random)` returns a new input. Only with `isRisky`, a part may be one
 * that JSON changes. Computed defaults call `nextId`.
 */
export function randomSchema(z, random, isRisky, nextId) {
  const of = (schema, make) => ({ schema, make });
  const integer = (r) => Math.floor(r() * 100);
  const date = (r) => new Date(Math.floor(r() * 2 ** 41));
  const several = (r, make) => Array.from({ length: integer(r) % 3 }, () => make(r));
  const odd = (r) =>
    pick(r, [
      date(r),
      new Error("no"),
      new Money(),
      /a/,
      7n,
      [undefined],
      new Set([1]),
      NaN,
      Buffer.from("a"),
    ]);
  const doubleInPlace = (item) =>
    typeof item?.n === "number" ? Object.assign(item, { n: item.n * 2 }) : item;

  const leaves = [
    of(z.string().trim(), (r) => ` ${scalar(r)}`),
    of(z.number(), (r) => pick(r, [r(), 1e20, -3])),
    of(z.enum(["a", "b"]), (r) => pick(r, ["a", "b"])),
    of(z.coerce.date(), (r) => pick(r, [date(r), date(r).toISOString()])),
    of(z.coerce.date().transform(Number), date),
    of(z.coerce.bigint(), (r) => pick(r, [7n, -(2n ** 70n), "8"])),
    of(
      z.number().transform((n) => n + 1),
      integer,
    ),
    of(
      z.string().transform((text) => new Set(text)),
      (r) => String(integer(r)),
    ),
    of(z.union([z.number(), z.string()]), (r) => pick(r, [1, "1"])),
    of(z.unknown().readonly(), (r) => [nested(r, () => scalar(r), 2)]),
    of(z.preprocess(doubleInPlace, z.object({ n: z.number() })), (r) => ({ n: integer(r) })),
  ];
  const riskyLeaves = [
    of(z.unknown(), (r) => nested(r, () => odd(r), 1)),
    of(
      z.any().transform((item) => typeof item),
      odd,
    ),
    of(z.union([z.string(), z.coerce.date()]), date),
    of(z.coerce.string(), odd),
    of(z.date().catch(new Date(0)), date),
    of(z.date(), date),
    of(z.bigint(), (r) => pick(r, [7n, 2n ** 70n])),
    of(z.object({ message: z.string().optional() }), () => new Error("no")),
  ];

  function object(depth, hasId) {
    const fields = ["a", "b", "c"].slice(integer(random) % 3).map((name) => [name, any(depth, hasId)]);
    const schema = z.object({
      ...Object.fromEntries(fields.map(([name, field]) => [name, field.schema])),
      note: pick(random, [z.string().optional(), z.string().default("none")]),
      ...(hasId && random() < 0.4 && { id: z.string().default(nextId) }),
    });
    return of(schema, (r) =>
      Object.assign(
        r() < 0.2 ? new Row() : {},
        Object.fromEntries(fields.map(([name, field]) => [name, field.make(r)])),
        pick(r, [{}, { note: "given" }, { note: undefined }, { stripped: date(r) }]),
      ),
    );
  }

  function any(depth, hasId) {
    if (depth === 0 || random() < 0.15) return pick(random, isRisky && random() < 0.4 ? riskyLeaves : leaves);
    const inner = () => any(depth - 1, hasId);
    const record = () => object(depth - 1, hasId);
    const shapes = [
      record,
      record,
      ({ schema, make } = inner()) => of(z.array(schema), (r) => several(r, make)),
      ({ schema, make } = inner()) => of(schema.nullable(), (r) => (r() < 0.3 ? null : make(r))),
      ({ schema, make } = inner()) => of(z.record(z.string(), schema), (r) => ({ ...several(r, make) })),
      (a = inner(), b = inner()) => of(z.tuple([a.schema, b.schema]), (r) => [a.make(r), b.make(r)]),
      // A transform gives a field another name. A computed default within it cannot be stored.
      ({ schema, make } = object(depth - 1, isRisky)) =>
        of(
          schema.transform(({ c, ...rest }) => ({ ...rest, alias: c })),
          make,
        ),
      (cases = [record(), record()]) =>
        of(
          z.discriminatedUnion(
            "kind",
            cases.map(({ schema }, kind) => schema.extend({ kind: z.literal(kind) })),
          ),
          (r, kind = integer(r) % 2) => Object.assign(cases[kind].make(r), { kind }),
        ),
    ];
    if (isRisky) {
      shapes.push(
        (a = inner(), b = inner()) => of(z.union([a.schema, b.schema]), (r) => pick(r, [a, b]).make(r)),
        ({ schema, make } = record()) => of(schema.passthrough(), make),
        ({ schema, make } = inner()) =>
          of(
            schema.transform((item) => [item]),
            make,
          ),
      );
    }
    return pick(random, shapes)();
  }

  return any(3, true);
}
