// Submitted jobs: their results, progress and reasons, and the calls that steer them.

import assert from "node:assert/strict";
import { Client, JobError, Reject, Transaction } from "quorate";
import { poll, startCluster } from "./nodes.mjs";
import { aborted, nodeTest, server } from "./support.mjs";

const json = { json: true };

async function reasonOf(handle) {
  const error = await handle.result().then(assert.fail, (error) => error);
  assert(error instanceof JobError && error.name === "JobFailedError", error);
  return error.reason;
}

async function listed(jobs) {
  const ids = [];
  for await (const { firstId } of jobs) ids.push(firstId);
  return ids;
}

nodeTest("a result commits with its job, in the shared format", async ({ q, name, open, warnings }) => {
  const handle = await q.submit(
    name,
    { n: 2 },
    { json: true, key: "k", headers: { a: "ä" }, resultTtl: 900_000 },
  );
  const plain = await q.publish(name, { n: 1 }, json);
  assert.deepEqual([await handle.state(), await handle.progress()], ["ready", null]);
  const handler = async (job) => {
    await job.setProgress({ done: 1 });
    job.transaction.increment(name, job.data.n);
    return [job.text(), job.firstId, job.key, job.headers.a, typeof job.age];
  };
  await q.worker(name, handler, json).runUntilEmpty();
  const other = (await open()).job(name, String(handle.id));
  const result = ['{"n":2}', handle.id, "k", "ä", "number"];
  assert.deepEqual(
    [await other.result(), await other.progress(), await other.state()],
    [result, { done: 1 }, "done"],
  );
  assert.deepEqual(
    [await other.info(), await other.cancel(), await q.get(name), warnings],
    [null, false, "3", []],
  );
  const key = `${name}{${name}}:result:${handle.id}`;
  assert.equal(await q.get(key), `json:${JSON.stringify(result)}`);
  assert.equal(Math.ceil((await q.ttl(key)) / 300_000), 3);
  await assert.rejects(q.job(name, plain).result(), { name: "JobGoneError" });
});

nodeTest("results are JSON or bytes, with several shards", async ({ open }) => {
  const q = await open((await startCluster(server(), { shards: 4 })).url);
  const values = [undefined, 0, "", "bytes:", Buffer.from([255, 0]), { a: [null, {}] }];
  for (const topic of ["a", "b", "c{tag}"]) {
    q.worker(topic, (job) => values[job.data], { json: true, timeLimit: 60_000 }).run();
    for (const [index, value] of values.entries()) {
      assert.deepEqual(await (await q.submit(topic, index)).result(), value ?? null);
    }
    assert(await (await q.submit(topic, 0, { delay: 600_000 })).cancel());
  }
  for (const lifetime of ["0", "soon", "9".repeat(30)]) {
    const id = await q.publish("a", 1, { headers: { "quorate-result": lifetime } });
    assert.equal(await q.job("a", id).result(), 0);
  }
});

nodeTest("headers that resemble a delivery keep their names", async ({ q, name }) => {
  q.worker(name, (job) => job.headers).run();
  const names = "id attempt failures max_deliver first_id age key headers".split(" ");
  for (const last of [[], ["body"], ["bodY"], ["b"], ["__proto__"]]) {
    const headers = Object.fromEntries([...names, ...last].map((each) => [each, each]));
    const id = await q.publish(`${name}-kept`, "", { headers });
    assert.deepEqual((await q.job(`${name}-kept`, id).info()).headers, headers);
    const seen = await (await q.submit(name, "", { headers })).result();
    assert.deepEqual(seen, { ...headers, "quorate-result": "3600000" });
  }
});

nodeTest("each failure has a reason", async ({ q, name }) => {
  class PaymentError extends Error {}
  const fail = (error) => () => Promise.reject(error);
  const cases = [
    [fail(Object.assign(new PaymentError("no"), { password: "secret" })), /^PaymentError: no(\n +at .*)+$/],
    [fail(new Error("€".repeat(9000), { cause: "root" })), /^Error: €+\n\[\.\.\.\]\n€+\n.*Caused by root$/s],
    [fail(new Reject("empty \ud800")), /^empty \ufffd$/],
    [fail(undefined), /^undefined$/],
    [fail(Object.create(null)), /null prototype/],
    [fail(Object.defineProperty(new Error(), "message", { get: assert.fail })), /cannot be shown/],
    [() => [NaN], /^the result .* NaN$/],
    [() => 1n, /^the result .*BigInt/],
    [() => Buffer.alloc(8 << 20), /^the commit .* too large/],
    [() => Buffer.alloc(9 << 20), /^the commit .* too large/],
  ];
  await q.configureTopic(name, { maxFailures: 1 });
  const worker = q.worker(name, (job) => cases[job.data][0](), json);
  worker.run();
  for (const [index, [, reason]] of cases.entries())
    assert.match(await reasonOf(await q.submit(name, index)), reason);
  for (const body of ["{", Buffer.from([34, 255, 34])]) {
    assert.match(await reasonOf(await q.submit(name, body)), /^the body is not JSON/);
  }
  await worker.stop();
  q.worker(name, (job) => aborted(job.signal), { timeLimit: 20 }).run();
  assert.match(await reasonOf(await q.submit(name, "")), /time limit of 20 ms/);
});

