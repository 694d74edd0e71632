// Measures this client beside ioredis, in turn, or the memory of a worker. results.mjs times jobs.
//
//   npm run build && npm install --no-save ioredis@6
//   node benchmarks/calls-and-jobs.mjs ../../target/release/quorate-server [--memory [--jobs N]]
//
// Calls: one client sends one call at a time to the leader of three nodes, which ioredis uses too.
// All figures are medians, and CPU is that of the client.
// With --memory, one worker runs many empty jobs instead. That does not need ioredis.

import { randomUUID } from "node:crypto";
import { createRequire } from "node:module";
import { parseArgs } from "node:util";
import { connect } from "quorate";
import { start, startCluster } from "../tests/nodes.mjs";
import { leaderOf, median, printRow } from "./support.mjs";

const MS_FOR_EACH_CALL = 10_000;
const CALLS_IN_A_TURN = 5;
const MEMORY_STEPS = 10;
const BATCH = 2000;
const VALUE = "x".repeat(100);

const require = createRequire(import.meta.url);

/** Lets both sides take short turns, so that a change of the machine's speed hits both. */
async function compareCalls(title, ...calls) {
  const [ours, theirs] = calls.map((call) => ({ call, times: [], cpu: [] }));
  for (const until = performance.now() + MS_FOR_EACH_CALL; performance.now() < until;) {
    for (const { call, times, cpu } of [ours, theirs]) {
      const before = process.cpuUsage();
      for (let count = 0; count < CALLS_IN_A_TURN; count++) {
        const begunAt = performance.now();
        await call();
        times.push((performance.now() - begunAt) * 1000);
      }
      const { user, system } = process.cpuUsage(before);
      cpu.push((user + system) / CALLS_IN_A_TURN);
    }
  }
  const cells = [ours.times, ours.cpu, theirs.times, theirs.cpu].map(median);
  printRow(title, ...cells, cells[0] / cells[2]);
}

async function measureCalls(port) {
  const Redis = require("ioredis");
  const [q, redis] = [await connect(`quorate://127.0.0.1:${port}`), new Redis(port, "127.0.0.1")];
  console.log(
    `Calls, beside ioredis ${require("ioredis/package.json").version}. Goal: a ratio of at most 1.2`,
  );
  printRow("microseconds", "quorate", "CPU", "ioredis", "CPU", "ratio");
  await compareCalls(
    "SET",
    () => q.set("key", VALUE),
    () => redis.set("key", VALUE),
  );
  await compareCalls(
    "lock cycle",
    async () => (await q.lock("lock")).release(),
    async () => {
      const token = await redis.call("LOCK", "lock", "OWNER", randomUUID(), "TTL", 30_000, "WAIT", 30_000);
      await redis.call("UNLOCK", "lock", "TOKEN", token);
    },
  );
  await Promise.all([q.close(), redis.quit()]);
}

// At its first job, and after each step, the worker prints its memory.
const WORKER = `
const [library, url, step] = process.argv.slice(1);
let jobs = 0;
async function handle() {
  if (jobs++ % step !== 0) return;
  gc();
  console.log(JSON.stringify(process.memoryUsage()));
}
new (require(library).Client)(url).worker("jobs", handle, { concurrency: 8 }).run();`;

async function measureMemory(port, jobs) {
  const url = `quorate://127.0.0.1:${port}`;
  const step = Math.ceil(jobs / MEMORY_STEPS);
  const q = await connect(url);
  for (let rest = step * MEMORY_STEPS + 1; rest > 0; rest -= BATCH)
    await q.publishMany("jobs", Array(Math.min(BATCH, rest)).fill(""));
  await q.close();
  const worker = start(process.execPath, [
    "--expose-gc",
    "-e",
    WORKER,
    require.resolve("quorate"),
    url,
    step,
  ]);
  printRow("jobs", "RSS MiB", "heap MiB", "bytes MiB");
  for (let line = 0; line <= MEMORY_STEPS; line++) {
    const { rss, heapUsed, arrayBuffers } = JSON.parse(await worker.line());
    printRow(String(line * step), ...[rss, heapUsed, arrayBuffers].map((bytes) => bytes / 2 ** 20));
  }
  worker.kill("SIGKILL");
}

const options = { memory: { type: "boolean" }, jobs: { type: "string", default: "1000000" } };
const { values, positionals } = parseArgs({ options, allowPositionals: true });
if (positionals.length !== 1) throw new Error("give the path of quorate-server");
try {
  if (!values.memory) require.resolve("ioredis");
} catch {
  throw new Error("install ioredis first: npm install --no-save ioredis@6");
}
const leader = await leaderOf(await startCluster(positionals[0], { size: 3 }));
if (values.memory) {
  await measureMemory(leader, Number(values.jobs));
} else {
  await measureCalls(leader);
}
