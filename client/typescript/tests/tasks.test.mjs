// Tasks: their types, safe defaults, children and inbox. task-setup.test.mjs has the settings of topics.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { defineTask, Reject, Transaction } from "quorate";
import { z } from "zod";
import { idempotencyKey } from "../dist/idempotency-key.js";
import { JobLease } from "../dist/worker/lease.js";
import { poll, startCluster } from "./nodes.mjs";
import { nodeTest, server } from "./support.mjs";

const HOUR = 3_600_000;
const keep = 48 * HOUR;
const Dated = z.object({ at: z.coerce.date() });
const dated = { at: new Date(86_400_000) };
const resultKey = ({ topic, id }) => `${topic}{${topic}}:result:${id}`;
const hoursOf = async (q, handle) => Math.ceil((await q.ttl(resultKey(handle))) / HOUR);

nodeTest("each value comes back with its type, also in the first run", async ({ q, name, warnings }) => {
  const task = defineTask(name, { keep, body: Dated, result: Dated, message: Dated });
  const seen = [];
  const handle = await q.task(task).submit(dated, { name: "parent", tenant: "acme" });
  await handle.send(dated);
  const worker = q.task(task).worker(async (job) => {
    assert.equal(job.tenant, "acme");
    if (!job.name) return job.data;
    seen.push(job.data, await job.step("step", () => dated, { returns: Dated }), await job.receive("news"));
    const [child] = await job.spawnMany("child", task, [dated]);
    seen.push(await child.result());
    return dated;
  });
  await worker.runUntilEmpty();
  assert.deepEqual([await handle.result(), ...seen], Array(8).fill(dated));
  assert.deepEqual(warnings, []);
});

nodeTest("a schema transforms once, and may be void", async ({ q, name }) => {
  const tasks = q.task(
    defineTask(name, { keep, body: z.number().transform((n) => n + 1), result: z.void() }),
  );
  const handle = await tasks.submit(1);
  await tasks.worker((job) => assert.equal(job.data, 2)).runUntilEmpty();
  assert.deepEqual([await handle.state(), await handle.result()], ["done", undefined]);
});

nodeTest("a schema computes a default once", async ({ q, name }) => {
  const body = z.array(z.object({ id: z.number().default(Math.random) }));
  const tasks = q.task(defineTask(name, { keep, body }));
  const seen = [];
  const worker = tasks.worker(async (job) => {
    seen.push([job.data, await job.step("step", () => [{}], { returns: body })]);
    await job.receive("news");
  });
  const handle = await tasks.submit([{}]);
  await worker.runUntilEmpty();
  await handle.send(1);
  await worker.runUntilEmpty();
  assert.deepEqual(seen, [seen[0], seen[0]]);
});

nodeTest("a random default is stored beside fields that cannot be stored", async ({ q, name }) => {
  const id = z.number().default(Math.random);
  for (const [item, others] of [
    [z.object({ id, page: z.string().transform(Number).default(1) }), { page: 1 }],
    [z.object({ id, tags: z.set(z.string()).default(new Set()) }), { tags: new Set() }],
    [z.strictObject({ id }).transform((order) => ({ ...order, total: 2 })), { total: 2 }],
  ]) {
    const tasks = q.task(defineTask(name, { keep, result: z.array(item) }));
    const handle = await tasks.submit(1);
    await tasks.worker(() => [{}]).runUntilEmpty();
    const [first] = await handle.result();
    assert.deepEqual(await tasks.job(handle.id).result(), [{ id: first.id, ...others }]);
  }
});

nodeTest("a default from the clock is stored beside a field that cannot be stored", async ({ q, name }) => {
  let now = 1;
  const body = z.object({
    at: z.number().default(() => now),
    day: z.string().default(() => `day ${now}`),
    page: z.string().transform(Number).default(1),
  });
  const tasks = q.task(defineTask(name, { keep, body }));
  const handle = await tasks.submit({});
  now = 2;
  await tasks.worker((job) => job.data).runUntilEmpty();
  assert.deepEqual(await handle.result(), { at: 1, day: "day 1", page: 1 });
});

