// A missing value, or a time in another unit, does not silently mean something else.

import assert from "node:assert/strict";
import { Transaction } from "quorate";
import { nodeTest } from "./support.mjs";

const DAY = 86_400_000;

nodeTest("a condition on a missing key loses no update", async ({ q, name }) => {
  const add = async () => {
    for (;;) {
      const ifValue = await q.get(name);
      if (await q.set(name, Number(ifValue) + 1, { ifValue })) return;
    }
  };
  await Promise.all(Array.from({ length: 10 }, add));
  assert.deepEqual(await q.commit(new Transaction().set(name, 0, { ifValue: null })), [null]);
  assert.equal(await q.set(name, 0, { ifValue: "" }), false);
  for (const options of [{ ifValue: undefined }, { ifVersion: undefined }, { ifVersion: null }]) {
    await assert.rejects(q.set(name, 0, options), TypeError);
    assert.throws(() => new Transaction().set(name, 0, options), TypeError);
  }
  assert.equal(await q.get(name), "10");
});

nodeTest(
  "a missing value is refused, and an option that is passed on is not",
  async ({ q, name, stored }) => {
    for (const [call, message] of [
      [() => q.pauseTopic(name, { tenant: undefined }), /tenant is undefined/],
      [() => q.resumeTopic(name, { tenant: undefined }), /tenant is undefined/],
      [() => q.publish(name, "", { at: null }), /valid Date/],
      [() => q.publish(name, "", { id: NaN }), /NaN/],
      [() => q.set(name, Number(undefined)), /NaN/],
      [() => q.setMany([null]), /must be a pair/],
      [() => q.getOrCompute(name, assert.fail, { ttl: 0 }), /ttl must be more than 0/],
      [() => q.set(name, "v", { ttl: 0 }), /omit it/],
      [() => q.rateLimit(name, "3", { per: 1000 }), /must be a number, not a string/],
      [() => q.getOrCompute(name, () => undefined), /not undefined/],
    ]) {
      await assert.rejects(call, message);
    }
    assert.deepEqual([await q.exists(name), await stored()], [false, 0]);
    assert(
      await q.set(name, 1, { ttl: undefined, fence: undefined, ifAbsent: undefined, signal: undefined }),
    );
  },
);

nodeTest("a time in another unit is refused", async ({ q, name, stored }) => {
  const tomorrow = Date.now() + DAY + 0.5;
  const seconds = Math.floor(tomorrow / 1000);
  for (const call of [
    ...[seconds, new Date(seconds), 60_000, 0].map((at) => () => q.publish(name, "", { at })),
    () => new Transaction().publish(name, "", { at: seconds }),
    () => q.publish(name, "", { delay: tomorrow }),
    () => q.set(name, "", { ttl: tomorrow }),
    () => q.expire(name, tomorrow),
    () => q.lock(name, { ttl: 30 }),
    () => q.join(name, "here", { ttl: 10 }),
  ]) {
    await assert.rejects(async () => call(), /UsageError.*milliseconds/, String(call));
  }
  assert.deepEqual([await q.exists(name), await stored()], [false, 0]);

  for (const at of [new Date(1), Date.now() - DAY, tomorrow]) await q.publish(name, "", { at });
  assert.equal((await q.fetch(name, { count: 9 })).length, 2);
  assert(await q.set(name, "", { ttl: Math.round(Date.now() / DAY) * DAY }));
});

nodeTest("a wait with a unit is added to the time limit of call", async ({ q, name }) => {
  await q.lock(name);
  assert.equal(await q.call("LOCK", [name, "OWNER", "other", "WAIT", "2s"], { timeout: 1500 }), null);
});
