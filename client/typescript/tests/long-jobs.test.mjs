// Jobs with many entries: what a worker keeps of them, and spawnMany.

import assert from "node:assert/strict";
import { Postpone, Reject, UsageError, WaitTimeoutError } from "quorate";
import { EntryCache } from "../dist/worker/steps/cache.js";
import { poll } from "./nodes.mjs";
import { nodeTest } from "./support.mjs";

/** They are enough for a place in the worker's cache. */
async function manySteps(job) {
  const values = [];
  for (let n = 0; n < 16; n++) values.push(await job.step(`step ${n}`, () => ({ runs: [job.attempt] })));
  return values;
}

/** Starts a worker. The result says for each QSTEPS with KNOWN whether the worker has known the job. */
async function startRecorded({ name, open, proxy }, handler) {
  const recorder = await proxy();
  (await open(recorder.url)).worker(name, handler).run();
  return () => [...recorder.sent.matchAll(/KNOWN(.)/gs)].map(([, length]) => length.charCodeAt(0) > 1);
}

function untilWaiting({ q, name }, handle, awaited) {
  return poll(`a wait for ${awaited}`, async () =>
    (await q.call("QSTEPS", [name, handle.id])).some((row) => row.awaited && String(row.name) === awaited),
  );
}

nodeTest("a handler cannot change what a later delivery gets", async (test) => {
  const hits = await startRecorded(test, async (job) => {
    const values = await manySteps(job);
    const bytes = [
      await job.step("text", () => Buffer.from([1])),
      await job.step("raw", () => Buffer.from([200])),
    ];
    const large = await job.step("large", () => 2n ** 70n);
    for (const value of values) value.runs.push("changed");
    for (const value of bytes) value[0]++;
    if (job.attempt < 4) throw new Postpone(0);
    return [values, bytes.map((value) => [...value]), String(large)];
  });
  const expected = [Array(16).fill({ runs: [1, "changed"] }), [[2], [201]], String(2n ** 70n)];
  assert.deepEqual(await (await test.q.submit(test.name, "")).result(), expected);
  assert.deepEqual(hits(), [false, true, true]);
});

nodeTest("a stored step needs its await and a name of its own", async ({ q, name }) => {
  await q.configureTopic(name, { maxFailures: 1 });
  const handler = async (job) => {
    await manySteps(job);
    if (job.attempt === 1) throw await job.step("last", () => 1).then(() => new Postpone(0));
    if (job.text() === "twice") await manySteps(job);
    else job.step("last", () => 1);
  };
  q.worker(name, handler).run();
  await assert.rejects((await q.submit(name, "twice")).result(), { reason: /used twice/ });
  await assert.rejects((await q.submit(name, "ignored")).result(), { reason: /await each/ });
});

nodeTest("a child that was known to have failed is retried", async (test) => {
  const { q, name } = test;
  const children = `${name}:children`;
  const hits = await startRecorded(test, async (job) => {
    await manySteps(job);
    const child = await job.spawn("child", children, "");
    await job.join([child]);
    await job.waitFor("go");
    return await child.result();
  });
  const handle = await q.submit(name, "");
  await untilWaiting(test, handle, "child");
  await q.worker(children, () => Promise.reject(new Reject("not yet"))).runUntilEmpty();
  await untilWaiting(test, handle, "go");
  for await (const dead of q.jobs(children, { state: "dead" })) await q.retryJobs(children, dead.firstId);
  await handle.signal("go");
  await untilWaiting(test, handle, "child");
  await q.worker(children, () => "repaired").runUntilEmpty();
  assert.deepEqual([await handle.result(), hits()], ["repaired", [false, true, true]]);
});

nodeTest("a known timeout is opened again", async (test) => {
  const { q, name } = test;
  let timeouts = 0;
  await startRecorded(test, async (job) => {
    await manySteps(job);
    try {
      return await job.waitFor("approval", { timeout: timeouts ? 3_600_000 : 0 });
    } catch (error) {
      if (!(error instanceof WaitTimeoutError)) throw error;
      // The job dies as if in another worker, so this one keeps its entries.
      if (++timeouts === 2) await q.call("NACK", [name, `${job.id}@${job.attempt}`, "DEAD"]);
      throw new Postpone(0);
    }
  });
  const handle = await q.submit(name, "");
  await poll("a dead letter", async () => (await handle.state()) === "dead");
  await handle.retry();
  await untilWaiting(test, handle, "approval");
  await handle.signal("approval", "yes");
  assert.deepEqual([await handle.result(), timeouts], ["yes", 2]);
});

nodeTest("two workers take turns", async (test) => {
  const runs = [];
  const handlerOf = (me) => async (job) => {
    if (runs.length % 2 !== me) throw new Postpone(0);
    await manySteps(job);
    const turns = [];
    for (let n = 0; n < 6; n++) {
      turns.push(await job.step(`turn ${n}`, () => runs.push(me) && me));
      if (runs.length % 2 !== me) throw new Postpone(0);
    }
    return turns;
  };
  const hits = await startRecorded(test, handlerOf(0));
  test.q.worker(test.name, handlerOf(1)).run();
  const turns = await (await test.q.submit(test.name, "")).result();
  assert.deepEqual([turns, runs, hits()], [[0, 1, 0, 1, 0, 1], turns, [false, true, true]]);
});

