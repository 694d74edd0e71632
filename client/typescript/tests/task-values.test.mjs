// What JSON would change under a schema gets a warning, and a mistake shows before a function runs.

import assert from "node:assert/strict";
import { defineTask, Transaction } from "quorate";
import { z as z4 } from "zod";
import { z as z3 } from "zod/v3";
import { poll } from "./nodes.mjs";
import { nodeTest } from "./support.mjs";

const keep = 3_600_000;

function assertWarnings(warnings, ...patterns) {
  assert.equal(warnings.length, patterns.length, warnings.join("\n"));
  patterns.forEach((pattern, at) => assert.match(warnings[at][0], pattern));
}

for (const [version, z] of Object.entries({ "Zod 3": z3, "Zod 4": z4 })) {
  nodeTest(`${version}: each use warns once of a part that changes`, async ({ q, name, warnings }) => {
    const schema = z.object({ at: z.coerce.date(), id: z.number().default(Math.random), extra: z.unknown() });
    const task = defineTask(name, { keep, body: schema, result: schema, message: schema });
    const value = { stripped: new Date(), at: new Date(), extra: [new Date()] };
    await q.task(task).submit({ ...value, extra: 1 });
    assertWarnings(warnings);
    for (let round = 0; round < 2; round++) {
      await (await q.task(task).submit(value)).send(value);
      await q.commit(new Transaction().submit(task, { ...value, extra: new Error("lost") }));
    }
    const handler = (job) => job.step(`step ${job.id}`, () => value, { returns: schema }).then(() => value);
    await q.task(task).worker(handler).runUntilEmpty();
    assertWarnings(
      warnings,
      /body.*Date at \.extra\[0\]/,
      /message.*Date/,
      /body.*Error at \.extra/,
      /step.*Date/,
      /result.*Date/,
    );
  });

  nodeTest(
    `${version}: a small bigint is stored if its schema restores it`,
    async ({ q, name, warnings }) => {
      const returns = z.coerce.bigint();
      const tasks = q.task(defineTask(name, { keep, body: z.unknown(), result: returns }));
      await assert.rejects(tasks.submit([7n]), /BigInt 7 would be read as a number/);
      const handle = await tasks.submit(1);
      await tasks.worker((job) => job.step("count", () => 7n, { returns })).runUntilEmpty();
      assert.deepEqual([await handle.result(), warnings], [7n, []]);
    },
  );

  nodeTest(`${version}: a schema that throws leaves no unhandled rejection`, async ({ q, name }) => {
    const late = z.unknown().transform(() => assert.fail());
    const body = z.tuple([late, z.preprocess(() => assert.fail(), z.unknown())]);
    await assert.rejects(q.task(defineTask(name, { keep, body })).submit([1, 2]), /has thrown/);
  });

  nodeTest(`${version}: a schema is checked before its function runs`, async ({ q, name, warnings }) => {
    let runs = 0;
    const work = () => ({ runs: ++runs });
    const run = async (result, returns) => {
      const tasks = q.task(defineTask(name, { keep, result }));
      const handle = await tasks.submit(1);
      await tasks.worker((job) => job.step("charge", work, { returns })).runUntilEmpty();
      return await handle.result();
    };
    const never = z.object({ paid: z.object({ at: z.date().transform(Number) }) });
    await assert.rejects(run(never, undefined), { reason: /the result.*paid\.at: .*z\.coerce\.date/ });
    await assert.rejects(run(undefined, never), { reason: /"charge".*paid\.at: / });
    const date = z.date();
    const shared = z.object({ due: date.or(z.null()), paid: z.object({ at: date }) });
    await assert.rejects(run(shared, undefined), { reason: /paid\.at: / });
    assert.equal(runs, 0);
    assertWarnings(warnings.splice(0), /is rejected/, /is rejected/, /is rejected/);
    await run(
      z.preprocess(() => new Date(0), z.date()),
      z.object({ runs: z.date().or(z.coerce.date()) }),
    );
    const readers = [
      z.string(),
      z.string().datetime().transform(Date.parse),
      z.preprocess(String, z.string()),
    ];
    for (const reader of readers) await run(undefined, z.object({ at: z.date().or(reader).optional() }));
    assertWarnings(warnings);
    const sometimes = z.object({ days: z.array(z.date()).optional() });
    await run(sometimes, sometimes);
    assertWarnings(warnings, /may make its job a dead letter: days: /);
  });

  nodeTest(`${version}: a Date in any part warns before the step runs`, async ({ q, name, warnings }) => {
    const kind = (text, fields) => z.object({ kind: z.literal(text), ...fields });
    const date = z.date();
    const schemas = {
      union: z.union([date, z.number()]),
      mail: z.union([date, z.string().email(), z.number().transform(String)]),
      objects: z.union([z.string(), z.object({ at: date })]),
      tagged: z.discriminatedUnion("kind", [kind("open"), kind("paid", { at: date })]),
      intersection: z.object({}).and(z.object({ at: date })),
      lazy: z.lazy(() => date),
      branded: date.brand("day"),
      catchall: z.object({}).catchall(date),
      rest: z.tuple([z.number()]).rest(date),
      required: z.object({ at: date.optional() }).required().partial(),
    };
    const tasks = q.task(defineTask(name, { keep }));
    const handle = await tasks.submit(1);
    const worker = tasks.worker(async (job) => {
      for (const [field, schema] of Object.entries(schemas)) {
        const returns = z.object({ [field]: schema }).optional();
        const work = async () => {
          await poll(`the warning for ${field}`, () => warnings.length);
          assertWarnings(warnings.splice(0), RegExp(`may make its job a dead letter: ${field}\\b.*a Date`));
        };
        await job.step(field, work, { returns });
      }
    });
    await worker.runUntilEmpty();
    assert.equal(await handle.result({ timeout: 1000 }), null);
  });

  nodeTest(`${version}: a schema that changes its input warns once`, async ({ q, name, warnings }) => {
    const user = z.object({ name: z.string() });
    const dropPassword = (value) => (delete value.password, value);
    const schema = z.object({ user: z.preprocess(dropPassword, user) });
    const tasks = q.task(defineTask(name, { keep, body: schema, result: schema, message: schema }));
    await tasks.submit({ user: { name: "Ada" } });
    assertWarnings(warnings);
    const value = { user: { name: "Ada", password: "secret" } };
    for (let round = 0; round < 2; round++) await (await tasks.submit(value)).send(value);
    const handler = (job) => job.step("s", () => value, { returns: schema }).then(() => value);
    await tasks.worker(handler).runUntilEmpty();
    const uses = ["body", "message", "step", "result"];
    assertWarnings(warnings, ...uses.map((use) => RegExp(`${use}.* in place at \\.user\\.password`)));
    assert.doesNotMatch(String(warnings), /secret/);
    assert.equal(value.user.password, "secret");
  });

  nodeTest(`${version}: a schema that accepts a value only once stores it`, async ({ q, name }) => {
    const seen = new Set();
    const body = z
      .string()
      .trim()
      .refine((id) => !seen.has(id) && seen.add(id));
    const handle = await q.task(defineTask(name, { keep, body })).submit(" a ");
    assert.equal(String((await handle.info()).body), '" a "');
  });
}

nodeTest("an argument that a step or a sleep drops gets one warning", async ({ q, name, warnings }) => {
  await q.publish(name, "1");
  const worker = q.worker(name, async (job) => {
    for (const step of "ab") await job.step(step, () => 1, 5);
    await job.sleep("pause", keep, "minutes");
  });
  await worker.runUntilEmpty();
  assertWarnings(warnings, /job\.step passes no arguments/, /job\.sleep uses only/);
});

nodeTest("the steps of each task have their own warning", async ({ q, name, warnings }) => {
  for (const topic of [`${name} a`, `${name} b`]) {
    const tasks = q.task(defineTask(topic, { keep }));
    await tasks.submit(1);
    await tasks.worker((job) => job.step("s", () => new Date(), { returns: z4.unknown() })).runUntilEmpty();
  }
  assertWarnings(warnings, /step.*Date/, /step.*Date/);
});
