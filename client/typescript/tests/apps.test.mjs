// What the shared scenarios in tests/libraries/apps leave out: bad input, and the ways of Node.js.

import assert from "node:assert/strict";
import { App, defineTask } from "quorate";
import { freePort, poll } from "./nodes.mjs";
import { aborted, nodeTest } from "./support.mjs";

const keep = 60_000;
const pass = () => {};
const NOT_RUNNING = { alive: false, ready: false, reason: "the app is not running" };

nodeTest("bad input fails before any request, and names the task", async ({ q }) => {
  const [good, bad] = ["good", "bad"].map((topic) => defineTask(topic, { keep }));
  const hourly = { every: 3_600_000, body: 1 };
  const withSchedule = (app, options) => app.handler(bad, pass).schedule(bad, "s", options);
  for (const [use, message] of [
    [() => new App(q), /takes no arguments/],
    [() => new App().run(q), /has no handler/],
    [(app) => app.handler(q.task(bad), pass), /a task from defineTask/],
    [(app) => app.handler(bad), /"bad" must be a function/],
    [(app) => app.handler(defineTask("good", { keep: 1 }), pass), /"good" has two handlers/],
    [(app) => app.handler(bad, pass, { grace: 1 }), /"bad": the option "grace" is unknown/],
    [(app) => app.handler(bad, pass, { concurrency: 0 }).run(q, { only: [good] }), /"bad": concurrency/],
    [(app) => app.handler(bad, pass, { timeLimit: "1" }).run(q), /^TypeError: .*"bad": timeLimit/],
    [(app) => app.schedule(bad, "s", hourly).run(q), /"bad" has a schedule but no handler/],
    [(app) => withSchedule(app, hourly).schedule(bad, "s", hourly), /"bad" has two schedules/],
    [(app) => withSchedule(app, { every: 1 }).run(q), /"s" of the task "bad": .* needs a body/],
    [(app) => withSchedule(app, { cron: "no", body: 1 }).runUntilEmpty(q), /"s" of the task "bad"/],
    [(app) => app.run({ concurrency: 2 }), /needs a client/],
    [(app) => app.run(q, { only: [] }), /option is empty/],
    [(app) => app.run(q, { only: "good" }), /must be an array/],
    [(app) => app.run(q, { only: [bad] }), /lists the task "bad"/],
    [(app) => app.run(q, { concurrency: 1.5 }), /concurrency must be/],
    [(app) => app.run(q, { grace: -1 }), /grace must be/],
    [(app) => app.run(q, { healthAddress: "8080" }), /must be like ":8080"/],
    [(app) => app.run(q, { healthAddress: ":65536" }), /must be like ":8080"/],
    [(app) => app.runUntilEmpty(q, { throwErrors: "no" }), /throwErrors/],
  ]) {
    const app = new App().handler(good, pass);
    await assert.rejects(async () => use(app), message);
    assert.deepEqual(await app.health(), NOT_RUNNING);
  }
  assert.equal(await q.call("QINFO", ["good"]), null);
});

nodeTest("an app runs again after each kind of stop", async ({ q, name, open }) => {
  const task = defineTask(name, { keep });
  const healthAddress = `127.0.0.1:${await freePort()}`;
  let client, controller;
  const app = new App().handler(task, (job) => job.client === client);
  await app.stop();
  await app.run(q);
  await app.run(q, { signal: AbortSignal.abort() });
  for (const stop of [() => app.stop(), () => controller.abort(), () => client.close()]) {
    client = await open();
    controller = new AbortController();
    const running = app.run(client, { healthAddress, signal: controller.signal });
    await assert.rejects(app.runUntilEmpty(q), /already running/);
    assert.throws(() => app.handler(defineTask("late", { keep }), pass), /"late" before the app runs/);
    assert.equal(await (await q.task(task).submit(null)).result(), true);
    await Promise.all([stop(), running]);
    assert.deepEqual(await app.health(), NOT_RUNNING);
    await app.stop();
  }
  await assert.rejects(app.run(client), { name: "ClosedError" });
});

