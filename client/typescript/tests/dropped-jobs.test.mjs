// A program learns of a job that is dropped as a duplicate, or because of its TTL.

import assert from "node:assert/strict";
import { once } from "node:events";
import { Postpone, Reject, Retry, Transaction } from "quorate";
import { poll } from "./nodes.mjs";
import { nodeTest } from "./support.mjs";

nodeTest("a caller learns of a duplicate", async ({ q, name }) => {
  q.addHook({ publish: (_, next) => next() });
  for (const call of ["submit", "publishFull"]) {
    for (const options of [{ id: call }, { unique: call, headers: { a: "b" } }]) {
      const [first, second] = [await q[call](name, "", options), await q[call](name, "", options)];
      assert.deepEqual([first.duplicate, second.duplicate, second.id], [false, true, first.id]);
      assert.equal(await q.job(name, first.id).state(), "ready");
    }
    assert.equal((await q[call](name, "")).duplicate, false);
  }
  assert.equal(q.job(name, 1).duplicate, null);
});

nodeTest("a lost reply does not make a job its own duplicate", async ({ open, proxy, name, stored }) => {
  const link = await proxy();
  const q = await open(link.url);
  await q.set(name, "opens the session");
  link.mode = "drop-reply";
  const job = await q.submit(name, "", { id: "a" });
  assert.deepEqual([link.mode, job.duplicate, await stored()], ["pass", false, 1]);
});

nodeTest("only forgetId frees the id of a removed job", async ({ q, name }) => {
  const submit = () => q.submit(name, "", { id: "reminder", delay: 600_000 });
  let job = await submit();
  for (const remove of [
    (options) => job.cancel(options),
    (options) => q.removeJobs(name, job.id, options),
    (options) => q.commit(new Transaction().removeJobs(name, [job.id], options)),
  ]) {
    await remove({ forgetId: true });
    job = await submit();
    assert.deepEqual([job.duplicate, await job.state()], [false, "delayed"]);
  }
  await job.cancel();
  job = await submit();
  assert.deepEqual([job.duplicate, await job.state()], [true, "gone"]);
});

nodeTest("a worker warns only of a job that will be dropped", async ({ q, name, warnings }) => {
  const cases = [
    [new Retry(900_000), {}, true],
    [new Postpone(900_000), { maxFailures: 1 }, true],
    [new Error(), { backoff: [900_000, 1] }, true],
    [new Error(), { backoff: [300_000, 900_000] }, false],
    [new Retry(900_000), { maxFailures: 1 }, false],
    [new Retry(900_000), { onExpiry: "dead" }, false],
    [new Reject(), {}, false],
  ];
  for (const [index, [error, settings, isDropped]] of cases.entries()) {
    const topic = `${name}:${index}`;
    await q.configureTopic(topic, settings);
    await q.publish(topic, "", { ttl: 600_000 });
    await q.worker(topic, () => Promise.reject(error)).runUntilEmpty();
    assert.equal(warnings.join().includes(`${topic}" will be dropped`), isDropped, topic);
  }
});

async function stopAfterTheTtl(q, topic) {
  const worker = q.worker(topic, (job) => once(job.signal, "abort"), { grace: 0 });
  worker.run();
  const job = await q.submit(topic, "", { ttl: 2000 });
  await poll("the TTL is over", async () => (await job.info()).age > 3000);
  await worker.stop();
  return job;
}

nodeTest("a worker that stops warns", async ({ q, name, warnings }) => {
  const job = await stopAfterTheTtl(q, name);
  assert.match(warnings.join(), /will be dropped.*onExpiry/);
  await assert.rejects(job.result(), { name: "JobGoneError" });
});

nodeTest("onExpiry keeps the job as a dead letter", async ({ q, name, warnings }) => {
  await assert.rejects(q.configureTopic(name, { onExpiry: "keep" }), { name: "UsageError" });
  await q.configureTopic(name, { onExpiry: "dead" });
  await assert.rejects((await stopAfterTheTtl(q, name)).result(), { name: "JobFailedError", reason: /TTL/ });
  assert.deepEqual(warnings, []);
});

nodeTest("a handler delays its job by 400 days", async ({ q, name }) => {
  for (const Verdict of [Postpone, Retry]) {
    const job = await q.submit(name, "");
    const worker = q.worker(name, () => {
      throw new Verdict(400 * 86_400_000);
    });
    await worker.runUntilEmpty();
    assert.equal(Math.round((await job.info()).groups[0].dueIn / 86_400_000), 400);
  }
});
