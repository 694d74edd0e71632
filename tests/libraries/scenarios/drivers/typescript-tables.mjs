// What the driver of the TypeScript client does for the tables and the deploy.

import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import * as quorate from "../../../../client/typescript/dist/index.js";

const PLANNED = "a planned failure";
const HEADERS = Object.fromEntries(Array.from({ length: 33 }, (_, number) => [`h${number}`, ""]));

export function report(...words) {
  process.stdout.write(`${words.join(" ")}\n`);
}

export async function aborted(signal) {
  if (!signal.aborted) await once(signal, "abort");
}

const delayOf = (days) => (days ? days * 86_400_000 : 3_600_000);

const steps = {
  return() {},
  write: (job) => void job.transaction.increment(`${job.topic}:done`),
  forward: (job) => void job.transaction.publish(`${job.topic}:next`, ""),
  share: (job) => void job.transaction.publish(`${job.topic}:next`, "", { tenant: "acme" }),
  headers: (job) => void job.transaction.publish(`${job.topic}:next`, "", { headers: HEADERS }),
  watch: (job) => void job.transaction.watch(`${job.topic}:watched`, 0),
  fence: (job) => void job.transaction.fence({ name: `${job.topic}:lock`, token: 1 }),
  lock: (job) => job.lock(`${job.topic}:lock`).then(() => report("locked", job.topic)),
  hang: (job) => aborted(job.signal),
  raise: () => Promise.reject(new Error(PLANNED)),
  reject: () => Promise.reject(new quorate.Reject(PLANNED)),
  retry: (job, q, days) => Promise.reject(new quorate.Retry(delayOf(days))),
  postpone: (job, q, days) => Promise.reject(new quorate.Postpone(delayOf(days))),
  large: () => "x".repeat(9 << 20),
  medium: () => "x".repeat(600 << 10),
  function: () => sleep,

  async gate(job, q) {
    while (!(await q.exists(`${job.topic}:gate`))) await sleep(30);
  },
};

const calls = {
  set_ttl: (q, name, ttl) => q.set(name, "", { ttl }),
  transaction_ttl: (q, name, ttl) => q.commit(new quorate.Transaction().set(name, "", { ttl })),
  expire: (q, name, ttl) => q.expire(name, ttl),
  delay: (q, name, delay) => q.publish(name, "", { delay }),
  message_ttl: (q, name, ttl) => q.publish(name, "", { ttl }),
  result_ttl: (q, name, resultTtl) => q.submit(name, "", { resultTtl }),
  lock_ttl: (q, name, ttl) => q.lock(name, { ttl }),
  backoff: (q, name, delay) => q.configureTopic(name, { backoff: [delay] }),
  dedup: (q, name, dedup) => q.configureTopic(name, { dedup }),
  rate_time: (q, name, time) => q.configureTopic(name, { rate: [7, time] }),
  increment: (q, name, by) => q.increment(name, by),
  priority: (q, name, priority) => q.publish(name, "", { priority }),
  slots: (q, name, slots) => q.lock(name, { slots }),
  max_failures: (q, name, maxFailures) => q.configureTopic(name, { maxFailures }),
  max_length: (q, name, maxLength) => q.configureTopic(name, { maxLength }),
  key_limit: (q, name, keyLimit) => q.configureTopic(name, { keyLimit }),
  max_leased: (q, name, maxLeased) => q.configureTopic(name, { maxLeased }),
  rate: (q, name, jobs) => q.configureTopic(name, { rate: [jobs, 1000] }),
};

function reportOutcome(job, error) {
  const kind = error instanceof quorate.Postpone ? "postponed" : "error";
  report("outcome", job.topic, error ? kind : "ok");
}

