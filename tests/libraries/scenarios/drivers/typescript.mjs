// The driver of the TypeScript client. Build the package first: npm run build in client/typescript.

import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import * as quorate from "../../../../client/typescript/dist/index.js";
import { aborted, activitiesOf, report } from "./typescript-tables.mjs";

const q = await quorate.connect(undefined, { strict: "DRIVER_STRICT" in process.env });

async function goesOn(stop) {
  await sleep(30);
  return !stop.aborted;
}

function ignoreLoss(error) {
  if (!(error instanceof quorate.FencedError || error instanceof quorate.LockLostError)) throw error;
}

const actions = {
  pass() {},
  nap: () => sleep(300),
  crash: () => sleep(100).then(() => process.exit(9)),
  block: (job, lease) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2 * lease),
  hang: (job) => aborted(job.signal),
  forward: (job) => job.transaction.publish(`${job.topic}:next`, job.body),

  async add(job) {
    await job.lock(`${job.topic}:lock`);
    job.transaction.set(`${job.topic}:sum`, Number(await q.get(`${job.topic}:sum`)) + 1);
  },

  postpone(job) {
    if (job.attempt < 7) throw new quorate.Postpone(10);
    if (job.attempt === 7) throw new Error("the first failure");
  },
};

const activities = {
  ...activitiesOf(q),

  async put(stop, topic, body) {
    await q.publish(topic, body);
    report("published", topic, body);
  },

  async visit(stop, name) {
    report("visited", name, await q.withLock(name, (lock) => lock.token));
  },

  async campaign(stop, name, address, ttl) {
    const lock = await q.campaign(name, address, { ttl: Number(ttl) });
    report("leads", name, lock.token);
    await aborted(stop);
    await lock.release().catch(ignoreLoss);
  },

  async join(stop, name, address, ttl) {
    const lock = await q.join(name, address, { ttl: Number(ttl) });
    report("joined", name);
    await aborted(stop);
    await lock.release();
  },

  async handle(stop, topic, ...numbers) {
    const [concurrency, lease, limit] = numbers.map(Number);
    const handle = (job) => {
      report("began", topic, job.text(), job.attempt, job.failures, Number(job.isLastAttempt));
      job.transaction.increment(`${topic}:done:${job.text()}`);
      return actions[job.text().split("-")[0]](job, lease);
    };
    await q
      .worker(topic, handle, { concurrency, lease, timeLimit: limit || undefined })
      .run({ signal: stop });
  },

  async count(stop, key) {
    while (await goesOn(stop)) report("counted", key, await q.increment(key));
  },

  async publish(stop, topic) {
    for (let number = 1; await goesOn(stop); number++) {
      await q.publish(topic, number);
      report("published", topic, number);
    }
  },

  async work(stop, topic) {
    const handle = (job) => {
      job.transaction.increment(`${topic}:done:${job.text()}`);
      report("worked", topic, job.text());
    };
    await q.worker(topic, handle, { concurrency: 4, lease: 3000 }).run({ signal: stop });
  },

  async contend(stop, name) {
    const write = async (lock) => {
      const value = Number(await q.get(`${name}:value`)) + 1;
      await q.set(`${name}:value`, value, { fence: lock });
      report("wrote", name, value, lock.token);
    };
    while (await goesOn(stop)) await q.withLock(name, write, { ttl: 3000 }).catch(ignoreLoss);
  },

  async hold(stop, name, ttl) {
    const lock = await q.lock(name, { ttl: Number(ttl) });
    report("held", name, lock.token);
    lock.signal.addEventListener("abort", () => stop.aborted || report("lost", name));
    await aborted(stop);
    await lock.release().catch(ignoreLoss);
  },

  async follow(stop, key) {
    for await (const { value } of q.follow(key)) report("saw", key, Number(value));
  },
};

function reportFailure(name, error) {
  if (error instanceof quorate.ClosedError) return;
  const kind = { AuthError: "auth", InDoubtError: "in-doubt" }[error.name] ?? "other";
  report("failed", name, kind, ...String(error).split(/\s+/));
}

const groups = new Map(
  Object.keys(activities).map((name) => [name, { stop: new AbortController(), tasks: [] }]),
);
for await (const line of createInterface({ input: process.stdin })) {
  const [command, name, ...rest] = line.split(" ");
  if (command === "stop") {
    groups.get(name).stop.abort();
    await Promise.all(groups.get(name).tasks);
    report("stopped", name);
  } else {
    const { stop, tasks } = groups.get(command);
    tasks.push(activities[command](stop.signal, name, ...rest).catch((error) => reportFailure(name, error)));
  }
}
await q.close();
