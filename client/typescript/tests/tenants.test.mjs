// Tenants share the handlers of a worker, and their jobs can be found.

import assert from "node:assert/strict";
import { Transaction } from "quorate";
import { nodeTest } from "./support.mjs";

async function all(items, pick) {
  const picked = [];
  for await (const item of items) picked.push(pick(item));
  return picked;
}

nodeTest("limits and pauses show in the list of tenants", async ({ q, name }) => {
  const list = () =>
    all(q.tenants(name), (t) => [t.tenant, t.ready, t.rate, t.maxLeased, t.maxLength, t.heldBy]);
  await q.configureTenant(name, "*", { maxLeased: 5, rate: [100, 60_000], maxLength: 1 });
  await q.configureTenant(name, "b", { maxLeased: 50, rate: false, maxLength: false });
  await q.pauseTopic(name, { tenant: "a" });
  const job = await q.submit(name, "", { tenant: "a" });
  await assert.rejects(q.publish(name, "", { tenant: "a" }), { code: "QFULL", cause: "tenant_full" });
  assert.deepEqual(await list(), [
    ["a", 1, [100, 60_000], 5, 1, "pause"],
    ["b", 0, null, 50, null, null],
  ]);
  await q.worker(name, () => {}).runUntilEmpty();
  const { tenant, waitsFor } = await job.info();
  assert.deepEqual([tenant, waitsFor], ["a", "tenant_pause"]);
  await q.resumeTopic(name, { tenant: "a" });
  await q.configureTenant(name, "b", { reset: true });
  assert.deepEqual(await list(), [["a", 1, [100, 60_000], 5, 1, null]]);
});

nodeTest("jobs are found", async ({ q, name }) => {
  const batch = new Transaction();
  for (let order = 0; order < 300; order++)
    batch.publish(name, `Order ${order}.`, { tenant: order % 3, key: `o${order % 100}` });
  const ids = await q.commit(batch);
  for (const [search, expected] of [
    [{ tenant: 1 }, ids.filter((_, order) => order % 3 === 1)],
    [{ key: "o7" }, [ids[7], ids[107], ids[207]]],
    [{ tenant: 2, key: "o7" }, [ids[107]]],
    [{ contains: "order 277." }, [ids[277]]],
  ]) {
    assert.deepEqual(await all(q.jobs(name, search), (job) => job.id), expected);
  }
});

nodeTest("hanging jobs keep only their share of the handlers", async ({ q, name }) => {
  const batch = new Transaction();
  for (let at = 0; at < 320; at++) batch.publish(name, "", { tenant: at < 20 ? "slow" : "quick" });
  await q.commit(batch);
  const started = [];
  let release;
  const released = new Promise((resolve) => (release = resolve));
  const handler = async (job) => {
    if (started.push(job.tenant) === 290) release();
    if (job.tenant === "slow") await released;
  };
  await q.worker(name, handler, { concurrency: 4 }).runUntilEmpty();
  assert.equal(started.slice(0, 290).filter((tenant) => tenant === "slow").length, 2);
});
