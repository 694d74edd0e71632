// The calls of level 4 with a node of version 0.3, which QUORATE_RELEASED_SERVER names, and with a
// present node that is held at level 3.

import assert from "node:assert/strict";
import { Postpone, Transaction } from "quorate";
import { ask, poll, startCluster } from "./nodes.mjs";
import { nodeTest, server } from "./support.mjs";

async function startAtLevel3(program, settings) {
  const { url, ports } = await startCluster(program, { settings });
  await poll("level 3", async () => (await ask(ports[0], "QRESUME probe")) === "+OK");
  return url;
}

for (const [kind, url] of [
  ["released", await startAtLevel3(process.env.QUORATE_RELEASED_SERVER)],
  ["held", await startAtLevel3(server(), ["--max-feature-level=3"])],
]) {
  nodeTest(`each call of level 4 names it, and does nothing: ${kind}`, async ({ open, name }) => {
    const [q, plain] = [await open(url, { strict: true }), await open(url)];
    const job = await q.submit(name, "");
    for (const call of [
      () => q.commit(new Transaction().set(name, 1)),
      () => q.publishFull(name, "", { id: "a", headers: { a: "b" } }),
      () => q.configureTopic(name, { onExpiry: "dead" }),
      () => q.removeJobs(name, job.id, { forgetId: true }),
      () => q.publish(name, "", { delay: 31 * 86_400_000 }),
      () => job.cancel({ forgetId: true }),
      () => plain.commit(new Transaction().removeJobs(name, job.id, { forgetId: true })),
    ]) {
      await assert.rejects(call, /^RefusedError: (?!.*needs feature level 3).*needs feature level 4/);
    }
    const { messages } = await q.call("QINFO", [name]);
    assert.deepEqual([await q.get(name), await job.state(), messages], [null, "ready", 1]);
  });

  nodeTest(`submit with an id works: ${kind}`, async ({ open, name }) => {
    const q = await open(url);
    const submit = () => q.submit(name, "a", { id: "a", ttl: 600_000 });
    const [first, second] = [await submit(), await submit()];
    assert.deepEqual([first.duplicate, second.duplicate, second.id], [null, null, first.id]);
    await q.worker(name, (job) => job.text()).runUntilEmpty();
    assert.equal(await second.result(), "a");
  });

  nodeTest(`a handler delays its job by at most 30 days: ${kind}`, async ({ open, name, warnings }) => {
    const q = await open(url);
    const job = await q.submit(name, "");
    const worker = q.worker(name, () => {
      throw new Postpone(400 * 86_400_000);
    });
    await worker.runUntilEmpty();
    assert.equal(Math.round((await job.info()).groups[0].dueIn / 86_400_000), 30);
    assert.match(warnings[0][0], /only 30 days; a longer delay needs feature level 4/);
  });

  nodeTest(`a strict worker takes no job: ${kind}`, async ({ open, name, warnings }) => {
    const q = await open(url, { strict: true });
    await q.publish(name, "");
    const worker = q.worker(name, () => {});
    worker.run();
    const [warning] = await poll("a warning", () => warnings[0]);
    assert.match(warning, /cannot take jobs yet: .*needs feature level 4/);
    await assert.rejects(worker.runUntilEmpty(), /^RefusedError: .*needs feature level 4/);
    await worker.stop();
    assert.equal((await q.fetch(name))[0].attempt, 1);
  });
}
