// The program of TypeScript. See README.md.

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { format } from "node:util";
import {
  App,
  Client,
  defineTask,
  LockTimeoutError,
  Postpone,
  Reject,
  Retry,
} from "../../../client/typescript/dist/index.js";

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
  async hold(job, name, body) {
    await job.lock(name);
    await obey(job, body);
  },
  guarded: (job, name) => job.step("locked", async () => void (await job.lock(name))).catch(VERBS.reject),
  try: (job, name) =>
    job.lock(name, { wait: 0 }).catch((error) => {
      throw error instanceof LockTimeoutError ? new Reject("a planned failure") : error;
    }),
  within: (job, name, ms) =>
    job.lock(name, { wait: Number(ms) }).catch((error) => {
      if (!(error instanceof LockTimeoutError)) throw error;
    }),
  client: (job, key) => job.client.increment(key),
  large: (_, bytes) => "x".repeat(Number(bytes)),
  spawn: async (job, topic, body) => (await job.spawn("child", taskOf(topic), body)).result(),
  follow: (job, topic, body) => job.transaction.submit(taskOf(topic), body, { unique: body }),
  next(job, topic, rest) {
    const [body, options] = named(rest);
    if (job.client) job.transaction.submit(taskOf(topic), body, options);
    else job.transaction.publish(topic, body, { json: true });
  },
  direct: (job, topic, rest) => job.client.task(taskOf(topic)).submit(...named(rest)),
  send: (job, topic, id) => job.transaction.send(taskOf(topic), id, "hello"),
  async many(job, topic, bodies) {
    const children = await job.spawnMany("part", taskOf(topic), bodies.split(","));
    await job.join(children);
    return (await Promise.all(children.map((child) => child.result()))).join();
  },
  step: (job, name, body) => job.step(name, () => obey(job, body)),
  under: (job, name, body) => job.client.withLock(name, () => obey(job, body)),
  add: async (job, key) => job.transaction.set(key, Number(await job.client.get(key)) + 1),
  obey: async (job, key) => obey(job, await job.client.get(key)),
  postpone: (_, ms) => Promise.reject(new Postpone(Number(ms))),
  exit: () => Promise.reject(undefined),
};

function named(text) {
  const [name, ...body] = text.split(" ");
  return [body.join(" "), { name: name === "-" ? undefined : name }];
}

async function obey(job, body) {
  let result;
  for (const part of body.split(" ; ")) {
    const [verb, argument, ...rest] = part.split(" ");
    result = await VERBS[verb](job, argument, rest.join(" "));
  }
  return typeof result === "string" ? result : body;
}

function plainBody(job) {
  return job.text().startsWith('"') ? JSON.parse(job.text()) : "pass";
}

async function handle(job) {
  const { topic, attempt, failures, group = null } = job;
  const body = job.client ? job.data : plainBody(job);
  const times = { scheduled_at_ms: job.scheduledAt?.getTime() ?? null, at_ms: Date.now() };
  const key = job.client ? job.idempotencyKey("") : null;
  const unread = job.headers["quorate-unread"] ?? null;
  report("began", { topic, body, attempt, failures, group, key, unread, ...times });
  try {
    const result = await obey(job, body);
    return job.client && result;
  } finally {
    report("ended", { topic, body });
  }
}

function optionsOf({ time_limit_ms, lock_wait_ms, lease_ms } = {}) {
  return { timeLimit: time_limit_ms, lockWait: lock_wait_ms, lease: lease_ms };
}

async function run(
  app,
  { tasks, until_empty, grace_ms, health_address, max_crashes, dead_ttl_ms, ...options },
) {
  for (const { topic, concurrency, every_ms, plain, group, ...others } of tasks) {
    const own = { concurrency, ...optionsOf(others) };
    if (plain) app.handler(topic, handle, { ...own, group });
    else app.handler(taskOf(topic), handle, own);
    if (every_ms) app.schedule(taskOf(topic), "tick", { every: every_ms, body: "pass" });
  }
  const q = new Client();
  for (const { topic } of app.tasks) {
    await q.configureTopic(topic, { maxCrashes: max_crashes });
    await q.configureTopic(`${topic}.dlq`, { deadTtl: dead_ttl_ms });
  }
  if (until_empty) await app.runUntilEmpty(q, options);
  else await app.run(q, { ...options, grace: grace_ms, healthAddress: health_address });
}

const { defaults, without_handler, ...plan } = JSON.parse(process.argv.at(-1));
const app = new App(optionsOf(defaults));
if (!without_handler) process.on("SIGTERM", () => app.stop());
createInterface({ input: process.stdin }).on("line", async (line) => {
  if (line === "health") report("health", await app.health());
  else openGates.add(line.split(" ")[1]);
});
report("exit", { error: await run(app, plan).then(() => null, String) });
process.stdin.destroy();