nodeTest("a call that gets a task in place of its topic says what to pass", async ({ q, name }) => {
  const task = defineTask(name, { keep });
  const advice = /not a task; pass task\.topic/;
  await assert.rejects(async () => q.configureTopic(task, { maxFailures: 3 }), advice);
  await assert.rejects(async () => q.publish(task, "body"), advice);
  assert.throws(() => q.worker(task, () => {}), advice);
  await q.configureTopic(task.topic, { maxFailures: 3 });
});

nodeTest("a default time that cannot be stored is rejected", async ({ q, name }) => {
  const submit = (date) =>
    q.task(defineTask(name, { keep, body: z.object({ at: date.default(() => new Date()) }) })).submit({});
  await assert.rejects(submit(z.date()), /has a default.*z\.coerce\.date/);
  await submit(z.coerce.date());
});

nodeTest("a step that gets a promise asks for a function", async ({ q, name }) => {
  const tasks = q.task(defineTask(name, { keep }));
  const handle = await tasks.submit(1);
  await tasks.worker((job) => job.step("pay", Promise.resolve())).runUntilEmpty();
  assert.match((await handle.info()).reason, /not a promise.* pass \(\) => work\(\)/);
});

nodeTest("a schema does not turn undefined into 1970", async ({ q, name }) => {
  const submit = (body) => q.task(defineTask(name, { keep, body })).submit(undefined);
  await assert.rejects(submit(z.coerce.date().optional()), /accept null/);
  await submit(z.coerce.date().nullish());
});

nodeTest("a sender is told what is wrong, and sends nothing", async ({ q, name }) => {
  const tasks = (options) => q.task(defineTask(name, { keep, ...options }));
  const body = z.object({ items: z.array(z.object({ count: z.number() })) });
  for (const [call, message] of [
    [() => tasks({ body }).submit({ items: [{ count: "1" }] }), /items\.0\.count: /],
    [() => tasks({ body: z.date() }).submit(new Date()), /as JSON, does not match/],
    [() => tasks({ body: z.number().refine(async () => true) }).submit(1), /asynchronous/],
    [() => tasks().submit(dated), /Date at \.at/],
    [() => tasks().submit(Buffer.alloc(1)), /must be JSON/],
    [() => tasks().submit(1, { name: 7 }), /name must be a string/],
    [() => tasks().submit(1, { id: "7" }), /"id" is unknown/],
    [() => tasks().job(1).send(null), /must not be null/],
    [() => tasks({ message: z.string() }).job(1).send(1), /the message of the task/],
    [
      () =>
        tasks()
          .worker(() => {})
          .schedule("s", { every: HOUR }),
      /needs a body/,
    ],
    [() => tasks({ body: String }), /Standard Schema/],
    [() => tasks({ keep: 0 }), /more than 0/],
    [() => defineTask(name), /needs keep/],
    [() => q.task(name), /from defineTask/],
  ]) {
    await assert.rejects(async () => call(), message);
  }
  assert.equal(await q.call("QINFO", [name]), null);
});

nodeTest("a wrong result or step makes a dead letter", async ({ q, name }) => {
  const tasks = q.task(defineTask(name, { keep, result: z.number() }));
  for (const [handler, reason] of [
    [() => "1", /the result of the task/],
    [(job) => job.step("a", () => "1", { returns: z.number() }).catch(() => 1), /the step "a"/],
    [(job) => job.step("a", () => new Date()), /an instance of Date/],
  ]) {
    const handle = await tasks.submit(null);
    await tasks.worker(handler).runUntilEmpty();
    await assert.rejects(handle.result(), { name: "JobFailedError", reason });
  }
});