nodeTest("the caller learns that the worker has crashed", async ({ q, name, program }) => {
  await q.configureTopic(name, { maxFailures: 1 });
  const handle = await q.submit(name, "");
  program(`await q.worker(name, () => process.exit(9), { detached: true, lease: 300 }).run();`);
  assert.match(await reasonOf(handle), /lease|consumer/);
});

nodeTest("a dead letter is found and retried by its first id", async ({ q, name }) => {
  const [first, second] = [await q.submit(name, "body"), await q.submit(name, "")];
  for (const message of await q.fetch(name, { count: 2 }))
    await q.nack(message, { dead: true, reason: "why" });
  await poll("the dead letters", async () => (await listed(q.jobs(name, { state: "dead" }))).length === 2);
  const { state, reason, size, body, groups, firstId } = await first.info({ maxBody: 2 });
  assert.deepEqual(
    [state, reason, size, String(body), groups[0].dlq, firstId],
    ["dead", "why", 4, "bo", `${name}.dlq`, first.id],
  );
  assert.deepEqual([await first.retry(), await first.retry()], [true, false]);
  for (const topic of [name, `${name}.dlq`]) await q.worker(topic, (job) => job.firstId).runUntilEmpty();
  assert.deepEqual([await first.result(), await second.state()], [first.id, "gone"]);
  assert.equal((await q.call("KEYS", [`${name}*:result:*`])).length, 1);
});

nodeTest("jobs are listed, removed and retried in numbers", async ({ q, name, stored }) => {
  const ids = await q.publishMany(name, Array(1100).fill(""));
  const delayed = [
    await q.publish(name, "", { delay: 600_000 }),
    await q.publish(name, "", { delay: 600_000 }),
  ];
  assert.deepEqual(await listed(q.jobs(name)), [...ids, ...delayed]);
  assert.deepEqual(await listed(q.jobs(name, { state: "delayed", group: "default" })), delayed);
  assert.deepEqual(
    await q.commit(new Transaction().removeJobs(name, ids[0]).retryJobs(name, [delayed[0]])),
    [1, 1],
  );
  assert.deepEqual(
    [
      await q.retryJobs(name, delayed),
      await q.removeJobs(name, ids),
      await q.removeJobs(name, []),
      await stored(),
    ],
    [1, 1099, 0, 2],
  );
});

for (const [way, lease, notice] of [
  ["its progress", 600_000, (job) => job.setProgress(1).catch((error) => error)],
  ["progress that it does not await", 600_000, (job) => job.setProgress(1) && aborted(job.signal)],
  ["its signal", 1500, (job) => aborted(job.signal)],
]) {
  nodeTest(`a removed job is told so by ${way}`, async ({ q, name }) => {
    const handle = await q.submit(name, "");
    let error;
    const handler = async (job) => {
      job.transaction.set(name, "done");
      await handle.cancel();
      error = await notice(job);
    };
    await q.worker(name, handler, { lease }).runUntilEmpty();
    assert.match(String(error), /^JobLostError: .*removed/);
    await assert.rejects(handle.result(), { name: "JobGoneError" });
    assert.deepEqual(
      [await q.get(name), await handle.progress(), await handle.state()],
      [null, null, "gone"],
    );
  });
}

for (const [limit, value] of Object.entries({ rate: [1000, 1000], maxLeased: 20 })) {
  nodeTest(`with ${limit}, no job waits in a worker`, async ({ q, name }) => {
    await q.configureTopic(name, { [limit]: value });
    await q.publishMany(name, Array(40).fill(""));
    const ready = [];
    await q.worker(name, async () => ready.push((await q.call("QINFO", [name])).ready)).runUntilEmpty();
    assert.deepEqual(ready, [...Array(40).keys()].reverse());
    assert.deepEqual((await q.call("QINFO", [name]))[limit.toLowerCase()], value);
    await q.configureTopic(name, { [limit]: false, maxFailures: 2 });
    assert.equal((await q.call("QINFO", [name]))[limit.toLowerCase()], null);
  });
}

nodeTest("a wait that ends leaves a paused job alone", async ({ q, name, open }) => {
  await q.pauseTopic(name);
  q.worker(name, () => 7).run();
  const handle = await q.submit(name, "");
  await assert.rejects(handle.result({ timeout: 150 }), {
    name: "UnavailableError",
    message: /no result after 150 ms; it may still run; check that a worker runs \(`quorate show problems`\)/,
  });
  await assert.rejects(handle.result({ signal: AbortSignal.timeout(20) }), { name: "TimeoutError" });
  const other = await open();
  await Promise.all([
    assert.rejects(other.job(name, handle.id).result(), { name: "ClosedError" }),
    other.close(),
  ]);
  await q.resumeTopic(name, { group: "default" });
  assert.equal(await handle.result(), 7);
});

