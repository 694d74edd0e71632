// Messages and workers.

import assert from "node:assert/strict";
import { Reject, Retry } from "quorate";
import { freePort, poll, startCluster } from "./nodes.mjs";
import { aborted, nodeTest, server } from "./support.mjs";

const numbers = (length) => Array.from({ length }, (_, number) => number);

nodeTest("messages have options, and are answered by hand", async ({ q, name, stored }) => {
  const low = await q.publish(name, "low", { id: "a", priority: 1 });
  assert.equal(await q.publish(name, "again", { id: "a" }), low);
  await q.publish(name, "high", { priority: 9, key: "k", unique: "u", ttl: 600_000, at: new Date(1) });
  await q.publish(name, "later", { delay: 600_000 });
  const messages = await q.fetch(name, { count: 5, lease: 60_000 });
  assert.deepEqual(
    messages.map((message) => message.text()),
    ["high", "low"],
  );
  assert.deepEqual(
    [await q.extend(messages[0], 1e6), await q.nack(messages[1], { dead: true })],
    [true, true],
  );
  assert.deepEqual([await q.ack(messages), await q.ack({ ...messages[0] })], [1, 0]);
  assert.deepEqual([await stored(), await stored(`${name}.dlq`)], [1, 1]);
});

nodeTest("a cancelled fetch gives its message back without a failure", async ({ q, name }) => {
  await q.configureTopic(name, { maxFailures: 1, lease: 600_000 });
  const controller = new AbortController();
  const waiting = q.fetch(name, { wait: Infinity, signal: controller.signal });
  await q.call("PING");
  controller.abort();
  await assert.rejects(waiting, { name: "AbortError" });
  await q.publish(name, "m");
  assert.equal((await q.fetch(name, { wait: 60_000 }))[0].text(), "m");
});

nodeTest("each job commits once although replies are lost", async ({ q, name, open, proxy, stored }) => {
  const via = await proxy();
  await q.publishMany(name, numbers(120));
  let [calls, running, most] = [0, 0, 0];
  const handle = async (job) => {
    most = Math.max(most, ++running);
    await poll("all handlers run", () => most >= 8);
    await new Promise(setImmediate);
    running--;
    job.transaction.increment(`${name}:${job.text()}`);
    if (++calls === 40 || calls === 80) via.mode = "drop-reply";
  };
  (await open(via.url)).worker(name, handle, { concurrency: 8 }).run();
  await poll("all jobs are done", async () => (await stored()) === 0);
  assert.deepEqual(await q.getMany(numbers(120).map((number) => `${name}:${number}`)), Array(120).fill("1"));
  assert.equal(most, 8);
});

nodeTest("failed jobs run again, and become dead letters", async ({ q, name, stored, warnings }) => {
  await q.configureTopic(name, { maxFailures: 3, backoff: [0] });
  await q.publishMany(name, ["error", "reject", "retry"]);
  const attempts = {};
  const failure = new Error("broken");
  q.worker(name, (job) => {
    attempts[job.text()] = job.attempt;
    job.transaction.increment(name);
    if (job.text() === "error") throw failure;
    if (job.text() === "reject") throw new Reject("never");
    if (job.attempt === 1) throw new Retry(10);
  }).run();
  await poll("all jobs have ended", async () => (await stored()) === 0);
  assert.deepEqual(attempts, { error: 3, reject: 1, retry: 2 });
  assert.deepEqual([await stored(`${name}.dlq`), await q.get(name)], [2, "1"]);
  assert.deepEqual([warnings.length, warnings.filter(([, cause]) => cause === failure).length], [4, 3]);
});

nodeTest("without a backoff of the topic, the worker delays a failed job", async ({ q, name }) => {
  const times = [];
  await q.publish(name, "m");
  q.worker(name, () => assert(times.push(performance.now()) > 1)).run();
  await poll("a second attempt", () => times.length === 2);
  assert(times[1] - times[0] > 900);
});

nodeTest("a long job keeps its lease, and learns of a loss", async ({ q, name, open, warnings }) => {
  await q.publish(name, "m");
  const jobs = [];
  const handle = async (job) => {
    jobs.push(job);
    throw await aborted(job.signal);
  };
  const worker = q.worker(name, handle, { lease: 4500 });
  worker.run();
  await poll("the job runs", () => jobs.length);
  assert.deepEqual(await (await open()).fetch(name, { wait: 5000 }), []);
  assert.equal(await q.ack(jobs[0]), 1);
  assert.equal((await aborted(jobs[0].signal)).name, "JobLostError");
  await worker.stop();
  assert.deepEqual([warnings.length, /ended too late/.test(warnings[0][0])], [1, true]);
});

nodeTest("a job that ends after its delivery is reported", async ({ q, name, warnings }) => {
  await q.publishMany(name, ["ack", "commit"]);
  const handle = async (job) => {
    await q.nack(job, { dead: true });
    if (job.text() === "commit") job.transaction.set(name, "v");
  };
  q.worker(name, handle, { lease: 600_000 }).run();
  await poll("two warnings", () => warnings.length === 2);
  for (const [message] of warnings) assert.match(message, /job.* ended too late.*event loop/);
  assert.equal(await q.get(name), null);
});

