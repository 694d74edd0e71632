// Runs generated handlers with the TypeScript library. README.md describes the arguments and events.

import { setMaxListeners } from "node:events";
import { writeSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { pathToFileURL } from "node:url";

const GRACE_MS = 100;
const STALL_MS = 500;

const [library, programs, clock, plans] = process.argv.slice(2);
const quorate = await import(pathToFileURL(library));
const raised = new Set();
const ended = new WeakSet();

function report(event, job, text = "", details = {}) {
  const line = { event, text: text.slice(0, 500), topic: job?.topic, attempt: job?.attempt, ...details };
  // A stream would keep the line while a handler blocks the event loop.
  writeSync(1, `${JSON.stringify(line)}\n`);
}

function resultOf(child) {
  const [name] = child.split(".");
  return name.padEnd([1017, 10, 2000, 1018, 70_000][Number(name.at(-1)) % 5], "_");
}

const taskOf = (topic) => quorate.defineTask(topic, { keep: 3_600_000 });

// The generated handlers call these.
Object.assign(globalThis, {
  quorate,
  sleep,
  resultOf,
  taskOf,

  async timeout(ms) {
    await sleep(ms, undefined, { ref: false });
    throw new DOMException("the time is over", "TimeoutError");
  },

  async allSettledOrThrow(promises) {
    const failed = (await Promise.allSettled(promises)).find(({ status }) => status === "rejected");
    if (failed) throw failed.reason;
  },

  async stall(job) {
    report("stalls", job);
    await sleep(STALL_MS);
    if (!ended.has(job)) report("outlasted", job);
    report("stalled", job);
  },

  async hang(job) {
    job.signal.throwIfAborted();
    if (ended.has(job)) throw new Error("the job is over");
    report("hangs", job);
    await new Promise((_, reject) => job.signal.addEventListener("abort", () => reject(job.signal.reason)));
  },

  expect(job, value, expected) {
    const [got, wanted] = [JSON.stringify(value), JSON.stringify(expected)];
    if (got !== wanted) report("wrong", job, `${got} instead of ${wanted}`);
  },

  firstTime(job, name) {
    return raised.size < raised.add(`${job.topic} ${name}`).size;
  },

  *rounds(job) {
    for (let number = 0; ; number++) {
      if (number === 50) report("loops", job);
      if (number === 12_000) report("spins", job);
      yield number;
    }
  },
});

async function handle(handler, job, body) {
  if (body === "next") {
    await job.lock(job.topic);
    return "done";
  }
  report("began", job, `${job.name} ${job.idempotencyKey("began")}`, { failures: job.failures });
  job.onOutcome((error) => {
    ended.add(job);
    report("outcome", job, error === undefined ? "" : String(error));
  });
  await handler(job);
  return "done";
}

async function tickOrSteer(job) {
  const [verb, topic] = job.text().split(" ");
  if (!verb) return report("tick");
  const found = await q.findJob(topic, "program");
  if (!found) return;
  const outcomes = (await found.history()).map((event) => event.outcome);
  report("found", { topic }, [found.id, await found.state(), ...outcomes].join(" "));
  if (verb === "look") return;
  const again = await q.submit(topic, "program", { name: "program" });
  if (again.duplicate) report("duplicate", { topic }, String(again.id));
  await found[verb]({ children: true });
}

const handlers = await import(pathToFileURL(programs));
const q = await quorate.connect(undefined, { strict: true, onWarning: (text) => report("log", null, text) });
const workers = [];
let app;
let slots = 0;
for (const { handler, topic, concurrency, time_limit_ms, is_task, in_app } of JSON.parse(plans)) {
  const limits = { concurrency, timeLimit: time_limit_ms || Infinity };
  const options = { ...limits, grace: GRACE_MS };
  const run = (job) => handle(handlers[handler], job, is_task ? job.data : job.text());
  if (in_app) {
    (app ??= new quorate.App()).handler(taskOf(topic), run, limits);
    slots += concurrency;
  } else if (is_task) {
    workers.push(q.task(taskOf(topic)).worker(run, options));
  } else {
    workers.push(q.worker(topic, run, options));
  }
}
const stop = new AbortController();
setMaxListeners(0, stop.signal);
process.once("SIGTERM", () => stop.abort());
workers.push(q.worker(clock, tickOrSteer));
await Promise.all([
  app?.run(q, { concurrency: slots, grace: GRACE_MS, signal: stop.signal }),
  ...workers.map((worker) => worker.run({ signal: stop.signal })),
]);
await q.close();
