// A value of a random schema arrives as Zod itself parses it, without what Zod strips, or is refused.

import assert from "node:assert/strict";
import { inspect } from "node:util";
import { defineTask } from "quorate";
import { z as z4 } from "zod";
import { z as z3 } from "zod/v3";
import { randomSchema } from "./random-schemas.mjs";
import { randomOf, SEEDS } from "./random-values.mjs";
import { nodeTest } from "./support.mjs";

const CASES_PER_SEED = 4;
/** These have found faults. */
const KNOWN_SEEDS = [181, 1535];

/** Computed ids differ from Zod's own run. The manual lists that an `undefined` property is left out. */
function comparable(value) {
  if (typeof value === "string") return value.replace(/^id \d+$/, "id");
  if (Array.isArray(value)) return value.map(comparable);
  if (!value || Object.getPrototypeOf(value) !== Object.prototype) return value;
  const fields = Object.entries(value).filter(([, field]) => field !== undefined);
  return Object.fromEntries(fields.map(([name, field]) => [name, comparable(field)]));
}

const hasFrozenPart = (value) =>
  value instanceof Object && (Object.isFrozen(value) || Object.values(value).some(hasFrozenPart));

/** Returns the value as a body, a step, and a result that is read twice; or nothing if it is refused. */
async function travel(q, topic, schema, value, isRisky) {
  const tasks = q.task(defineTask(topic, { keep: 60_000, history: false, body: schema, result: schema }));
  const handle = await tasks.submit(value).catch((error) => assert(error instanceof TypeError, error));
  if (!handle) return undefined;
  assert.doesNotMatch(String((await handle.info()).body), isRisky ? /^$/ : /stripped/);
  const seen = [];
  const worker = tasks.worker(async (job) => {
    seen.push(job.data, await job.step("step", () => value, { returns: schema }));
    return value;
  });
  const running = worker.run();
  try {
    return [await handle.result(), await tasks.job(handle.id).result(), ...seen];
  } finally {
    await Promise.all([worker.stop(), running]);
  }
}

for (const [version, z] of Object.entries({ "Zod 3": z3, "Zod 4": z4 })) {
  nodeTest(`values of random schemas of ${version}`, async ({ t, q, name, warnings }) => {
    const counts = { arrived: 0, refused: 0 };
    const cases = SEEDS.length * CASES_PER_SEED;
    let ids = 0;
    for (const seed of new Set([...Array(cases).keys(), ...KNOWN_SEEDS])) {
      const isRisky = seed % 2 === 1;
      const { schema, make } = randomSchema(z, randomOf(seed), isRisky, () => `id ${ids++}`);
      const input = () => make(randomOf(-seed));
      const value = input();
      const label = `seed ${seed}: ${inspect(value, { depth: null })}`;
      const seen = await travel(q, `${name}-${seed}`, schema, value, isRisky);
      assert.deepEqual(value, input(), `the caller's value has changed; ${label}`);
      assert(!hasFrozenPart(value), `the caller's value is frozen; ${label}`);

      assert.deepEqual(warnings, [], label);
      if (!seen) {
        assert(isRisky, `refused; ${label}`);
        counts.refused++;
        continue;
      }
      const expected = comparable(schema.parse(input()));
      assert.deepEqual({ label, seen: comparable(seen) }, { label, seen: Array(4).fill(expected) });
      assert.deepEqual({ label, read: seen[1] }, { label, read: seen[0] });
      counts.arrived++;
    }
    t.diagnostic(inspect(counts));
    assert(counts.arrived > cases * 0.6 && counts.refused > 0, inspect(counts));
  });
}