nodeTest("many schedules wait for a cluster without a warning of Node.js", async ({ program }) => {
  const child = program(`
    process.on("warning", () => (process.exitCode = 1));
    let delays = 0;
    const onWarning = (message) => /is delayed/.test(message) && ++delays === 20 && worker.stop();
    const other = new quorate.Client("quorate://127.0.0.1:${await freePort()}", { timeout: 20, onWarning });
    const worker = other.worker(name, () => {});
    for (let number = 0; number < 20; number++) worker.schedule(String(number), { every: 1000 });
    await worker.run();`);
  assert.deepEqual(await child.ended, [0, null]);
});

nodeTest("a stop finishes the running job, and returns the others", async ({ q, name, stored }) => {
  await q.configureTopic(name, { maxFailures: 1 });
  await q.publishMany(name, numbers(200));
  const controller = new AbortController();
  let calls = 0;
  const handle = async (job) => {
    if (++calls === 100) controller.abort();
    if (calls === 100) job.transaction.set(name, await q.call("PING"));
  };
  await q.worker(name, handle).run({ signal: controller.signal });
  assert.deepEqual(
    [calls, await stored(), await stored(`${name}.dlq`), await q.get(name)],
    [100, 100, 0, "PONG"],
  );
  assert.equal((await q.fetch(name, { count: 200 })).length, 100);
});

nodeTest("after the grace, a job goes back and cannot commit", async ({ q, name, open }) => {
  await q.configureTopic(name, { maxFailures: 1 });
  await q.publish(name, "m");
  const other = await open();
  let running;
  const handle = async (job) => {
    running = job;
    await aborted(job.signal);
    job.transaction.set(name, "late");
  };
  const stopped = other.worker(name, handle, { grace: 50 }).run();
  await poll("the job runs", () => running);
  await Promise.all([other.close(), stopped]);
  assert.deepEqual(
    [running.signal.aborted, (await q.fetch(name)).length, await q.get(name)],
    [true, 1, null],
  );
});

nodeTest("prefetched jobs do not wait behind a slow one", async ({ q, name, open, stored }) => {
  await q.publishMany(name, numbers(200));
  let calls = 0;
  const slow = q.worker(name, (job) => ++calls === 50 && aborted(job.signal), { lease: 600_000, grace: 0 });
  slow.run();
  await poll("the slow job runs", () => calls === 50);
  (await open()).worker(name, () => {}).run();
  await poll("only the slow job is left", async () => (await stored()) === 1);
});

nodeTest("handlers that never wait do not starve the event loop", async ({ q, name, stored }) => {
  await q.publishMany(name, numbers(400));
  let [turns, calls] = [0, 0];
  const seen = new Set();
  const handle = () => {
    if (++calls <= 395) return;
    seen.add(turns);
    setImmediate(() => turns++);
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
  };
  q.worker(name, handle).run();
  await poll("all jobs are done", async () => (await stored()) === 0);
  // One job may start for a reply, and one more later in the same turn.
  assert(seen.size >= 3);
});

nodeTest("the transaction of a job takes no late write and no second commit", async ({ q, name, stored }) => {
  await q.publish(name, "m");
  let ended;
  q.worker(name, (job) => (ended = job)).run();
  await poll("the job is done", async () => (await stored()) === 0);
  assert.throws(() => ended.transaction.set(name, "v"), /is an await missing/);
  await assert.rejects(q.commit(ended.transaction), /the worker commits/);
});

nodeTest("an error that needs a person ends the worker", async ({ q, name }) => {
  const worker = q.worker(name, () => {}, { group: "missing" });
  await assert.rejects(worker.run(), { code: "NOGROUP" });
  await assert.rejects(worker.run(), /already started/);
  assert.throws(() => q.worker(name, { concurrency: 2 }, () => {}), /handler must be a function/);
  assert.throws(() => q.worker(name, async function* () {}), /must not be a generator/);
  assert.throws(() => q.worker(name, () => {}, { concurrency: 0 }), /concurrency must be/);
});

nodeTest("only a detached job outlasts its connection", async ({ q, name, open, proxy }) => {
  const via = await proxy();
  const other = await open(via.url);
  const [plain, detached] = [[], []];
  for (const [topic, jobs] of [
    [name, plain],
    [`${name}:detached`, detached],
  ]) {
    await q.publish(topic, "m");
    const handle = (job) => jobs.push(job) && aborted(job.signal);
    other.worker(topic, handle, { detached: jobs === detached, lease: 600_000, grace: 0 }).run();
    await poll("the job runs", () => jobs.length);
  }
  via.cut();
  await poll("the plain job runs again", () => plain.length === 2);
  assert.deepEqual([plain[0].signal.aborted, detached[0].signal.aborted], [true, false]);
  assert.equal(await q.ack(detached[0]), 1);
});

nodeTest("a full cluster makes no dead letter", async ({ name, open, warnings }) => {
  const q = await open((await startCluster(server(), { settings: ["--store-max-memory=1m"] })).url);
  await q.configureTopic(name, { maxFailures: 1 });
  await q.publish(name, "m");
  q.worker(name, (job) => job.transaction.set(name, job.attempt === 1 ? Buffer.alloc(2 << 20) : "fits"), {
    lease: 3000,
  }).run();
  await poll("the second attempt commits", () => q.get(name));
  assert.match(warnings[0][0], /will run again: OOM/);
});
