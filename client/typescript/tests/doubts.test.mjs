// What a worker reports when its connection breaks in a commit, or a signal reaches a child process first.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { InDoubtError } from "quorate";
import { poll } from "./nodes.mjs";
import { nodeTest } from "./support.mjs";

nodeTest("a job that is cancelled during a broken commit is no success", async ({ q, name, open, proxy }) => {
  const via = await proxy();
  const handle = await q.submit(name, "");
  const outcomes = [];
  const worker = (await open(via.url)).worker(name, (job) => {
    job.onOutcome((error) => outcomes.push(error));
    job.transaction.increment(name);
    via.mode = "silent";
  });
  void worker.run();
  await poll("the commit", () => via.sent.includes("INCRBY"));
  await handle.cancel();
  via.mode = "pass";
  via.cut();
  await poll("the outcome", () => outcomes.length);
  assert(outcomes[0] instanceof InDoubtError, String(outcomes[0]));
  assert.equal(await q.get(name), null);
});

nodeTest("success without a transaction is reported after the acknowledgement", async ({ q, name }) => {
  const id = await q.publish(name, "");
  const { promise, resolve } = Promise.withResolvers();
  const worker = q.worker(name, (job) => {
    job.onOutcome(async (error) => resolve([error, await q.call("QGET", [name, id])]));
  });
  void worker.run();
  assert.deepEqual(await promise, [undefined, null]);
});

for (const [place, run] of Object.entries({
  handler: (_, work) => work(),
  step: (job, work) => job.step("convert", work).catch(() => job.step("undo", assert.fail)),
})) {
  nodeTest(`a child process of a ${place} may die just before the stop`, async ({ q, name }) => {
    await q.configureTopic(name, { maxFailures: 1 });
    const handle = await q.submit(name, "");
    const convert = async () => {
      const child = spawn("sleep", ["600"]);
      child.kill();
      const [, signal] = await once(child, "exit");
      setTimeout(() => worker.stop(), 20);
      throw Object.assign(new Error("the converter has failed"), { signal });
    };
    const worker = q.worker(name, (job) => run(job, convert));
    await worker.run();
    const { state, failures } = await handle.info();
    assert.deepEqual([state, failures], ["ready", 0]);
  });
}
