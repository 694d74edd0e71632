// Measures an app whose jobs have names, results and a history, in turn with BullMQ that keeps its jobs.
//
//   npm run build && npm install --no-save ioredis@6 bullmq@6
//   node benchmarks/results.mjs ../../target/release/quorate-server [--rounds 3] [--seconds 1.5] [--finished 0]
//
// Submit: 64 callers each store one job at a time, while no worker runs.
// Drain: one worker process runs that backlog, for at most --seconds. A job counts when its result is stored.
// Result: each caller submits a job, waits for its result, and checks it. The worker has 64 handlers.
//
// Bodies and results are small JSON objects. Each job has a random name, and is kept for a week.
// BullMQ uses a redis-server with `appendfsync always`; Quorate one node, and the leader of three.
// The data is in TMPDIR. Figures are medians, after one round that warms up. CPU is that of the worker's
// process for a drain, and otherwise that of the callers' process.
//
// With --finished, the two sides are a new cluster of three nodes, and one whose task already keeps that many
// finished jobs. This needs no BullMQ. Each node needs about 1 GiB of memory for ten million jobs.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { createRequire } from "node:module";
import { createInterface } from "node:readline";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import { App, connect, defineTask } from "quorate";
import { ask, start, startCluster } from "../tests/nodes.mjs";
import { leaderOf, median, printRow, startRedis } from "./support.mjs";

const CALLERS = 64;
const HANDLERS = [1, 8, 64];
const WARM_UP_MS = 500;
const KEEP_MS = 7 * 86_400_000;
const EVENTS_MAX = 2 ** 26;
const FILL_BATCH = 1000;

const require = createRequire(import.meta.url);
const double = async ({ data }) => ({ twice: 2 * data.number });
const redisAt = (port) => ({ connection: { host: "127.0.0.1", port } });

// `work` returns the function that stops its worker.
const LIBRARIES = {
  quorate: {
    async work({ port, queue, concurrency }, onStored) {
      const q = await connect(`quorate://127.0.0.1:${port}`);
      const app = new App().handler(defineTask(queue, { keep: KEEP_MS }), (job) => {
        job.onOutcome((error) => error ?? onStored());
        return double(job);
      });
      void app.run(q, { concurrency });
      return () => q.close();
    },
    async open(port, queue) {
      const q = await connect(`quorate://127.0.0.1:${port}`);
      const task = q.task(defineTask(queue, { keep: KEEP_MS }));
      return {
        submit: (data) => task.submit(data, { name: randomUUID() }),
        resultOf: (job) => job.result(),
        close: () => q.close(),
      };
    },
  },
  bullmq: {
    work({ port, queue, concurrency }, onStored) {
      const options = { ...redisAt(port), concurrency, removeOnComplete: { age: KEEP_MS / 1000 } };
      const worker = new (require("bullmq").Worker)(queue, double, options).on("completed", onStored);
      return () => worker.close();
    },
    async open(port, name, readsResults) {
      const { Queue, QueueEvents } = require("bullmq");
      const queue = new Queue(name, redisAt(port)).setMaxListeners(0);
      const events = readsResults ? new QueueEvents(name, { ...redisAt(port), lastEventId: "0" }) : undefined;
      await events?.waitUntilReady();
      return {
        submit: (data) => queue.add("double", data, { jobId: randomUUID() }),
        resultOf: (job) => job.waitUntilFinished(events),
        close: () => Promise.all([queue.close(), events?.close()]),
      };
    },
  },
};

class Meter {
  jobs = 0;
  #startedAt = performance.now();
  #cpu = process.cpuUsage();

  get elapsedMs() {
    return performance.now() - this.#startedAt;
  }

