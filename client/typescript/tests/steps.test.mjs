// Durable steps, beyond the table that tests/libraries/scenarios runs against all libraries.

import assert from "node:assert/strict";
import { JobGoneError, Transaction, WaitTimeoutError } from "quorate";
import { nodeTest } from "./support.mjs";

nodeTest("a step whose reply is lost commits once", async ({ q, name, open, proxy }) => {
  const lossy = await proxy();
  let runs = 0;
  const handler = (job) =>
    job.step("pay", async () => {
      await job.lock(name);
      job.transaction.increment(name);
      if (runs++ === 0) lossy.mode = "drop-reply";
      return new Date(0);
    });
  const handle = await q.submit(name, "");
  await (await open(lossy.url)).worker(name, handler, { detached: true }).runUntilEmpty();
  assert.deepEqual([await handle.result(), await q.get(name), runs], ["1970-01-01T00:00:00.000Z", "1", 1]);
});

nodeTest("a test ends a wait as a timeout", async ({ q, name }) => {
  const worker = q.worker(name, async (job) => {
    try {
      return await job.waitFor("approval", { timeout: 86_400_000 });
    } catch (error) {
      if (!(error instanceof WaitTimeoutError)) throw error;
      return await job.step("remind", () => "late");
    }
  });
  const [early, waiting, signalled] = await Promise.all([1, 2, 3].map(() => q.submit(name, "")));
  assert(await early.timeOut("approval"));
  await worker.runUntilEmpty();
  assert.deepEqual([await waiting.timeOut("approval"), await waiting.signal("approval", 1)], [true, false]);
  assert(await signalled.signal("approval", "timeout:"));
  await worker.runUntilEmpty();
  const results = await Promise.all([early, waiting, signalled].map((handle) => handle.result()));
  assert.deepEqual(results, ["late", "late", "timeout:"]);
});

nodeTest("a cancellation can take the children along", async ({ q, name, stored }) => {
  const handler = async (job) => {
    assert.equal(job.tenant, "acme");
    const spawn = (child) => job.spawn(child, name, job.data - 1, { json: true });
    if (job.data > 0) await job.join(await Promise.all(["a", "b"].map(spawn)));
    await job.waitFor("never");
  };
  const handle = await q.submit(name, 2, { tenant: "acme" });
  await q.worker(name, handler, { json: true }).runUntilEmpty();
  assert.deepEqual([await stored(), await handle.cancel({ children: true }), await stored()], [7, true, 0]);
  await assert.rejects(handle.signal("never"), JobGoneError);
});

nodeTest("hooks see each step once, and no failure in a wait", async ({ q, name, warnings }) => {
  const seen = [];
  q.addHook({
    handle: (job, next) => next().catch((error) => seen.push(error)),
    step: (job, step, next) => next().then(() => seen.push(step)),
  });
  const worker = q.worker(name, async (job) => [await job.step("pay", () => 1), await job.waitFor("go")]);
  const handle = await q.submit(name, "");
  await worker.runUntilEmpty();
  assert.deepEqual(await q.commit(new Transaction().signal(name, handle.id, "go", { by: "ops" })), [1]);
  assert.equal(await handle.signal("go"), false);
  await worker.runUntilEmpty();
  assert.deepEqual([await handle.result(), seen, warnings], [[1, { by: "ops" }], ["pay"], []]);
});

nodeTest("a step without await fails the job", async ({ q, name }) => {
  const handle = await q.submit(name, "");
  await q.worker(name, (job) => void job.step("pay", () => new Promise(() => {}))).runUntilEmpty();
  assert.match((await handle.info()).reason, /await each call/);
});
