// Schedules: each time gives one job, also together with the Python client.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { makeRule, nextTime } from "../dist/rules.js";
import { environment, poll, start } from "./nodes.mjs";
import { aborted, nodeTest, PACKAGE } from "./support.mjs";

const keyOf = (name, kind) => `${name}{${name}}:${kind}:s`;

function startWorker(q, name, every, times) {
  const worker = q.worker(name, (job) => times.push(Date.parse(job.text()))).schedule("s", { every });
  return Object.assign(worker, { ended: worker.run() });
}

nodeTest("several workers run each time once, and not early", async ({ name, open }) => {
  const times = [];
  for (let count = 0; count < 3; count++) startWorker(await open(), name, 100, times);
  await poll("six jobs", () => times.length >= 6);
  assert.equal(new Set(times).size, times.length);
  assert(times.every((time) => time % 100 === 0 && time <= Date.now() + 5));
});

nodeTest("the times of an outage give one job", async ({ q, name }) => {
  await q.set(keyOf(name, "schedule"), '{"next": 1000, "rule": {"every": 100}}');
  const [begunAt, times] = [Date.now(), []];
  startWorker(q, name, 100, times);
  await poll("two jobs", () => times.length >= 2);
  assert(times[0] === 1000 && times[1] > begunAt);
});

nodeTest("a new rule replaces the old one, and a missing tick is restored", async ({ q, name, stored }) => {
  const times = [];
  startWorker(q, name, 365 * 86_400_000, times);
  await poll("the first tick", () => stored(keyOf(name, "ticks")));
  startWorker(q, name, 300, times);
  await poll("two jobs", () => times.length >= 2);
  await poll("the next tick is deleted", async () => (await q.call("PURGE", [keyOf(name, "ticks")])) === 2);
  const deletedAt = Date.now();
  await poll("a later job", () => times.at(-1) > deletedAt + 300);
  assert.deepEqual(JSON.parse(await q.get(keyOf(name, "schedule"))).rule, { every: 300 });
});

nodeTest("a run that other time-zone data has planned is not repeated", async ({ q, name, stored }) => {
  const own = new Date(Math.floor(Date.now() / 60_000) * 60_000 + 3_600_000);
  const rule = makeRule({
    cron: `${own.getUTCMinutes()} ${own.getUTCHours()} * * *`,
    timezone: "Africa/Abidjan",
  });
  const tomorrow = own.getTime() + 86_400_000;
  // The other data is an hour early: for today's run, and then for tomorrow's.
  for (const [topic, next, expected, jobs] of [
    [`${name}-a`, Date.now(), tomorrow, 1],
    [`${name}-b`, tomorrow - 3_600_000, tomorrow - 3_600_000, 0],
  ]) {
    await q.set(keyOf(topic, "schedule"), JSON.stringify({ rule, next }));
    await q.pauseTopic(topic);
    void q
      .worker(topic, () => {})
      .schedule("s", rule)
      .run();
    await poll("the next tick", async () => {
      for await (const tick of q.jobs(keyOf(topic, "ticks"))) if (Number(tick.body) === expected) return true;
    });
    const [schedule] = await q.schedules(topic);
    assert.deepEqual([schedule.next.getTime(), await stored(topic)], [expected, jobs]);
  }
});

nodeTest("a foreign value in the key is named", async ({ q, name }) => {
  for (const value of ["text", '{"rule": {"every": 0}, "next": 1}', '{"rule": {"cron": "*"}, "next": 1}']) {
    await q.set(keyOf(name, "schedule"), value);
    await assert.rejects(startWorker(q, name, 1000, []).ended, /delete it/);
  }
  assert.throws(() => q.worker("a}b", () => {}).schedule("s", { every: 1 }), /needs a tag/);
});

test("cron expressions and zones follow the table of all libraries", () => {
  const table = JSON.parse(readFileSync(`${PACKAGE}/../../tests/data/cron.json`));
  for (const { cron, stored, times, timezone = "UTC", after = table.after } of table.examples) {
    const rule = makeRule({ cron, timezone });
    let time = Date.parse(after);
    assert.deepEqual(
      [rule.cron, times.map(() => (time = nextTime(rule, time)))],
      [stored, times.map(Date.parse)],
      cron,
    );
  }
  for (const cron of table.refused) assert.throws(() => makeRule({ cron }), /invalid/, cron);
  const stored = (timezone) => makeRule({ cron: "@daily", timezone }).timezone;
  table.zones.forEach(stored);
  assert.deepEqual(
    ["PST", "JST", "utc", "Europe/berlin", "america/new_york", "America/Port_Of_Spain"].map(stored),
    [
      "America/Los_Angeles",
      "Asia/Tokyo",
      "UTC",
      "Europe/Berlin",
      "America/New_York",
      "America/Port_of_Spain",
    ],
  );
  for (const name of [...Intl.supportedValuesOf("timeZone"), "Asia/Kolkata", "Europe/Kyiv", "America/Nuuk"])
    assert.equal(stored(name), name);
  for (const timezone of table.refused_zones)
    assert.throws(() => makeRule({ cron: "@daily", timezone }), /time zone/);
});

