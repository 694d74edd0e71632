// What JSON would change under a schema is refused, what it strips is not stored,
// and a mistake shows before a function runs.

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
  nodeTest(`${version}: each use refuses a part that changes`, async ({ q, name }) => {
    const schema = z.object({ at: z.coerce.date(), id: z.number().default(Math.random), extra: z.unknown() });
    const task = defineTask(name, { keep, body: schema, result: schema, message: schema });
    const tasks = q.task(task);
    const value = { stripped: new Date(), at: new Date(), extra: [new Date()] };
    const fault = /would not come back equal: it has an instance of Date at \.extra\[0\]/;
    await assert.rejects(tasks.submit(value), fault);
    assert.throws(() => new Transaction().submit(task, value), fault);
    for (const handler of [(job) => job.step("a", () => value, { returns: schema }), () => value]) {
      const handle = await tasks.submit({ ...value, extra: 1 });
      await assert.rejects(handle.send(value), fault);
      await tasks.worker(handler).runUntilEmpty();
      await assert.rejects(handle.result(), { reason: fault });
    }
  });

  nodeTest(`${version}: a random output is refused, but not one from the clock`, async ({ q, name }) => {
    const tasksWith = (part) => q.task(defineTask(name, { keep, body: z.string().transform(part) }));
    await assert.rejects(tasksWith(Math.random).submit("a"), /would differ in each delivery/);
    await tasksWith(Date.now).submit("a");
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
    const sometimes = z.object({ days: z.array(z.date()).optional() });
    await run(
      z.preprocess(() => new Date(0), z.date()),
      sometimes,
    );
    assertWarnings(warnings);
  });

  nodeTest(`${version}: no use stores what the schema strips`, async ({ q, name, warnings }) => {
    const schema = z.object({ user: z.string() });
    const tasks = q.task(defineTask(name, { keep, body: schema, result: schema, message: schema }));
    const form = { user: "ada", password: "secret" };
    const handle = await tasks.submit(form);
    await handle.send(form);
    const worker = tasks.worker(async (job) => {
      await job.receive("message");
      await job.step("step", () => form, { returns: schema });
      return form;
    });
    await worker.runUntilEmpty();
    const [{ body, result, entries }] = await handle.history();
    const stored = [body, result, ...entries.map(({ value }) => value)].join();
    assert.deepEqual([stored.match(/ada/g).length >= 4, /secret/.test(stored)], [true, false], stored);
    assert.deepEqual([form.password, warnings], ["secret", []]);
  });

  nodeTest(`${version}: a field is stored only if a reader needs it`, async ({ q, name }) => {
    const user = z.object({ user: z.string() });
    const form = { user: "ada", password: "secret" };
    const kept = { user: "ada" };
    const dropPassword = (value) => (delete value.password, value);
    const price = z.object({ currency: z.string().default("EUR") });
    const cases = [
      [z.array(z.object({ by: user })), [{ by: form }, { by: form }], [{ by: kept }, { by: kept }]],
      [z.record(z.string(), user), { a: form }, { a: kept }],
      [z.preprocess(dropPassword, user.passthrough()), form, kept],
      [user.transform(({ user }) => user), form, kept],
      [z.object({ by: user }).transform(({ by }) => [by]), { by: form, a: 1 }, { by: kept }],
      [user.transform((it) => ({ ...it, at: Date.now() })).transform((it) => [it]), form, kept],
      [user.passthrough(), form, form],
      // A later deploy may change the default.
      [price.transform(({ currency }) => currency), { currency: "EUR", a: 1 }, { currency: "EUR" }],
    ];
    for (const [body, given, expected] of cases) {
      const handle = await q.task(defineTask(name, { keep, body })).submit(given);
      assert.deepEqual(JSON.parse((await handle.info()).body), expected);
    }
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

nodeTest("an argument that a step or a sleep would drop makes a dead letter", async ({ q, name }) => {
  for (const [handler, reason] of [
    [(job) => job.step("a", assert.fail, 5), /job\.step passes no arguments/],
    [(job) => job.sleep("pause", 5, "minutes").catch(() => {}), /job\.sleep takes only/],
  ]) {
    const handle = await q.submit(name, "1");
    await q.worker(name, handler).runUntilEmpty();
    await assert.rejects(handle.result(), { reason });
  }
});
