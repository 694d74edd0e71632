// Measures jobs of ten empty steps on three nodes, in turn with three nodes of Restate.
//
//   npm run build
//   npm install --no-save --ignore-scripts @restatedev/restate-server@1.8 @restatedev/restate-sdk@1
//   unshare -rn sh -c 'ip link set lo up && node benchmarks/durable-steps.mjs SERVER'
//
// Restate checks for updates at each start, so this script runs only where loopback is the only
// network. Options:
//
//   --at-a-time 1,16,128   the numbers of callers, of which each waits for one job at a time
//   --rounds 3 --seconds 3 --warmup 1
//   --baseline SERVER      a further quorate-server
//   --partitions 1         the partitions of Restate; its own default is 24
//   --modules DIRECTORY    where Restate's packages were installed, if not here
//
// One process has the callers, and another the handlers. Each result is checked. The data is in
// TMPDIR. Figures are medians of the rounds, and a ratio is the median of those within a round.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import { Client } from "quorate";
import { freePort, start, startCluster } from "../tests/nodes.mjs";
import { checkRequirements, connectToRestate, serveForRestate, startRestate } from "./restate.mjs";
import { leaderOf, median, printRow } from "./support.mjs";

const STEPS = 10;

/** `step` is the library's function for a durable step. */
async function runSteps(number, step) {
  for (let index = 0; index < STEPS; index++) number += await step(`step ${index}`, () => 1);
  return number;
}

const HANDLERS = {
  quorate(port, topic, concurrency) {
    const handler = (job) => runSteps(job.data, (name, action) => job.step(name, action));
    const options = { json: true, concurrency: Number(concurrency) };
    return new Client(`quorate://127.0.0.1:${port}`).worker(topic, handler, options).run();
  },
  restate(port, modules) {
    const handler = (context, number) => runSteps(number, (name, action) => context.run(name, action));
    serveForRestate(modules, Number(port), handler);
  },
};

function startHandlers(library, ...args) {
  const child = start(process.execPath, [fileURLToPath(import.meta.url), `--handlers=${library}`, ...args]);
  return () => child.kill("SIGKILL");
}

async function openQuorate(title, server, concurrency) {
  const [port, topic] = [await leaderOf(await startCluster(server, { size: 3 })), randomUUID()];
  const stopHandlers = startHandlers("quorate", port, topic, concurrency);
  const q = new Client(`quorate://127.0.0.1:${port}`);
  const call = async (number) => (await q.submit(topic, number, { json: true })).result();
  return { title, call, close: () => q.close().finally(stopHandlers) };
}

async function openRestate({ modules, partitions }) {
  const [cluster, port] = [await startRestate(modules, Number(partitions)), await freePort()];
  const stopHandlers = startHandlers("restate", port, modules);
  const { call, close } = await connectToRestate(cluster, port);
  return { title: `Restate ${cluster.version}`, call, close: () => Promise.all([close(), stopHandlers()]) };
}

/** Returns jobs per second, and the median and the 99th percentile in ms. */
async function load(call, callers, seconds) {
  const [times, begunAt] = [[], performance.now()];
  let sent = 0;
  const caller = async () => {
    do {
      const [number, at] = [sent++, performance.now()];
      assert.equal(await call(number), number + STEPS);
      times.push(performance.now() - at);
    } while (performance.now() < begunAt + 1000 * seconds);
  };
  await Promise.all(Array.from({ length: callers }, caller));
  const rate = (1000 * sent) / (performance.now() - begunAt);
  times.sort((a, b) => a - b);
  return [rate, times[sent >> 1], times[Math.floor(0.99 * sent)]];
}

async function measure(sides, callers, { rounds, seconds, warmup }) {
  const figures = sides.map(() => []);
  for (const { call } of sides) await load(call, callers, warmup);
  for (let round = 0; round < rounds; round++) {
    for (const [index, { call }] of sides.entries()) figures[index].push(await load(call, callers, seconds));
  }
  console.log(
    `\nJobs of ${STEPS} steps, ${callers} at a time. The ratio is Quorate's rate to that of the row`,
  );
  printRow("", "jobs/s", "p50 ms", "p99 ms", "lowest/s", "highest/s", "ratio");
  for (const [index, { title }] of sides.entries()) {
    const columns = [0, 1, 2].map((column) => figures[index].map((round) => round[column]));
    const ratios = columns[0].map((rate, round) => figures[0][round][0] / rate);
    printRow(title, ...columns.map(median), Math.min(...columns[0]), Math.max(...columns[0]), median(ratios));
  }
}

async function compare(server, options) {
  const counts = options["at-a-time"].split(",").map(Number);
  if (![...counts, options.rounds, options.partitions].map(Number).every((n) => Number.isInteger(n) && n > 0))
    throw new Error("give whole numbers above 0 as --at-a-time, --rounds and --partitions");
  if (!(options.seconds > 0 && options.warmup >= 0))
    throw new Error("give numbers of seconds as --seconds and --warmup");
  checkRequirements();
  const sides = [await openQuorate("Quorate", server, Math.max(...counts)), await openRestate(options)];
  if (options.baseline) sides.push(await openQuorate("baseline", options.baseline, Math.max(...counts)));
  for (const callers of counts) await measure(sides, callers, options);
  await Promise.all(sides.map((side) => side.close()));
}

const text = (value) => ({ type: "string", default: value });
const options = {
  "at-a-time": text("1,16,128"),
  rounds: text("3"),
  seconds: text("3"),
  warmup: text("1"),
  partitions: text("1"),
  modules: text(fileURLToPath(new URL("..", import.meta.url))),
  baseline: { type: "string" },
  handlers: { type: "string" },
};
const { values, positionals } = parseArgs({ options, allowPositionals: true });
if (values.handlers) await HANDLERS[values.handlers](...positionals);
else if (positionals.length === 1) await compare(positionals[0], values);
else throw new Error("give the path of quorate-server");
