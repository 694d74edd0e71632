// The examples of the README and of examples.md run. The test of the installation checks their types.

import assert from "node:assert/strict";
import typescript from "typescript";
import { App, connect, defineTask, Transaction } from "quorate";
import { instrument } from "quorate/opentelemetry";
import { z } from "zod";
import { environment, poll, start, startCluster } from "./nodes.mjs";
import { examples, nodeTest, PACKAGE, server } from "./support.mjs";

function runExample(source, given) {
  const names = { App, app: new App(), defineTask, z, ...given };
  const wrapped = `async function example({ ${Object.keys(names)} }) {{\n${source}\n}}`;
  const compiled = typescript.transpile(wrapped, { target: "esnext" });
  return new Function(`${compiled}; return example;`)()(names);
}

const [
  connecting,
  hashes,
  prefixes,
  locks,
  named,
  workers,
  results,
  steps,
  steering,
  hooks,
  schedules,
  elections,
  ...others
] = examples("ts");
assert.deepEqual(others, []);

nodeTest("the first example", async ({ open }) => {
  const { url } = await startCluster(server(), { shards: 4 });
  const q = await open(url);
  const source = examples("js")[0].replace("quorate://127.0.0.1", url);
  const child = start(process.execPath, ["--input-type=module", "-e", source], {
    cwd: PACKAGE,
    env: environment,
  });
  assert.equal((await q.fetch("{images}emails", { wait: 60_000 }))[0].text(), '"done"');
  child.kill("SIGINT");
  assert.deepEqual([await child.ended, await q.get("invoice:7")], [[0, null], "paid"]);
});

nodeTest("the example of a connection", async () => {
  const { url, caFile } = await startCluster(server(), { isSecure: true });
  let client;
  const source = connecting.replace(/quorates:[^"]+/, url).replace("ca.pem", caFile);
  await runExample(source, { connect: async (...args) => (client = await connect(...args)) });
  await assert.rejects(client.get("key"), { name: "ClosedError" });
});

nodeTest("the example of a hash", async ({ q }) => {
  const controller = new AbortController();
  const names = {
    q,
    Transaction,
    signal: controller.signal,
    console: { log: (line) => controller.abort(line) },
  };
  assert.deepEqual(await runExample(hashes, names).catch((line) => line), { host: "db2" });
});

nodeTest("the example of a prefix", async ({ q }) => {
  const controller = new AbortController();
  const lines = [];
  const log = (...line) => lines.push(line) === 2 && controller.abort();
  await assert.rejects(runExample(prefixes, { q, signal: controller.signal, console: { log } }), {
    name: "AbortError",
  });
  const settings = new Map([["config/uploads", "5"]]);
  assert.deepEqual(lines, [[settings], [settings, []]]);
});

nodeTest("the example of a lock", async ({ q }) => {
  await runExample(locks, { q, parts: [1, 2], render: async (part) => `page ${part}` });
  assert.equal(await q.get("report:2"), "page 2");
  assert(await q.tryLock("report"));
});

nodeTest("the example of a worker", async ({ q, stored, warnings }) => {
  const controller = new AbortController();
  await q.publishMany("{bank}deposits", Array(100).fill(2));
  const ended = runExample(workers, { q, signal: controller.signal });
  await poll("all jobs are done", async () => (await stored("{bank}deposits")) === 0);
  controller.abort();
  await ended;
  assert.deepEqual(
    [await q.get("{bank}balance"), await q.leader("{bank}balance"), warnings],
    ["200", null, []],
  );
});

nodeTest("the examples of steering, hooks and results", async ({ q }) => {
  const lines = [];
  const names = { q, instrument, console: { log: (line) => lines.push(line) } };
  const job = await q.submit("reports", "");
  await q.nack((await q.fetch("reports"))[0], { dead: true, reason: "TimeoutError" });
  await runExample(steering, names);
  assert.deepEqual([await job.state(), await job.cancel()], ["ready", true]);
  for (const source of [hooks, results]) await runExample(source, names);
  assert.deepEqual(lines, ["shop", { words: 2 }]);
});

nodeTest("the example of a task", async ({ q }) => {
  const [lines, payments] = [[], []];
  const names = { q, pay: (order) => payments.push(order), console: { log: (...line) => lines.push(line) } };
  await runExample(named, names);
  assert.deepEqual([lines[0], lines[1].slice(0, 2)], [["done"], ["order:17", "done"]]);
  await runExample(named, names);
  assert.deepEqual(payments, ["17"]);
});

nodeTest("the example of steps", async ({ q, warnings }) => {
  const controller = new AbortController();
  const ended = runExample(steps, { q, signal: controller.signal });
  const handle = await q.task(defineTask("expenses", { keep: 1000 })).submit(null);
  await poll("the wait", async () => (await handle.info()).waitsFor === "inbox");
  await handle.timeOutReceive();
  const { askedAt, answer } = await handle.result();
  assert.deepEqual([typeof askedAt, answer, warnings], ["number", "nobody has answered", []]);
  controller.abort();
  await ended;
});

nodeTest("the example of schedules", async ({ q }) => {
  const app = new App();
  const ended = runExample(schedules, { app, q });
  const state = JSON.parse(await poll("the schedule", () => q.get("chores{chores}:schedule:report")));
  const time = new Date(state.next).toLocaleTimeString("de", { timeZone: "Europe/Berlin" });
  assert.equal(time, "03:00:00");
  await Promise.all([app.stop(), ended]);
});

nodeTest("the example of an election", async ({ q }) => {
  const controller = new AbortController();
  const lead = (options) => q.set("led", "yes", options);
  const names = { q, lead, signal: controller.signal, console: { log: (line) => controller.abort(line) } };
  await assert.rejects(runExample(elections, names), (line) => String(line) === "10.0.0.7:8080");
  assert.deepEqual(
    [await q.get("led"), await q.members("api"), await q.leader("scheduler")],
    ["yes", [], null],
  );
});