nodeTest("an outage ends neither a wait nor a job with progress", async ({ q, name, open, proxy }) => {
  const link = await proxy();
  const far = await open(link.url);
  const result = far.job(name, (await q.submit(name, "")).id).result();
  const handler = async (job) => {
    link.mode = "silent";
    await job.setProgress(1);
    link.mode = "pass";
    link.cut();
    return job.attempt;
  };
  far.worker(name, handler, { detached: true, lease: 600_000 }).run();
  assert.equal(await result, 1);
});

nodeTest("many waiting handles leave room for locks and workers", async ({ q, name }) => {
  const numbers = [...Array(1200).keys()];
  const handles = await Promise.all(numbers.map((number) => q.submit(name, number)));
  const results = Promise.all(handles.map((handle) => handle.result()));
  await q.withLock(name, () => {});
  q.worker(name, (job) => job.data, { json: true, concurrency: 200 }).run();
  assert.deepEqual(await results, numbers);
});

nodeTest("the schedules of a JSON worker write JSON", async ({ q, name }) => {
  const seen = {};
  const worker = q.worker(name, (job) => (seen[typeof job.data] = job.data), json);
  worker
    .schedule("time", { every: 200 })
    .schedule("value", { every: 200, body: { a: 1 } })
    .run();
  await poll("both jobs", () => Date.parse(seen.string) && seen.object?.a);
});

nodeTest("wrong arguments for jobs change nothing", async ({ q, name, stored }) => {
  for (const id of ["", "1e3", "-1", 1.5, "9".repeat(19), null])
    assert.throws(() => q.job(name, id), /id of a job/);
  for (const body of [Infinity, () => {}, { a: new Map() }])
    await assert.rejects(q.submit(name, body, json), TypeError);
  await assert.rejects(q.submit(name, "", { headers: new Map() }), TypeError);
  await assert.rejects(q.submit(name, "", { headers: { a: "x".repeat(9000) } }), { name: "TooLargeError" });
  await assert.rejects(q.submit(name, "", { resultTtl: 0 }), /resultTtl/);
  await assert.rejects(q.submit("a{}", ""), /needs a tag/);
  for (const rate of [5, [0, 1], [1, 0], null])
    await assert.rejects(q.configureTopic(name, { rate }), /rate must/);
  assert.equal(await stored(), 0);
});

nodeTest("runUntilEmpty does not wait for the end of a pause", async ({ q, name }) => {
  const [first, second] = [await q.submit(name, "a", { key: "k" }), await q.submit(name, "b", { key: "k" })];
  const worker = q.worker(name, () => q.pauseTopic(name));
  await worker.runUntilEmpty();
  await worker.runUntilEmpty();
  assert.deepEqual([await first.state(), await second.state()], ["done", "ready"]);
});

nodeTest("a rejected dead letter waits in a dead-letter topic of any name", async ({ q, name }) => {
  const dlq = `{${name}}:failed`;
  await q.call("QSET", [name, "DLQ", dlq]);
  await q.configureTopic(dlq, { backoff: [3_600_000] });
  const handle = await q.submit(name, "a");
  let runs = 0;
  const reject = () => Promise.reject(new Reject(`run ${++runs}`));
  await q.worker(name, reject).runUntilEmpty();
  await q.worker(dlq, reject).runUntilEmpty();
  const [group] = (await q.call("QINFO", [dlq])).groups;
  assert.deepEqual([runs, group.delayed, await handle.state()], [2, 1, "dead"]);
});

nodeTest("many waiting callers check less often for a failure", async ({ q, name, open, proxy }) => {
  const link = await proxy();
  const caller = await open(link.url);
  const { id } = await q.submit(name, "a");
  const results = Promise.all(Array.from({ length: 600 }, () => caller.job(name, id).result()));
  await poll("a wait of more than 2 s", () => /WAIT\D+[2-9]\d{3}/.test(link.sent));
  await q.worker(name, () => 7).runUntilEmpty();
  assert.deepEqual(await results, Array(600).fill(7));
});

nodeTest("the transfer of a result may outlast the client's timeout", async ({ t, q, name, proxy }) => {
  const handle = await q.submit(name, "a");
  await q.worker(name, () => Buffer.alloc(2_000_000)).runUntilEmpty();
  const link = Object.assign(await proxy(), { mode: "slow" });
  const caller = new Client(link.url, { timeout: 200 });
  t.after(() => caller.close());
  assert.equal((await caller.job(name, handle.id).result()).length, 2_000_000);
});

nodeTest("a job whose handler returns a generator has not run", async ({ q, name }) => {
  async function* work(job) {
    yield job.transaction.set(name, "done");
  }
  await q.configureTopic(name, { maxFailures: 1 });
  q.worker(name, (job) => work(job)).run();
  assert.match(await reasonOf(q.job(name, await q.publish(name, ""))), /returned a generator/);
});

nodeTest("progress that is not stored gives a warning", async ({ q, name, open, proxy, warnings }) => {
  const link = await proxy();
  const handler = async (job) => {
    if (job.attempt > 1) return;
    link.mode = "silent";
    await job.setProgress(1);
    link.mode = "pass";
    link.cut();
  };
  (await open(link.url)).worker(name, handler).run();
  await (await q.submit(name, "")).result();
  assert.match(warnings.join(), /the progress of job .* is not stored/);
});