nodeTest("a schedule goes on after a clock was a day ahead", async ({ q, name }) => {
  const times = [];
  startWorker(q, name, 100, times);
  await poll("a job", () => times.length);
  await q.set(keyOf(name, "schedule"), JSON.stringify({ rule: { every: 100 }, next: times[0] + 86_400_000 }));
  const setAt = Date.now();
  await poll("a later job", () => times.at(-1) > setAt + 100);
  assert.equal(new Set(times).size, times.length);
});

nodeTest("without overlap, one job runs and one waits", async ({ q, name, stored }) => {
  let calls = 0;
  const worker = q.worker(name, (job) => ++calls && aborted(job.signal), { concurrency: 4, grace: 0 });
  worker.schedule("s", { every: 50, overlap: false }).run();
  await poll("a job runs", () => calls);
  const states = new Set();
  await poll("ten periods", async () => states.add(await q.get(keyOf(name, "schedule"))).size > 10);
  assert.deepEqual([calls, await stored()], [1, 2]);
});

nodeTest("schedules are listed and removed", async ({ q, name, stored }) => {
  const topic = `${name}[*]`;
  const worker = q
    .worker(topic, () => {})
    .schedule("s", { every: 1e10 })
    .schedule("a", { cron: "@yearly" });
  worker.run();
  await poll("two schedules", async () => (await q.schedules(topic)).length === 2);
  await worker.stop();
  const yearly = {
    name: "a",
    cron: "0 0 1 1 *",
    timezone: "UTC",
    next: new Date(Date.UTC(new Date().getUTCFullYear() + 1)),
  };
  assert.deepEqual(await q.schedules(topic), [
    yearly,
    { name: "s", every: 1e10, next: new Date(Math.ceil(Date.now() / 1e10) * 1e10) },
  ]);
  assert.deepEqual([await q.removeSchedule(topic, "s"), await q.removeSchedule(topic, "s")], [true, false]);
  assert.deepEqual([await q.schedules(topic), await stored(keyOf(topic, "ticks"))], [[yearly], 0]);
});

nodeTest("the tick of a dropped schedule expires", async ({ q, name, stored }) => {
  const times = [];
  const worker = startWorker(q, name, 100, times);
  await poll("a job", () => times.length);
  await worker.stop();
  await poll("no tick is left", async () => (await stored(keyOf(name, "ticks"))) === 0);
});

const PYTHON = `
import sys, quorate
q, name = quorate.connect(), sys.argv[1]
print(q.leader(name).address)
with q.campaign(name, "python 1"):
    worker = q.worker(name)(lambda job: job.transaction.publish(name + ":log", b"python " + job.body))
    worker.schedule("s", every=0.1)
    worker.run()
`;

nodeTest("Python shares an election and a schedule", async ({ t, q, url, name, untilLock }) => {
  const log = [];
  q.worker(`${name}:log`, (job) => log.push(job.text().split(" "))).run();
  const count = (language) => log.filter(([who]) => who === language).length;
  const handle = (job) => job.transaction.publish(`${name}:log`, `node ${job.text()}`);
  const worker = q.worker(name, handle).schedule("s", { every: 100 });
  const lock = await q.campaign(name, "node 1");
  const env = { ...environment, QUORATE_URL: url };
  const python = start("python3", ["-Bu", "-c", PYTHON, name], { cwd: `${PACKAGE}/../python`, env });
  t.after(() => python.kill("SIGKILL"));
  assert.equal(await python.line(), "node 1");
  await untilLock(1, 1);
  await lock.release();
  assert.equal((await q.leader(name)).address, "python 1");

  await poll("Python runs the schedule alone", () => count("python") >= 2);
  worker.run();
  const alone = count("python");
  await poll("both run it", () => count("node") >= 2 && count("python") >= alone + 2);
  python.kill("SIGTERM");
  await q.campaign(name, "node 2");
  const together = count("node");
  await poll("Node.js runs it alone", () => count("node") >= together + 3);
  const times = log.map(([, time]) => time);
  assert.equal(new Set(times).size, times.length);
  for (const time of times) assert.match(time, /^[\d-]{10}T[\d:]{8}\.\d00\+00:00$/);
});

nodeTest("a schedule needs a body that fits, and a boolean as overlap", async ({ q, name }) => {
  let size;
  const worker = q.worker(name, (job) => (size = job.body.length));
  const add = (options) => worker.schedule("s", { every: 1000, ...options });
  const body = "é".repeat(4 * 2 ** 20);
  assert.throws(() => add({ body: `${body}x` }), /UsageError.*8 MiB/);
  for (const overlap of ["no", 0, null]) assert.throws(() => add({ overlap }), /TypeError: overlap/);
  add({ body, overlap: false }).run();
  assert.equal(await poll("a job", () => size), 8 * 2 ** 20);
});

nodeTest("a huge interval is listed with a valid date", async ({ q, name }) => {
  for (const [every, next] of [
    [1e15, 1e15],
    [Number.MAX_SAFE_INTEGER, 8.64e15],
  ]) {
    startWorker(q, name + every, every, []);
    const listed = await poll("the schedule", async () => (await q.schedules(name + every))[0]);
    assert.deepEqual([listed.every, listed.next.getTime()], [every, next]);
  }
});
