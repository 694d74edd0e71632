// Jobs that end together commit their results in one transaction.

import assert from "node:assert/strict";
import { App, defineTask } from "quorate";
import { poll } from "./nodes.mjs";
import { nodeTest } from "./support.mjs";

const JOBS = 6;

/** Runs jobs that end in one turn, after `beforeEnd`. Returns their handles, and their errors. */
async function runTogether(t, q, worker, name, beforeEnd, handle = (job) => 2 * job.data, history = true) {
  const task = defineTask(name, { keep: 60_000, history });
  const handles = [];
  for (let number = 0; number < JOBS; number++) handles.push(await q.task(task).submit(number));
  let end;
  const ended = new Promise((resolve) => (end = resolve));
  const [begun, errors] = [[], new Map()];
  const app = new App().handler(task, async (job) => {
    begun.push(job.data);
    job.onOutcome((error) => errors.set(job.data, error?.name));
    await ended;
    return handle(job);
  });
  t.after(() => app.stop());
  void app.run(worker, { concurrency: JOBS });
  await poll("all jobs run", () => begun.length === JOBS);
  await beforeEnd(handles);
  end();
  await poll("all outcomes", () => errors.size === JOBS);
  await app.stop();
  return { handles, begun, errors: handles.map((_, number) => errors.get(number)) };
}

function resultsOf(handles) {
  return Promise.all(handles.map((handle) => handle.result()));
}

for (const database of [0, 3]) {
  for (const history of [true, false]) {
    const place = history ? "events" : "keys";
    nodeTest(`results in ${place} share a commit in database ${database}`, async (context) => {
      const { t, q, name, open, proxy } = context;
      const via = await proxy();
      const worker = await open(`${via.url}/${database}`);
      const forgetSent = () => (via.sent = "");
      const { handles, errors } = await runTogether(t, q, worker, name, forgetSent, undefined, history);
      assert.deepEqual([via.sent.match(/EXEC/g).length, errors.filter(Boolean)], [1, []]);
      assert.deepEqual(await resultsOf(handles), [0, 2, 4, 6, 8, 10]);
      for (const key of handles.map(({ id }) => `${name}{${name}}:result:${id}`))
        assert(history ? !(await q.exists(key)) : (await q.ttl(key)) > 30_000);
    });
  }
}

nodeTest("a refused commit costs no other job of its batch", async ({ t, q, name, open, proxy }) => {
  const via = await proxy();
  const removeThird = async (handles) => {
    // The worker must not hear of the removal before it commits.
    via.mode = "deaf";
    await handles[2].cancel();
    await poll("the dropped notice", () => via.dropped.includes("removed"));
    via.mode = "pass";
    via.sent = "";
  };
  const { handles, begun, errors } = await runTogether(t, q, await open(via.url), name, removeThird);
  assert.deepEqual([via.sent.match(/EXEC/g).length, begun.length], [1 + JOBS, JOBS]);
  assert.deepEqual(errors, [undefined, undefined, "JobLostError", undefined, undefined, undefined]);
  assert.deepEqual(await resultsOf(handles.filter((_, number) => number !== 2)), [0, 2, 6, 8, 10]);
});

nodeTest("a batch whose reply is lost commits each job once", async ({ t, q, name, open, proxy }) => {
  const via = await proxy();
  const dropReply = () => (via.mode = "drop-reply");
  const { handles, begun, errors } = await runTogether(t, q, await open(via.url), name, dropReply);
  assert.deepEqual([begun.length, errors.filter(Boolean)], [JOBS, []]);
  assert.deepEqual(await resultsOf(handles), [0, 2, 4, 6, 8, 10]);
});

nodeTest("a job with a transaction or a large result commits alone", async ({ t, q, name, open, proxy }) => {
  const via = await proxy();
  const handle = (job) => {
    if (job.data === 1) job.transaction.increment(`{${name}}:count`);
    return job.data === 2 ? "x".repeat(2000) : job.data;
  };
  await runTogether(t, q, await open(via.url), name, () => (via.sent = ""), handle);
  assert.equal(via.sent.match(/EXEC/g).length, 3);
});

nodeTest(
  "after a lost reply, only the jobs that were committed succeed",
  async ({ t, q, name, open, proxy }) => {
    const via = await proxy();
    const endThreeDeliveries = async ([removed, waiting, finished]) => {
      via.mode = "deaf";
      await removed.cancel();
      for (const { id } of [waiting, finished]) await q.call("NACK", [name, `${id}@1`, "KEEP", "DELAY", 0]);
      await q.call("FETCH", [name, "COUNT", 2]);
      await q.call("NACK", [name, `${waiting.id}@2`, "KEEP", "DELAY", 600_000]);
      await q.call("ACK", [name, `${finished.id}@2`]);
      void poll("the commit", () => via.sent.includes("RESULT")).then(() => {
        via.cut();
        via.mode = "pass";
      });
    };
    const { handles, errors } = await runTogether(t, q, await open(via.url), name, endThreeDeliveries);
    assert.deepEqual(errors.slice(0, 3), Array(3).fill("JobLostError"));
    // The cut ends the other leases too, so their commits race with new deliveries.
    for (const number of [3, 4, 5]) {
      const events = await handles[number].history();
      const isDone = events.some(({ outcome }) => outcome === "done");
      assert(isDone || errors[number], `job ${number} has succeeded without a commit`);
    }
  },
);