/** Runs a script of step_outcomes.py. */
async function play(job, script, children = new Map()) {
  const values = [];
  const act = async (actions) => {
    let result;
    for (const action of actions.split("+")) result = await steps[action](job);
    return result;
  };
  const verbs = {
    step: (name, argument) =>
      job.step(name, async () => {
        report("ran", job.topic, name);
        return (await (Array.isArray(argument) ? play(job, argument, children) : act(argument))) ?? name;
      }),
    wait: (name, timeout) => job.waitFor(name, { timeout: timeout || undefined }),
    result: (name) => children.get(name).result(),
    key: async (label) => job.idempotencyKey(label),
    sleep: (name, time) => job.sleep(name, time),
    spawn: async (name, body) =>
      void children.set(name, await job.spawn(name, `${job.topic}:child`, body, { json: true })),
    join: () => job.join(children.values()),
    do: (name, actions) => act(actions),
  };
  for (const [verb, name, argument] of script) {
    const value = await verbs[verb.replace("?", "")](name, argument).catch((error) => {
      if (!verb.endsWith("?")) throw error;
      return error instanceof quorate.WaitTimeoutError ? "timeout" : "failed";
    });
    if (value !== undefined) values.push(value);
  }
  return values;
}

export const activitiesOf = (q) => ({
  flow: (stop, topic) => q.worker(topic, (job) => play(job, job.data), { json: true }).run({ signal: stop }),

  async keep(stop, topic) {
    await q.configureTopic(topic, { history: [1000, 3_600_000], dedup: 1 });
    report("kept", topic);
  },

  async order(stop, topic, name, script) {
    const job = await q.submit(topic, script, { name });
    report("ordered", topic, job.id, Number(job.duplicate));
  },

  async steer(stop, topic, name, verb) {
    const job = await q.findJob(topic, name);
    const [state, events] = [await job.state(), await job.history()];
    if (verb !== "look") await job[verb]({ children: true });
    report("steered", topic, job.id, state, ...events.map((event) => event.outcome));
  },

  async obey(stop, topic, lease, limit) {
    const handle = async (job) => {
      job.onOutcome((error) => reportOutcome(job, error));
      report("obeys", topic, ...Object.values(job.deadLetter ?? {}));
      let result;
      for (const [step, days] of job
        .text()
        .split("+")
        .map((text) => text.split("-"))) {
        result = await steps[step](job, q, days);
      }
      return result;
    };
    const options = { lease: Number(lease), timeLimit: Number(limit) || undefined };
    await q.worker(topic, handle, options).run({ signal: stop });
  },

  async ask(stop, topic, body) {
    const job = await q.submit(topic, body);
    report("submitted", topic, job.id);
    try {
      await job.result();
      report("answer", topic, "result");
    } catch (error) {
      if (!(error instanceof quorate.JobError)) throw error;
      const kind = error instanceof quorate.JobFailedError ? "failed" : "gone";
      report("answer", topic, kind, ...error.reason.split(/\s+/));
    }
  },

  async attempt(stop, name, call, value) {
    // The language has rounded such a number before the library sees it.
    const number = call === "increment" && /^\d{16,}$/.test(value) ? BigInt(value) : Number(value);
    try {
      await calls[call](q, name, number);
      report("attempted", name, "accepted");
    } catch (error) {
      if (![quorate.UsageError, quorate.RefusedError].some((kind) => error instanceof kind)) throw error;
      report("attempted", name, "refused");
    }
  },

  async serve(stop, topic, version, every) {
    const handle = async (job) => {
      const { order } = job.data;
      if (version === "old" && typeof order !== "number") throw new TypeError("the order is no number");
      job.transaction.increment(`${topic}:done:${order}`);
      if (version !== "old" || order !== 0) return;
      report("hangs", topic);
      await aborted(job.signal);
    };
    const ring = (job) => {
      job.transaction.increment(`${job.topic}:done:${job.text()}`);
      job.onOutcome((error) => error || report("rang", job.topic, job.text()));
    };
    const workers = [
      q.worker(topic, handle, { concurrency: 4, grace: 500, json: true }),
      q.worker(`${topic}:clock`, ring).schedule("clock", { every: Number(every) }),
    ];
    await Promise.all(workers.map((worker) => worker.run({ signal: stop })));
  },
});