for (const part of ["body", "step", "message", "result"]) {
  nodeTest(`an unreadable ${part} fails only the delivery`, async ({ q, name }) => {
    await q.configureTopic(name, { backoff: [HOUR] });
    let runs = 0;
    const work = ({ step, ...schemas }) => {
      const task = defineTask(name, { keep, ...schemas });
      const calls = async (job) => {
        await job.step("pay", () => ++runs, { returns: step });
        await job.receive("news");
        await (await job.spawn("child", task, 1)).result();
        return await job.waitFor("deploy");
      };
      return q
        .task(task)
        .worker((job) => (job.name ? calls(job).catch(() => "undone") : 1))
        .runUntilEmpty();
    };
    const handle = await q.task(defineTask(name, { keep })).submit(1, { name: "parent" });
    await handle.send(1);
    await work({});
    await handle.signal("deploy", "done");
    await work({ [part]: z.string() });
    const { state, failures, reason } = await handle.info();
    assert.deepEqual([state, failures], ["delayed", 1]);
    assert.match(reason, new RegExp(`^TypeError: .*the ${part} .* does not match`));
    await handle.retry();
    await work({});
    assert.deepEqual([await handle.result(), runs], ["done", 1]);
  });
}

nodeTest("a result lasts for keep, in its event or in its key", async ({ q, name, warnings }) => {
  const tasks = q.task(defineTask(name, { keep }));
  const secret = q.task(defineTask(`${name}-secret`, { keep, history: false }));
  const small = await tasks.submit(1, { name: "small" });
  const handles = [
    small,
    tasks.job(await q.publish(name, 1)),
    await tasks.submit(70_000),
    await secret.submit(1),
  ];
  for (const each of [tasks, secret]) await each.worker((job) => "x".repeat(job.data)).runUntilEmpty();
  assert.deepEqual(await Promise.all(handles.slice(2).map((handle) => hoursOf(q, handle))), [48, 48]);
  assert.equal(await q.delete(handles.slice(0, 2).map(resultKey)), 0);
  const again = await tasks.submit(2, { name: "small" });
  assert.deepEqual(
    [again.duplicate, await again.result(), (await tasks.findJob("small")).id],
    [true, "x", small.id],
  );
  assert.deepEqual([await handles[3].history(), await tasks.findJob("other"), warnings], [[], null, []]);
});

nodeTest("results get keys if the history ends while their jobs run", async ({ q, name }) => {
  const tasks = q.task(defineTask(name, { keep }));
  const handles = await Promise.all([1, 2, 3].map((number) => tasks.submit(number)));
  let ending;
  const handler = async (job) => {
    await (ending ??= q.call("QSET", [name, "HISTORY", "OFF"]));
    return job.data;
  };
  await tasks.worker(handler, { concurrency: 3 }).runUntilEmpty();
  assert.deepEqual(await Promise.all(handles.map((handle) => handle.result())), [1, 2, 3]);
});

nodeTest("commits are strict, whatever the client's options", async ({ q, name, stored }) => {
  const task = defineTask(name, { keep });
  await q.set(name, "text");
  await assert.rejects(q.commit(new Transaction().submit(task, 1).increment(name)), /not an integer/);
  assert.equal(await stored(), 0);
  const handle = await q.task(task).submit(1);
  await q
    .task(task)
    .worker((job) => void job.transaction.increment(name).delete(name))
    .runUntilEmpty();
  assert.deepEqual([(await handle.info()).failures > 0, await q.get(name)], [true, "text"]);
});

nodeTest("a name in another shard makes a dead letter at once", async ({ open }) => {
  const q = await open((await startCluster(server(), { shards: 2 })).url);
  const tasks = q.task(defineTask("{a}orders", { keep }));
  const write = (job) => void job.transaction.set("{b}key", "");
  for (const handler of [
    write,
    (job) => job.step("s", () => write(job)).catch(() => 1),
    (job) => job.lock("{b}lock"),
  ]) {
    const handle = await tasks.submit(1);
    await tasks.worker(handler).runUntilEmpty();
    const { state, reason } = await handle.info();
    assert.deepEqual([state, reason.includes("{a}")], ["dead", true], reason);
  }
});

