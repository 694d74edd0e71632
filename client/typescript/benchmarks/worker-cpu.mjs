// Compares the CPU time that a worker needs for empty jobs and steps with that of another build, in turn.
//
//   node benchmarks/worker-cpu.mjs ../../target/release/quorate-server OTHER_CHECKOUT/client/typescript/dist

import { randomUUID } from "node:crypto";
import { resolve } from "node:path";
import { fileURLToPath } from "node:url";
import { parseArgs } from "node:util";
import { connect } from "quorate";
import { run, startCluster } from "../tests/nodes.mjs";
import { median, printRow } from "./support.mjs";

const BATCH = 2000;
const LOADS = {
  "empty job": { jobs: 100_000, steps: 0 },
  "empty step": { jobs: 4000, steps: 10 },
};

// The first fifth of the jobs warms the compiler up.
const WORKER = `
const [library, url, topic, jobs, steps] = process.argv.slice(1).map((word) => Number(word) || word);
let [count, before] = [0];
async function handle(job) {
  if (++count === jobs / 5) before = process.cpuUsage();
  if (count === jobs) {
    const { user, system } = process.cpuUsage(before);
    console.log((user + system) / (0.8 * jobs * Math.max(steps, 1)));
    worker.stop();
  }
  for (let step = 0; step < steps; step++) await job.step("step " + step, () => step);
}
const worker = new (require(library).Client)(url).worker(topic, handle, { concurrency: 100 });
worker.run();`;

async function microsOf(library, url, { jobs, steps }) {
  const [q, topic] = [await connect(url), `jobs-${randomUUID()}`];
  for (let rest = jobs; rest > 0; rest -= BATCH) await q.publishMany(topic, Array(BATCH).fill(""));
  await q.close();
  return Number((await run(process.execPath, ["-e", WORKER, library, url, topic, jobs, steps])).stdout);
}

const options = { rounds: { type: "string", default: "7" } };
const { values, positionals } = parseArgs({ options, allowPositionals: true });
if (positionals.length !== 2) throw new Error("give the path of quorate-server, and the other build's dist");
const { url } = await startCluster(positionals[0]);
const libraries = [fileURLToPath(new URL("../dist", import.meta.url)), resolve(positionals[1])];
printRow("CPU in µs", "this", "other", "ratio");
for (const [title, load] of Object.entries(LOADS)) {
  const times = [[], []];
  for (let round = 0; round < Number(values.rounds); round++) {
    for (const side of round % 2 ? [1, 0] : [0, 1])
      times[side].push(await microsOf(libraries[side], url, load));
  }
  printRow(title, ...times.map(median), median(times[0].map((time, round) => time / times[1][round])));
}
