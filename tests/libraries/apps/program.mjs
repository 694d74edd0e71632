// The program of TypeScript. See README.md.

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { format } from "node:util";
import { App, Client, defineTask, Reject, Retry } from "../../../client/typescript/dist/index.js";

const openGates = new Set();
const taskOf = (topic) => defineTask(topic, { keep: 3_600_000 });
const report = (event, fields) => console.log(JSON.stringify({ event, ...fields }));

console.warn = (...parts) => report("log", { level: "warning", text: format(...parts) });
console.error = (...parts) => report("log", { level: "error", text: format(...parts) });

async function untilOpen(gate, signal) {
  while (!openGates.has(gate)) await sleep(20, undefined, { signal, ref: false });
}

// A verb that returns no text has the body as its result.
const VERBS = {
  pass() {},
  nap: (_, ms) => sleep(Number(ms)),
  gate: (job, name) => untilOpen(name, job.signal),
  stuck: (_, name) => untilOpen(name),
  async crash() {
    await sleep(100);
    process.removeAllListeners("exit").exit(9);
  },
  raise: () => Promise.reject(new Error("a planned failure")),
  reject: () => Promise.reject(new Reject("a planned failure")),
  retry: () => Promise.reject(new Retry(1)),
  flaky: (job) => job.failures || VERBS.retry(),
  async twice(job) {
    await job.step("same", () => 1);
    await job.step("same", () => 2);
  },
  write: (job, key) => job.transaction.increment(key),
  lock: (job, name) => job.lock(name),
  client: (job, key) => job.client.increment(key),
  large: (_, bytes) => "x".repeat(Number(bytes)),
  spawn: async (job, topic, body) => (await job.spawn("child", taskOf(topic), body)).result(),
  follow: (job, topic, body) => job.transaction.submit(taskOf(topic), body, { unique: body }),
};

async function handle(job) {
  const { topic, data: body, attempt, failures } = job;
  const times = { scheduled_at_ms: job.scheduledAt?.getTime() ?? null, at_ms: Date.now() };
  report("began", { topic, body, attempt, failures, ...times });
  try {
    const [verb, argument, ...rest] = body.split(" ");
    const result = await VERBS[verb](job, argument, rest.join(" "));
    return typeof result === "string" ? result : body;
  } finally {
    report("ended", { topic, body });
  }
}

async function run(app, { tasks, until_empty, grace_ms, health_address, ...options }) {
  for (const { topic, concurrency, time_limit_ms, lease_ms, every_ms } of tasks) {
    app.handler(taskOf(topic), handle, { concurrency, timeLimit: time_limit_ms, lease: lease_ms });
    if (every_ms) app.schedule(taskOf(topic), "tick", { every: every_ms, body: "pass" });
  }
  if (until_empty) await app.runUntilEmpty(new Client(), options);
  else await app.run(new Client(), { ...options, grace: grace_ms, healthAddress: health_address });
}

const app = new App();
process.once("SIGTERM", () => app.stop());
createInterface({ input: process.stdin }).on("line", async (line) => {
  if (line === "health") report("health", await app.health());
  else openGates.add(line.split(" ")[1]);
});
report("exit", { error: await run(app, JSON.parse(process.argv.at(-1))).then(() => null, String) });
process.stdin.destroy();
