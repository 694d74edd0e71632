// The worker processes of calls-and-jobs.mjs: `empty-jobs.mjs KIND PORT QUEUE CONCURRENCY STEP`.
//
// At the first job, and then after each STEP jobs, a worker prints its progress as a line of JSON.

import { createRequire } from "node:module";
import { Client } from "quorate";

const [kind, port, queue, concurrency, step] = process.argv.slice(2);
const options = { concurrency: Number(concurrency) };
let jobs = 0;

async function handle() {
  if (jobs++ % Number(step) !== 0) return;
  // Only the measurement of memory exposes the collector.
  globalThis.gc?.();
  const { user, system } = process.cpuUsage();
  const memory = globalThis.gc && process.memoryUsage();
  console.log(JSON.stringify({ jobs: jobs - 1, ms: performance.now(), cpuMicros: user + system, memory }));
}

if (kind === "quorate") {
  await new Client(`quorate://127.0.0.1:${port}`).worker(queue, handle, options).run();
} else {
  const { Worker } = createRequire(import.meta.url)("bullmq");
  new Worker(queue, handle, { ...options, connection: { host: "127.0.0.1", port: Number(port) } });
}