nodeTest("a second stop can shorten the grace", async ({ q, name }) => {
  const task = defineTask(name, { keep });
  const handle = await q.task(task).submit(null);
  const app = new App().handler(task, (job) => {
    void app.stop();
    void app.stop({ grace: 0 });
    return aborted(job.signal);
  });
  await app.run(q, { grace: Infinity });
  const { state, failures } = await handle.info();
  assert.deepEqual([state, failures], ["ready", 0]);
});

nodeTest("a test gets the error itself, unless a retry has succeeded", async ({ q, name }) => {
  const task = defineTask(name, { keep });
  const error = new RangeError("down");
  const app = new App().handler(task, (job) => {
    if (job.failures < job.data) throw error;
  });
  // The second job with this key makes the run wait for the retry of the first.
  for (const failures of [1, 0]) await q.task(task).submit(failures, { key: "k" });
  await app.runUntilEmpty(q);
  await q.task(task).submit(99);
  await app.runUntilEmpty(q, { throwErrors: false });
  await q.task(task).submit(99);
  await assert.rejects(app.runUntilEmpty(q), (thrown) => thrown === error);
});

nodeTest("the outcome of a pending result waits for its reply", async ({ q, name, open, proxy }) => {
  const watched = await proxy();
  const task = defineTask(name, { keep });
  const handle = await q.task(task).submit(null);
  const outcomes = [];
  const app = new App().handler(task, (job) => {
    job.onOutcome((error) => outcomes.push(error?.name));
    watched.mode = "silent";
  });
  void app.run(await open(watched.url));
  await poll("a FETCH after the commit", () => /RESULT.*FETCH/s.test(watched.sent));
  assert.deepEqual(outcomes, []);
  await app.stop({ grace: 0 });
  assert.deepEqual(outcomes, ["JobLostError"]);
  assert.notEqual(await handle.state(), "done");
  watched.mode = "pass";
  watched.cut();
});

nodeTest(
  "a result does not wait behind a handler that blocks the loop",
  async ({ q, name, program, stored }) => {
    await q.publishMany(name, Array(100).fill(1));
    program(`
    import { readSync } from "node:fs";
    let jobs = 0;
    const task = quorate.defineTask(name, { keep: 60_000 });
    await new quorate.App().handler(task, () => ++jobs === 100 && readSync(0, Buffer.alloc(1))).run(q);`);
    await poll("99 results", async () => (await stored()) === 1);
  },
);

nodeTest("200 tasks give no warning, and the process exits after a stop", async ({ program }) => {
  const child = program(`
    const warnings = [];
    process.on("warning", ({ message }) => warnings.push(message));
    console.warn = (...parts) => warnings.push(parts);
    const [app, controller, seen] = [new quorate.App(), new AbortController(), new Set()];
    for (let number = 0; number < 200; number++) {
      const task = quorate.defineTask(name + number, { keep: 60_000 });
      app.handler(task, () => seen.add(number).size === 200 && controller.abort(), { timeLimit: 3_600_000 });
      app.schedule(task, "often", { every: 1000, body: null });
    }
    await app.run(q, { concurrency: 8, healthAddress: "127.0.0.1:0", signal: controller.signal });
    console.log(JSON.stringify(warnings));`);
  assert.deepEqual([await child.line(), await child.ended], ["[]", [0, null]]);
});

nodeTest("a handler lends its slot while it waits for results", async ({ q, name }) => {
  const [orders, parts] = ["orders", "parts"].map((it) => defineTask(`${name}-${it}`, { keep }));
  const app = new App().handler(parts, (job) => job.data * 2);
  app.handler(orders, async (job) => {
    const handles = await Promise.all(job.data.map((it) => q.task(parts).submit(it, { key: "in turn" })));
    return await Promise.all(handles.map((handle) => handle.result()));
  });
  const running = app.run(q);
  const order = await q.task(orders).submit([1, 2, 3, 4, 5, 6, 7, 8]);
  assert.deepEqual(await order.result({ timeout: 60_000 }), [2, 4, 6, 8, 10, 12, 14, 16]);
  await app.stop();
  await running;
});