nodeTest("each receive takes one message, in order", async ({ q, name }) => {
  const task = defineTask(name, { keep });
  const worker = q.task(task).worker(async (job) => {
    const got = [await job.receive("early"), await job.receive("timed", { timeout: 1 })];
    // With so many entries, later deliveries use the worker's cache.
    for (let round = 0; round < 12; round++) got.push(await job.receive(`round ${round}`));
    return got;
  });
  const handle = await q.task(task).submit(null);
  assert.deepEqual(
    [await handle.send("a", { id: "early" }), await handle.send("b", { id: "early" })],
    [true, false],
  );
  await handle.signal("round 0", "a signal");
  await poll("the timeout", async () => {
    await worker.runUntilEmpty();
    return (await q.call("QSTEPS", [name, handle.id])).some(({ label }) => label === "round 0");
  });
  await handle.timeOutReceive();
  const messages = [0, false, "", "timeout:", 5, 6, 7, 8, 9, 10];
  for (const message of messages) {
    await handle.send(message);
    await worker.runUntilEmpty();
  }
  await q.commit(new Transaction().send(task, handle.id, "last").send(task, handle.id, "unread"));
  await worker.runUntilEmpty();
  assert.deepEqual(await handle.result(), ["a", null, null, ...messages, "last"]);
  const [{ unread, entries }] = await handle.history();
  const kinds = entries.filter((entry) => entry.name === "early").map(({ kind }) => kind);
  assert.deepEqual([unread, kinds.sort()], [1, ["message", "receive"]]);
  await assert.rejects(handle.send("late"), { name: "JobGoneError" });
});

for (const wait of ["waitFor", "receive", "result"]) {
  nodeTest(`progress does not go backwards in a loop of ${wait}`, async ({ q, name }) => {
    const child = defineTask(`${name}-children`, { keep });
    const tasks = q.task(defineTask(name, { keep }));
    const handle = await tasks.submit(null);
    const seen = [];
    const worker = tasks.worker(async (job) => {
      const children = wait === "result" && (await job.spawnMany("child", child, [0, 1, 2]));
      for (let round = 0; round < 3; round++) {
        await job.setProgress(round);
        seen.push(await handle.progress());
        await (children ? children[round].result() : job[wait](String(round)));
      }
    });
    for (let round = 0; round < 3; round++) {
      await worker.runUntilEmpty();
      assert.equal(await handle.progress(), round);
      if (wait === "waitFor") await handle.signal(String(round));
      else if (wait === "receive") await handle.send(round);
      else await q.call("ACK", [child.topic, (await q.fetch(child.topic))[0].id, "RESULT", "json:1"]);
    }
    assert.deepEqual(seen, [0, 0, 1, 1, 1, 2]);
  });
}

nodeTest("a report that is held back is written before new work, and at the end", async ({ q, name }) => {
  const tasks = q.task(defineTask(name, { keep }));
  for (const hasStep of [true, false]) {
    const handle = await tasks.submit(null);
    await handle.signal("never read");
    const worker = tasks.worker(async (job) => {
      await job.setProgress("held");
      return hasStep && (await job.step("look", () => handle.progress()));
    });
    await worker.runUntilEmpty();
    assert.deepEqual([await handle.result(), await handle.progress()], [hasStep && "held", "held"]);
  }
});

nodeTest(
  "children and grandchildren keep their keys when they are spawned again",
  async ({ q, name, stored }) => {
    const task = defineTask(name, { keep });
    const runs = [];
    const worker = q.task(task).worker(async (job) => {
      if (job.data === "parent") return await (await job.spawn("pay", task, "child")).result();
      runs.push({ id: job.firstId, key: job.idempotencyKey("charge") });
      // The grandchild runs after its parent has ended.
      if (job.data === "grandchild") return null;
      await job.spawn("pay", task, "grandchild", { headers: job.headers });
      throw new Reject("declined");
    });
    const handle = await q.task(task).submit("parent");
    await worker.runUntilEmpty();
    await q.removeJobs(name, runs[0].id);
    await handle.retry();
    await worker.runUntilEmpty();
    const distinct = (field) => new Set(runs.map((run) => run[field])).size;
    assert.deepEqual([distinct("id"), distinct("key")], [4, 2]);
    assert.deepEqual(
      [await stored(`${name}.dlq`), await handle.cancel(), await stored(`${name}.dlq`)],
      [2, true, 0],
    );
  },
);

const vectors = JSON.parse(
  readFileSync(new URL("../../../tests/data/child_identities.json", import.meta.url)),
);

test("the identities of the shared vectors", () => {
  for (const vector of vectors.cases) {
    const { identity } = new JobLease(vector, { ...vector, headers: {} }, 1000, 0);
    assert.equal(identity, vector.root_identity);
    assert.equal(
      vector.names.reduce((parent, name) => idempotencyKey(["child", parent, name]), identity),
      vector.identity,
    );
  }
});

