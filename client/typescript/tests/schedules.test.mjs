// Schedules: each time gives one job, also together with the Python client.

import assert from "node:assert/strict";
import { environment, poll, start } from "./nodes.mjs";
import { nodeTest, PACKAGE } from "./support.mjs";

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

nodeTest("a foreign value in the key is named", async ({ q, name }) => {
  for (const value of ["text", '{"rule": {"every": 0}, "next": 1}', '{"rule": {"cron": "*"}, "next": 1}']) {
    await q.set(keyOf(name, "schedule"), value);
    await assert.rejects(startWorker(q, name, 1000, []).ended, /delete it/);
  }
  assert.throws(() => q.worker("a}b", () => {}).schedule("s", { every: 1 }), /proper \{tag\}/);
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
