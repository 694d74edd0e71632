// A task gives its topic the settings that its `keep` needs, on every way to a job.

import assert from "node:assert/strict";
import { defineTask, Transaction } from "quorate";
import { poll, startCluster } from "./nodes.mjs";
import { nodeTest, server } from "./support.mjs";

const keep = 86_400_000;
const SET_UP = { dedup: keep, history: [67_108_864, keep], on_expiry: "dead" };

async function settingsOf(q, topic) {
  const { dedup, history, on_expiry } = await q.call("QINFO", [topic]);
  return { dedup, history, on_expiry };
}

async function inJob(q, { topic }, handler) {
  const parents = q.task(defineTask(`${topic}-parent`, { keep }));
  await parents.submit(null);
  await parents.worker(async (job) => void (await handler(job))).runUntilEmpty();
}

const WAYS = {
  submit: (q, task) => q.task(task).submit(1),
  async delivery(q, task) {
    await q.publish(task.topic, 1);
    await q
      .task(task)
      .worker(() => {})
      .runUntilEmpty();
  },
  transaction: (q, task) => q.commit(new Transaction().submit(task, 1)),
  spawn: (q, task) => inJob(q, task, (job) => job.spawn("child", task, 1)),
  commit: (q, task) => inJob(q, task, (job) => job.transaction.submit(task, 1)),
  step: (q, task) => inJob(q, task, (job) => job.step("s", () => void job.transaction.submit(task, 1))),
};

nodeTest("each way to a job sets the topic up, also after QDEL", async ({ q, name }) => {
  const check = async ([way, create]) => {
    const task = defineTask(`${name}-${way}`, { keep });
    await create(q, task);
    assert.deepEqual(await settingsOf(q, task.topic), SET_UP, way);
    await q.call("QDEL", [task.topic]);
    await create(q, task);
    assert.deepEqual(await settingsOf(q, task.topic), SET_UP, way);
  };
  await Promise.all(Object.entries(WAYS).map(check));
});

nodeTest("a schedule gives jobs of its task", async ({ q, name }) => {
  const tasks = q.task(defineTask(name, { keep }));
  void tasks
    .worker((job) => [job.data.day, job.scheduledAt.getTime(), job.headers])
    .schedule("often", { every: 100, body: { day: 7 } })
    .run();
  const event = await poll("a job", async () => (await q.history(name).next()).value);
  const [day, planned, headers] = await tasks.job(event.firstId).result();
  assert.deepEqual([day, planned % 100, headers], [7, 0, { "quorate-result": String(keep) }]);
  assert.deepEqual(event.headers, { ...headers, "quorate-scheduled": String(planned) });
});

nodeTest("only a first use and a ttl make a write wait for a check", async ({ name, open, proxy }) => {
  const watched = await proxy();
  const q = await open(watched.url);
  const [one, two] = [1, 2].map((number) => defineTask(`${name}-${number}`, { keep }));
  const both = (transaction, options) => transaction.submit(one, 1, options).submit(two, 1, options);
  const firstPacket = async (write) => {
    watched.packets.length = 0;
    await write();
    return watched.packets.map((packet) => packet.match(/QINFO|PUB/g)?.join(" ")).find(Boolean);
  };
  const commit = (options) => firstPacket(() => q.commit(both(new Transaction(), options)));
  assert.equal(await commit(), "QINFO QINFO");
  assert.equal(await commit(), "QINFO QINFO PUB PUB");
  assert.equal(await commit({ ttl: keep }), "QINFO QINFO");
  const parents = q.task(defineTask(name, { keep }));
  const handle = await parents.submit(null);
  void parents
    .worker(async (job) => [
      await firstPacket(() => job.spawn("plain", one, 1)),
      await firstPacket(() => job.spawn("ttl", one, 1, { ttl: keep })),
      await firstPacket(() => job.step("step", () => void both(job.transaction))),
    ])
    .run();
  assert.deepEqual(await handle.result(), ["QINFO PUB", "QINFO", "QINFO QINFO PUB PUB"]);
});

nodeTest("callers share one set-up, and keep their own limits", async ({ name, open, proxy }) => {
  const watched = await proxy();
  const q = await open(watched.url);
  await Promise.all([1, 2, 3].map((body) => q.task(defineTask(name, { keep })).submit(body)));
  assert.equal(watched.sent.match(/ATLEAST/g).length, 1);
  watched.mode = "silent";
  const other = q.task(defineTask(`${name}-other`, { keep }));
  await assert.rejects(other.submit(1, { timeout: 20 }), /not set up within 20 ms/);
  await assert.rejects(other.submit(1, { signal: AbortSignal.timeout(20) }), { name: "TimeoutError" });
  watched.mode = "pass";
  watched.cut();
});

nodeTest("an operator's settings stay, with one warning", async ({ q, name, warnings }) => {
  for (const [title, history, options, expected, warning] of [
    ["count", [10, 1000], {}, [10, keep], /keeps only 10 events/],
    ["off", false, {}, null, /switched it off/],
    ["private", [10, 1000], { history: false }, [10, 1000], /keeps bodies/],
  ]) {
    const task = defineTask(`${name}-${title}`, { keep, ...options });
    await q.configureTopic(task.topic, { history, dedup: 2 * keep });
    await WAYS.submit(q, task);
    await WAYS.delivery(q, task);
    const settings = await settingsOf(q, task.topic);
    assert.deepEqual([settings.dedup, settings.history ?? null, warnings.length], [2 * keep, expected, 1]);
    assert.match(warnings.pop()[0], warning);
  }
});

nodeTest("a user without QSET gets the command to run", async ({ open, warnings }) => {
  const { url, caFile } = await startCluster(server(), { isSecure: true });
  const ops = await open(url, { caFile });
  const password = "a-long-password-for-this-test";
  await ops.call("ACL", ["SETUSER", "shop", "on", `>${password}`, "~{shop}*", "+@read", "+@write", "-qset"]);
  const q = await open(url.replace(/ops:[^@]+/, `shop:${password}`), { caFile });
  const tasks = q.task(defineTask("{shop}orders", { keep }));
  const advice = {
    name: "AuthError",
    message: /run: QSET "{shop}orders" DEDUP 86400000 HISTORY .* ATLEAST$/,
  };
  await assert.rejects(tasks.submit(1), advice);
  await assert.rejects(tasks.worker(() => {}).run(), advice);
  await ops.configureTopic("{shop}orders", { dedup: keep, history: SET_UP.history, onExpiry: "dead" });
  const [small, large] = [await tasks.submit(1), await tasks.submit(70_000)];
  await tasks.worker((job) => "x".repeat(job.data)).runUntilEmpty();
  await ops.call("DEL", [`{shop}orders:result:${large.id}`]);
  await ops.call("ACL", ["SETUSER", "shop", "-qhistory"]);
  assert.equal(await small.result(), "x");
  await assert.rejects(large.result(), { name: "AuthError", message: /qhistory/ });

  await ops.call("QDEL", ["{shop}orders"]);
  const [id] = await q.commit(new Transaction().submit(defineTask("{shop}orders", { keep }), 1));
  assert.equal(await tasks.job(id).state(), "ready");
  assert.match(warnings.at(-1)[0], /is not set up: .* run: QSET/);

  await ops.call("ACL", ["SETUSER", "sender", "on", `>${password}`, "%W~{shop}*", "+@write", "-qset"]);
  const sender = await open(url.replace(/ops:[^@]+/, `sender:${password}`), { caFile });
  await assert.rejects(sender.task(defineTask("{shop}orders", { keep })).submit(1), advice);
});