nodeTest("a plain worker has the keys of the shared vectors", async ({ q, name }) => {
  const tasks = q.task(defineTask(name, { keep }));
  for (const { root_identity, names, child_topic, label, key } of vectors.cases) {
    await q.publish(name, names, { json: true, headers: { "quorate-identity": root_identity } });
    const spawn = async (job) => {
      const [first, ...rest] = job.data;
      await job.spawn(first, defineTask(rest.length > 0 ? name : child_topic, { keep }), rest);
    };
    await tasks.worker(spawn).runUntilEmpty();
    let seen;
    await q.worker(child_topic, (job) => (seen = [job.idempotencyKey(label), job.headers])).runUntilEmpty();
    assert.deepEqual(seen, [key, { "quorate-result": String(keep) }]);
  }
});

nodeTest("an unread message does not hold progress back", async ({ q, name }) => {
  const tasks = q.task(defineTask(name, { keep }));
  const handle = await tasks.submit(null);
  await handle.send("early");
  await tasks.worker((job) => job.setProgress(1).then(() => handle.progress())).runUntilEmpty();
  assert.equal(await handle.result(), 1);
});

nodeTest("a step without a schema cannot store bytes", async ({ q, name }) => {
  const tasks = q.task(defineTask(name, { keep }));
  const handle = await tasks.submit(null);
  await tasks.worker(async (job) => void (await job.step("read", () => Buffer.alloc(1)))).runUntilEmpty();
  await assert.rejects(handle.result(), /"read" must be JSON, not bytes/);
});

nodeTest("unique merges the jobs that have not started", async ({ q, name }) => {
  const task = defineTask(name, { keep });
  const tasks = q.task(task);
  const first = await tasks.submit(1, { unique: "7" });
  const second = await tasks.submit(2, { unique: "7" });
  assert.deepEqual([first.duplicate, second.duplicate, second.id], [false, true, first.id]);
  assert.deepEqual(await q.commit(new Transaction().submit(task, 3, { unique: "7" })), [first.id]);
  await assert.rejects(tasks.submit(1, { unique: "7", name: "7" }), /both name and unique; use/);
  assert.throws(() => new Transaction().submit(task, 1, { unique: "7", name: "7" }), /both name/);
  await tasks
    .worker(async (job) => {
      await assert.rejects(job.spawn("child", task, 1, { unique: "7" }), /use job.transaction.submit/);
      return job.data;
    })
    .runUntilEmpty();
  assert.equal(await second.result(), 1);
  assert.equal((await tasks.submit(4, { unique: "7" })).duplicate, false);
});

nodeTest("a job has its client, and only a valid scheduled time", async ({ q, name }) => {
  const tasks = q.task(defineTask(name, { keep }));
  for (const time of ["1500", "", "-1", "1e3", "253402300800000"])
    await q.publish(name, 1, { headers: { "quorate-scheduled": time } });
  await tasks.submit(1, { headers: { "quorate-scheduled": 1500 } });
  const times = [];
  await tasks.worker((job) => times.push(job.client === q && job.scheduledAt)).runUntilEmpty();
  assert.deepEqual(times, [new Date(1500), null, null, null, null, null]);
});

nodeTest("a wrapper may assign a job's client and scheduledAt", async ({ q, name }) => {
  const tasks = q.task(defineTask(name, { keep }));
  const handles = [await tasks.submit(1), await tasks.submit(2)];
  const worker = tasks.worker((job) => {
    const own = { client: "own", scheduledAt: "soon" };
    for (const target of [Object.create(job), new Proxy(job, {})]) {
      assert.deepEqual([job.client === q, job.scheduledAt], [true, null]);
      const { client, scheduledAt } = { ...Object.assign(target, own) };
      assert.deepEqual({ client, scheduledAt }, own);
    }
    job.client = undefined;
    return [typeof job.client, job.scheduledAt];
  });
  await worker.runUntilEmpty();
  for (const handle of handles)
    assert.deepEqual(await handle.result({ timeout: 1000 }), ["undefined", "soon"]);
});
