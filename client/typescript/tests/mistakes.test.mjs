// Mistakes that only the calling job may pay for. tests/libraries/apps has the cases of all languages.

import assert from "node:assert/strict";
import { once } from "node:events";
import { Reject, Transaction } from "quorate";
import { poll } from "./nodes.mjs";
import { nodeTest } from "./support.mjs";

const OWN_NAME = /publishes its own name "poll:7"/;
const name7 = { name: "poll:7" };
const PUBLICATIONS = {
  "an id in the transaction": (job) => job.transaction.publish(job.topic, "", { id: job.name }),
  "a raw command": (job) => job.transaction.call("pub", [job.topic, "", "FULL", "name", job.name]),
  "the client": (job, q) => q.publish(job.topic, "", name7),
  "a commit of the client": (job, q) => q.commit(new Transaction().publish(job.topic, "", name7)),
  "a call of the client": (job, q) => q.call("PUB", [job.topic, "", "NAME", job.name]),
  "another client": (job, _, other) => other.submit(job.topic, "", name7).catch(() => {}),
};

for (const [way, publish] of Object.entries(PUBLICATIONS)) {
  nodeTest(`the own name through ${way} makes a dead letter`, async ({ q, name, open }) => {
    const other = await open();
    const handle = await q.submit(name, "", name7);
    await q.worker(name, async (job) => void (await publish(job, q, other))).runUntilEmpty();
    await assert.rejects(handle.result(), { reason: OWN_NAME });
  });
}

nodeTest("a semaphore around the transaction does no harm", async ({ q, name }) => {
  await q.publish(name, "");
  const handler = (job) => q.withLock(name, () => job.transaction.increment(name), { slots: 3 });
  await q.worker(name, handler).runUntilEmpty();
  assert.equal(await q.get(name), "1");
});

nodeTest("a returned error or transaction makes a dead letter", async ({ q, name }) => {
  for (const [value, reason] of [
    [new Reject("no"), /throw it/],
    [new Transaction(), /use job\.transaction/],
  ]) {
    const id = await q.publish(name, "");
    await q.worker(name, () => value).runUntilEmpty();
    await assert.rejects(q.job(name, id).result(), { reason });
  }
});

nodeTest("a dead letter that publishes its own name stays", async ({ q, name, warnings, stored }) => {
  await q.publish(name, "", name7);
  await q.worker(name, () => Promise.reject(new Reject("no"))).runUntilEmpty();
  await q.worker(`${name}.dlq`, (job) => job.transaction.publish(name, "", name7)).runUntilEmpty();
  assert.equal(await stored(`${name}.dlq`), 1);
  assert.match(warnings.at(-1)[1].message, OWN_NAME);
});

nodeTest("a duplicate and a lock from other code harm no running job", async ({ q, name, warnings }) => {
  const handle = await q.submit(name, "", name7);
  let job, finish;
  const handler = (given) => new Promise((resolve) => ([job, finish] = [given, resolve]));
  const running = q.worker(name, handler).runUntilEmpty();
  await poll("the start", () => job);
  assert.equal(await q.publish(name, "", name7), handle.id);
  await q.withLock(name, () => job.transaction.increment(name));
  finish("done");
  await running;
  assert.deepEqual([await handle.result(), await q.get(name), warnings], ["done", "1", []]);
});

for (const [mistake, code] of Object.entries({
  "job.lock": "await q.withLock(name, () => void job.transaction.increment(name))",
  "own name": "await q.publish(name, '', { name: job.name }); job.transaction.increment(name)",
})) {
  nodeTest(`a rare branch without ${mistake} commits nothing`, async ({ q, name, program }) => {
    await q.publishMany(name, Array(300).fill(""));
    const handle = await q.submit(name, "rare", name7);
    const child = program(`
      await q.worker(name, async (job) => { if (job.text()) { ${code}; } }).runUntilEmpty();`);
    await once(child, "exit");
    await assert.rejects(handle.result(), { reason: RegExp(mistake) });
    assert.equal(await q.get(name), null);
  });
}
