// What JSON would change under a schema gets a warning, and a mistake shows before a function runs.

import assert from "node:assert/strict";
import { defineTask, Transaction } from "quorate";
import { z as z4 } from "zod";
import { z as z3 } from "zod/v3";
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
    assert.equal(runs, 0);
    assertWarnings(warnings.splice(0), /is rejected/, /is rejected/);
    await run(
      z.preprocess(() => new Date(0), z.date()),
      z.object({ runs: z.date().or(z.number()) }),
    );
    assertWarnings(warnings);
    const sometimes = z.object({ days: z.array(z.date()).optional() });
    await run(sometimes, sometimes);
    assertWarnings(warnings, /may make its job a dead letter: days: /);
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
