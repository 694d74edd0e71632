// Durable steps, beyond the table that tests/libraries/scenarios runs against all libraries.

import assert from "node:assert/strict";
import { JobGoneError, Postpone, Reject, Retry, Transaction, UsageError, WaitTimeoutError } from "quorate";
import { nodeTest } from "./support.mjs";

nodeTest("a step whose reply is lost commits once", async ({ q, name, open, proxy }) => {
  const lossy = await proxy();
  let runs = 0;
  const handler = (job) =>
    job.step("pay", async () => {
      await job.lock(name);
      job.transaction.increment(name);
      if (runs++ === 0) lossy.mode = "drop-reply";
      return new Date(0).toISOString();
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

nodeTest("a long result of a child reaches its parent and a key", async ({ q, name }) => {
  const handler = async (job) => {
    if (job.data > 0) return "x".repeat(job.data);
    const spawn = (length) => job.spawn(String(length), name, length, { json: true });
    const children = await Promise.all([10, 2000].map(spawn));
    await job.join(children);
    return Promise.all(children.map(async (child) => (await child.result()).length));
  };
  const handle = await q.submit(name, 0, { json: true });
  await q.worker(name, handler, { json: true }).runUntilEmpty();
  assert.deepEqual(await handle.result(), [10, 2000]);
  assert.equal((await q.call("KEYS", [`*${name}*:result:*`])).length, 3);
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

nodeTest("a time that has passed means now", async ({ q, name }) => {
  const past = -3_600_000;
  const handler = async (job) => {
    await job.spawn("child", `${name}:children`, "", { delay: past, ttl: job.attempt === 1 ? -past : past });
    if (job.attempt <= 2) throw new [Retry, Postpone][job.attempt - 1](past);
    await job.sleep("until", past);
    for (const timeout of [0, past])
      await assert.rejects(job.waitFor(`${timeout}`, { timeout }), WaitTimeoutError);
    for (const nonsense of [NaN, -Infinity])
      await assert.rejects(job.sleep("nonsense", nonsense), UsageError);
    return "done";
  };
  q.worker(name, handler).run();
  assert.equal(await (await q.submit(name, "")).result({ timeout: 30_000 }), "done");
  assert.equal((await q.fetch(`${name}:children`)).length, 1);
});

nodeTest("a repeated death says that the failure is stored", async ({ q, name }) => {
  const ship = () => Promise.reject(new Reject("no truck"));
  const worker = q.worker(name, (job) =>
    (job.text() === "step" ? job.step("ship", ship) : job.waitFor("truck")).finally(() =>
      job.step("audit", () => 1),
    ),
  );
  for (const [body, text] of Object.entries({
    step: '"ship" has failed: no truck',
    wait: "has not come in time",
  })) {
    const handle = await q.submit(name, body);
    await handle.timeOut("truck");
    await worker.runUntilEmpty();
    assert.doesNotMatch((await handle.info()).reason, /is stored/);
    await handle.retry();
    await worker.runUntilEmpty();
    assert.match(
      (await handle.info()).reason,
      new RegExp(`^.*${text} .this failure is stored.*publish a new job`),
    );
  }
});

nodeTest(
  "calls that outlive the return of their handler do not end the process",
  async ({ q, name, program }) => {
    await q.configureTopic(name, { maxFailures: 1 });
    const handles = [];
    for (const body of ["spawns", "steps", "late"]) handles.push(await q.submit(name, body));
    const child = program(`
    const calls = {
      spawns: (job, n) => job.spawn("child " + n, name + ":children", ""),
      steps: (job, n) => job.step("step " + n, () => n),
      late: (job, n) => new Promise((resolve) => job.onOutcome(resolve)).then(() => job.step("step " + n, () => n)),
    };
    const lines = [];
    const other = new quorate.Client(undefined, { onWarning: (line) => lines.push(line) });
    await other.worker(name, (job) => {
      [1, 2].forEach(async (n) => void (await calls[job.text()](job, n)));
      return "ok";
    }).runUntilEmpty();
    process.once("beforeExit", () => console.log(lines.filter((line) => /had returned/.test(line)).length));`);
    assert.deepEqual([await child.line(), await child.ended], ["1", [0, null]]);
    for (const handle of handles.slice(0, 2)) await assert.rejects(handle.result(), { reason: /await each/ });
    assert.equal(await handles[2].result(), "ok");
  },
);