  figures() {
    const { user, system } = process.cpuUsage(this.#cpu);
    return { jobs: this.jobs, rate: (1000 * this.jobs) / this.elapsedMs, cpu: (user + system) / this.jobs };
  }
}

/** The worker process. It lasts for all rounds, so that its code stays compiled. An order of null stops. */
async function obey(library) {
  let stop;
  for await (const line of createInterface({ input: process.stdin })) {
    const order = JSON.parse(line);
    if (order) stop = await library.work(order, order.jobs ? drainReporter(order) : () => {});
    else await stop();
    if (!order?.jobs) console.log("null");
  }
}

/** The time counts from the first stored result. */
function drainReporter({ jobs, duration }) {
  let meter;
  let hasReported = false;
  return () => {
    if (meter) meter.jobs++;
    meter ??= new Meter();
    if (hasReported || (meter.jobs < jobs && meter.elapsedMs < duration)) return;
    hasReported = true;
    console.log(JSON.stringify(meter.figures()));
  };
}

async function tell({ worker }, order) {
  worker.stdin.write(`${JSON.stringify(order)}\n`);
  return JSON.parse(await worker.line());
}

/** The first call sets the queue up, and does not count. */
async function load(call, callers, duration) {
  await call(0);
  const meter = new Meter();
  const times = [];
  const caller = async () => {
    do {
      const startedAt = performance.now();
      await call(meter.jobs++);
      times.push(performance.now() - startedAt);
    } while (meter.elapsedMs < duration);
  };
  await Promise.all(Array.from({ length: callers }, caller));
  const figures = meter.figures();
  times.sort((a, b) => a - b);
  return { ...figures, p50: median(times), p99: times[Math.floor(0.99 * times.length)] };
}

function note(side, title, figures) {
  (side.loads[title] ??= []).push(figures);
}

async function measureDrain(side, concurrency, duration) {
  const queue = side.queue ?? randomUUID();
  const { submit, close } = await LIBRARIES[side.library].open(side.port, queue, false);
  const submitted = await load((number) => submit({ number }), CALLERS, duration);
  await close();
  note(side, `Submit, callers: ${CALLERS}`, submitted);
  const order = { port: side.port, queue, concurrency, jobs: submitted.jobs, duration };
  note(side, `Drain, handlers: ${concurrency}`, await tell(side, order));
  await tell(side, null);
  // The next load would otherwise begin with the rest of this backlog.
  if (side.queue) assert.match(await ask(side.port, `PURGE ${queue}`), /^:?\d+$/);
}

async function measureResults(side, callers, duration) {
  const queue = side.queue ?? randomUUID();
  await tell(side, { port: side.port, queue, concurrency: CALLERS });
  const { submit, resultOf, close } = await LIBRARIES[side.library].open(side.port, queue, true);
  const call = async (number) => assert.equal((await resultOf(await submit({ number }))).twice, 2 * number);
  note(side, `From a submit to its result, callers: ${callers}`, await load(call, callers, duration));
  await Promise.all([close(), tell(side, null)]);
}

async function measureRound(sides, duration) {
  for (const handlers of HANDLERS) for (const side of sides) await measureDrain(side, handlers, duration);
  for (const callers of [1, CALLERS]) for (const side of sides) await measureResults(side, callers, duration);
}

function printTable(sides, title) {
  const column = (side, name) => side.loads[title].map((figures) => figures[name]);
  console.log(`\n${title}`);
  printRow("", "jobs/s", "p50 ms", "p99 ms", "CPU µs", "lowest/s", "highest/s", "ratio");
  for (const side of sides) {
    const cells = ["rate", "p50", "p99", "cpu"].map((name) => median(column(side, name)) ?? "");
    const rates = column(side, "rate");
    const ratio = median(rates) / median(column(sides[0], "rate"));
    printRow(side.title, ...cells, Math.min(...rates), Math.max(...rates), ratio);
  }
}

function newSide(title, library, port) {
  const worker = start(process.execPath, [fileURLToPath(import.meta.url), `--worker=${library}`]);
  return { title, library, port, worker, loads: {} };
}

/** Uses plain commands in pipelines, because an app would need many times as long. */
async function finishJobs({ port, queue }, jobs) {
  const q = await connect(`quorate://127.0.0.1:${port}`);
  await q.call("QSET", [queue, "DEDUP", KEEP_MS, "HISTORY", EVENTS_MAX, KEEP_MS]);
  const publish = () => q.call("PUB", [queue, '{"number":1}', "NAME", randomUUID()]);
  const finish = (id) => q.call("ACK", [queue, `${id}@1`, "RESULT", 'json:{"twice":2}', "HISTORY"]);
  for (let finished = 0; finished < jobs; finished += FILL_BATCH) {
    const length = Math.min(FILL_BATCH, jobs - finished);
    const ids = await Promise.all(Array.from({ length }, publish));
    await q.call("FETCH", [queue, "COUNT", length]);
    await Promise.all(ids.map(finish));
  }
  const { events, ids } = await q.call("QINFO", [queue]);
  assert.deepEqual([events, ids], [jobs, jobs], "the nodes must have room for all finished jobs");
  await q.close();
}

async function newCluster(title, server, size) {
  return newSide(title, "quorate", await leaderOf(await startCluster(server, { size })));
}

async function sidesWithBullmq(server) {
  const bullmq = newSide(`BullMQ ${require("bullmq/package.json").version}`, "bullmq", await startRedis());
  return [bullmq, await newCluster("one node", server, 1), await newCluster("three nodes", server, 3)];
}

/** Each topic has an index of its own events. So all loads use the topic of the finished jobs. */
async function sidesWithFinishedJobs(server, jobs) {
  const sides = [];
  for (const finished of [0, jobs]) {
    const side = { ...(await newCluster(`${finished} finished`, server, 3)), queue: "jobs" };
    await finishJobs(side, finished);
    sides.push(side);
  }
  return sides;
}

async function compare(server, { rounds, seconds, finished }) {
  const jobs = Number(finished);
  const sides = jobs > 0 ? await sidesWithFinishedJobs(server, jobs) : await sidesWithBullmq(server);
  await measureRound(sides, Math.min(WARM_UP_MS, 1000 * seconds));
  for (const side of sides) side.loads = {};
  for (let round = 0; round < rounds; round++) await measureRound(sides, 1000 * seconds);
  for (const title of Object.keys(sides[0].loads)) printTable(sides, title);
  for (const { worker } of sides) worker.kill("SIGKILL");
}

const options = {
  rounds: { type: "string", default: "3" },
  seconds: { type: "string", default: "1.5" },
  finished: { type: "string", default: "0" },
  worker: { type: "string" },
};
const { values, positionals } = parseArgs({ options, allowPositionals: true });
if (values.worker) await obey(LIBRARIES[values.worker]);
else if (positionals.length === 1) await compare(positionals[0], values);
else throw new Error("give the path of quorate-server");