nodeTest("the least recently used job makes room, and so does one that ends", async (test) => {
  const { bytesMax } = EntryCache;
  test.t.after(() => (EntryCache.bytesMax = bytesMax));
  EntryCache.bytesMax = 60_000; // Two jobs fit.
  const hits = await startRecorded(test, async (job) => {
    await manySteps(job);
    await job.step("large", () => Buffer.alloc(20_000));
    for (let n = 0; (await job.waitFor(String(n))) !== "end";) n++;
  });
  const jobs = {};
  for (const name of "abc") {
    jobs[name] = { handle: await test.q.submit(test.name, ""), wakes: 0 };
    await untilWaiting(test, jobs[name].handle, "0");
  }
  const wake = async (name, value) => {
    const job = jobs[name];
    await job.handle.signal(String(job.wakes++), value);
    await (value ? job.handle.result() : untilWaiting(test, job.handle, String(job.wakes)));
    return hits().at(-1);
  };
  for (const name of "abacab") await wake(name);
  assert.deepEqual(hits(), [false, false, true, false, true, false]);
  assert.deepEqual([await wake("b", "end"), await wake("c"), await wake("a")], [true, false, true]);
});

nodeTest("spawnMany completes what single spawns have begun", async ({ q, name }) => {
  const seen = new Set();
  const handler = async (job) => {
    if (job.data !== "parent") return [job.data, job.tenant, job.headers.a];
    if (job.attempt === 1) {
      await job.spawn("n 1", name, 1, { json: true, headers: { a: "0" } });
      throw new Postpone(0);
    }
    assert.deepEqual(await job.spawnMany("none", name, []), []);
    const children = await job.spawnMany("n", name, [[0], 1, null].values(), {
      json: true,
      headers: { a: "b" },
    });
    seen.add(children.map((child) => `${child.name}=${child.id}`).join());
    await job.join(children);
    return Promise.all(children.map((child) => child.result()));
  };
  q.worker(name, handler, { json: true }).run();
  const results = await (await q.submit(name, "parent", { json: true, tenant: "acme" })).result();
  assert.deepEqual(results, [
    [[0], "acme", "b"],
    [1, "acme", "0"],
    [null, "acme", "b"],
  ]);
  assert.match([...seen].join(), /^n 0=\d+,n 1=\d+,n 2=\d+$/);
});

nodeTest("several batches pass the hooks, and outlast a lost reply", async ({ q, name, open, proxy }) => {
  const [lossy, children, numbers] = [await proxy(), `${name}:children`, [...Array(300).keys()]];
  const other = await open(lossy.url);
  let hooked = 0;
  other.addHook({ publish: (message, next) => next().then(() => hooked++) });
  const handler = async (job) => {
    await job.step("connect", () => null);
    lossy.mode = "drop-reply";
    return (await job.spawnMany("n", children, numbers)).map((child) => child.id);
  };
  const handle = await q.submit(name, "");
  await other.worker(name, handler, { detached: true }).runUntilEmpty();
  const messages = await q.fetch(children, { count: 1000 });
  const bodies = new Map(messages.map((message) => [message.id, Number(message.text())]));
  assert.deepEqual([bodies.size, hooked], [300, 300]);
  assert.deepEqual(
    (await handle.result()).map((id) => bodies.get(id)),
    numbers,
  );
});

nodeTest("spawnMany with bad arguments publishes nothing", async ({ q, name, stored }) => {
  const children = `${name}:children`;
  const worker = q.worker(name, async (job) => {
    for (const bodies of ["ab", Buffer.from("ab"), { a: 1 }, ["a", null], 7])
      await assert.rejects(job.spawnMany("n", children, bodies), TypeError);
    await assert.rejects(job.spawnMany("n", children, ["a"], { key: "k" }), UsageError);
    await job.step("n 1", () => null);
    await job.spawnMany(job.text(), children, ["a", "b"]);
  });
  for (const [prefix, reason] of [
    ["n", /"n 1" is used twice/],
    ["n".repeat(255), /1 to 256 bytes/],
  ]) {
    const handle = await q.submit(name, prefix);
    await worker.runUntilEmpty();
    await assert.rejects(handle.result(), { reason });
  }
  assert.equal(await stored(children), 0);
});

nodeTest("spawnMany beyond the limit of entries makes a dead letter", async ({ q, name }) => {
  const handler = async (job) => {
    for (let n = 0; n < 8; n++) await job.step(String(n), () => Buffer.alloc((1 << 20) - 200));
    await job.spawnMany("n", `${name}:children`, Array(20).fill(""));
  };
  const handle = await q.submit(name, "");
  await q.worker(name, handler).runUntilEmpty();
  await assert.rejects(handle.result(), { reason: /a job can have at most/ });
});
