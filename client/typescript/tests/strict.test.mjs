// A transaction or a job commits whole or not at all.

import assert from "node:assert/strict";
import { Client, Transaction } from "quorate";
import { nodeTest } from "./support.mjs";

function pay(transaction, name) {
  return transaction.set(`${name}:next`, 1).increment(name).publish(`${name}:next`, "paid");
}

async function effects(q, name) {
  const info = await q.call("QINFO", [`${name}:next`]);
  return [...(await q.getMany([name, `${name}:next`])), info?.messages ?? 0];
}

nodeTest("a failed command refuses the transaction", async ({ url, open, name }) => {
  assert.throws(() => new Client(url, { strict: "false" }), /strict must be true or false/);
  const q = await open(url);
  await q.set(name, "10.50");
  await assert.rejects(q.commit(pay(new Transaction(), name)), /^RefusedError: .* command 2 \(INCRBY\)/);
  assert.deepEqual(await effects(q, name), ["10.50", null, 0]);
});

nodeTest("replies and conditions are as without strict", async ({ url, open, name }) => {
  const q = await open(url);
  const transaction = new Transaction().call("SET", [name, 1, "NX"]).increment(name);
  assert.deepEqual(await q.commit(transaction), ["OK", 2]);
  assert.deepEqual(await q.commit(transaction), [null, 3]);
  await assert.rejects(q.commit(transaction.watch(name, 0)), { name: "ConflictError" });
  assert.equal((await q.publishMany(name, Array(4096).fill(""))).length, 4096);
});

nodeTest("a job fails with the reason, and commits after the repair", async ({ url, open, name }) => {
  const q = await open(`${url}/1`);
  await q.set(name, "10.50");
  await q.configureTopic(name, { maxFailures: 2, backoff: [0] });
  q.worker(name, async (job) => {
    await job.lock(name);
    pay(job.transaction, name);
    return "paid";
  }).run();
  const job = await q.submit(name, "");
  await assert.rejects(job.result(), {
    name: "JobFailedError",
    reason: /command 2 \(INCRBY\): ERR .*integer/,
  });
  assert.deepEqual([(await job.info()).failures, await effects(q, name)], [2, ["10.50", null, 0]]);
  await q.set(name, 10);
  await job.retry();
  assert.deepEqual([await job.result(), await effects(q, name)], ["paid", ["11", "1", 1]]);
});

nodeTest("commands of Redis take effect in part only on request", async ({ q, url, open, name }) => {
  await q.set(name, "10.50");
  const transaction = new Transaction().set(`${name}:next`, 1).increment(name);
  await assert.rejects(q.commit(transaction), /nothing was done/);
  assert.deepEqual(await effects(q, name), ["10.50", null, 0]);
  const [, failure] = await (await open(url, { strict: false })).commit(transaction);
  assert.deepEqual([failure.name, await effects(q, name)], ["RefusedError", ["10.50", "1", 0]]);
});
