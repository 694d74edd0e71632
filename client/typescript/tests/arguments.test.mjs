// No call drops a name without a word. Each works as a callback, and obeys its signal.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { Client, connect, Postpone, Retry, Transaction } from "quorate";
import { instrument } from "quorate/opentelemetry";
import { startNode } from "quorate/testing";
import { poll } from "./nodes.mjs";
import { nodeTest } from "./support.mjs";

const ignore = () => {};

function methodsOf(object) {
  const properties = Object.entries(Object.getOwnPropertyDescriptors(Object.getPrototypeOf(object)));
  const names = properties.filter(([, { value }]) => typeof value === "function").map(([name]) => name);
  return names.filter((name) => name !== "constructor");
}

/** Returns the result of a handler. */
async function inJob(q, topic, handler) {
  await q.configureTopic(topic, { maxFailures: 1 });
  const handle = await q.submit(topic, "ä");
  await q.worker(topic, handler).runUntilEmpty();
  return handle.result();
}

nodeTest("a bound method is a listener", async ({ q, name }) => {
  const worker = q.worker(name, ignore);
  const running = worker.run();
  const lock = await q.lock(name);
  const events = new EventEmitter();
  events.once("SIGTERM", worker.stop.bind(worker, { grace: 1000 })).emit("SIGTERM", "SIGTERM", 15);
  events.once("error", lock.release.bind(lock)).emit("error", new Error("the socket has ended"));
  assert.ok(lock.lost);
  await running;
});

nodeTest("a method has the length from which a cache builds its keys", async ({ q, name }) => {
  const { delete: remove, retryJobs } = new Transaction();
  const lengths = (...methods) => methods.map(({ length }) => length);
  assert.deepEqual(lengths(q.get, q.getField, q.close, remove, retryJobs), [1, 2, 0, 1, 2]);
  assert.deepEqual(await inJob(q, name, (job) => lengths(job.text, job.step, job.idempotencyKey)), [0, 2, 1]);
});

nodeTest("a second name gets an error that shows the list", async ({ q, name }) => {
  const transaction = new Transaction();
  assert.throws(() => transaction.delete("a", "b"), /use delete\(\["a", "b"\]\)/);
  assert.throws(() => transaction.deleteFields("key", "a", "b"), /use deleteFields\(key, \["a", "b"\]\)/);
  assert.throws(() => transaction.retryJobs(name, 1, 2), /use retryJobs\(topic, \[1, 2\]\)/);
  const lock = { name, token: 1 };
  const message = { topic: name, id: 1, attempt: 1 };
  await inJob(q, name, (job) => {
    for (const call of [
      () => transaction.delete(["a"], ["b"], ["c"]),
      () => transaction.delete("a", Buffer.from("b")),
      () => transaction.watch("a", 1, "b", 2),
      () => transaction.fence(lock, lock),
      () => transaction.ack(message, message),
      () => transaction.call("DEL", ["a"], "b"),
      () => job.join([], []),
      () => job.idempotencyKey("charge", 2),
    ])
      assert.throws(call, /^TypeError: \w+\.\w+ takes at most/, String(call));
  });
  assert.equal(transaction.length, 0);
  await assert.rejects(q.delete("a", "b"), TypeError);
});

nodeTest("a method still works as a callback", async ({ q, name, open, warnings }) => {
  const transaction = new Transaction().delete(name, undefined);
  for (const keys of [["a", "b"], new Set("cd"), new Map([[0, "e"]])])
    keys.forEach(transaction.delete, transaction);
  assert.deepEqual([transaction.length, [7, 8].map(q.job.bind(q, name)).map(({ id }) => id)], [6, [7, 8]]);
  Array.from("fg", transaction.delete, transaction);
  [7, 8].forEach(transaction.retryJobs.bind(transaction, name));
  assert.equal(transaction.length, 10);
  await (await open()).close("SIGTERM", 15);
  assert.deepEqual(warnings, []);
});

nodeTest("any other argument too many is ignored", async ({ q, url, name }) => {
  assert.deepEqual(
    [new Transaction(name).length, new Retry(1, "why").delay, new Postpone(2, "why").delay],
    [0, 1, 2],
  );
  await new Client(url, {}, name).close();
  await (await connect(url, {}, name)).close();
  await instrument(q, { serviceName: "shop" }).setMany([[name, "value", "a third column"]]);
  assert.equal(await q.get(name, {}, name), "value");
  const result = await inJob(q, name, async (job) => {
    if (job.text("ascii") === "child") return 7;
    const child = await job.spawn("child", name, "child");
    return job.step("before", () => 1).then(child.result);
  });
  assert.equal(result, 7);
});

nodeTest("options that would be dropped are reported", async ({ q, name, open, warnings }) => {
  const calls = [
    () => q.set(name, "", new Map([["ttl", 1]])),
    () => q.set(name, "", new Date()),
    () => instrument(q, "provider"),
    () => startNode("quorate-server"),
  ];
  for (const call of calls) await assert.rejects(async () => call(), TypeError, String(call));
  const text = await inJob(q, name, async (job) => {
    await assert.rejects(job.waitFor("a", AbortSignal.abort()), TypeError);
    await job.setProgress(1, 100);
    return job.text("utf8");
  });
  await (await open()).close({ timeout: 1 });
  assert.deepEqual(
    [text, ...warnings.map(([message]) => message.split(" ")[0])],
    ["ä", "job.setProgress", "close"],
  );
});

nodeTest("each call obeys its signal while no node answers", async ({ q, name, open, proxy }) => {
  const via = await proxy();
  const other = await open(via.url, { timeout: 600_000 });
  const lock = await other.lock(name, { ttl: 600_000 });
  const message = { topic: name, id: 1, attempt: 1 };
  const argumentsOf = {
    "": "connect result progress state info cancel retry release",
    a: "get getVersioned invalidate delete exists ttl scan follow getPrefix followPrefix getHash getHashVersioned followHash lock tryLock leader followLeader members followMembers jobs history tenants pauseTopic resumeTopic schedules fetch timeOut",
    "a a": "set getField deleteFields campaign join publish publishFull submit findJob removeSchedule signal",
    "a 1": "increment expire removeJobs retryJobs",
    "a a 1": "incrementField",
  };
  const lists = {
    call: ["PING", []],
    commit: [new Transaction().delete(name)],
    getMany: [[name]],
    getOrCompute: [name, () => ""],
    rateLimit: [name, 1],
    setMany: [{ a: 1 }],
    setFields: [name, { a: 1 }],
    withLock: [name, ignore],
    publishMany: [name, [""]],
    configureTopic: [name],
    configureTenant: [name, "a"],
    ack: [message],
    nack: [message],
    extend: [message, 1],
  };
  for (const [words, methods] of Object.entries(argumentsOf)) {
    const list = words.split(" ").flatMap((word) => (word ? [Number(word) || word] : []));
    for (const method of methods.split(" ")) lists[method] = list;
  }
  via.mode = "silent";
  const controller = new AbortController();
  const { signal } = controller;
  const calls = [connect(via.url, { signal, onWarning: ignore })];
  for (const object of [other, other.job(name, 1), lock]) {
    for (const method of methodsOf(object).filter(
      (each) => !["close", "addHook", "job", "worker", "task", "bind", "sendSignal"].includes(each),
    )) {
      const options = method.startsWith("configure") ? { signal, maxLength: 1 } : { signal };
      if (method === "rateLimit") options.per = 1000;
      const list = method === "history" && object !== other ? [] : lists[method];
      const result = object[method](...list, options);
      calls.push(result.next?.() ?? result);
    }
  }
  const ends = Promise.allSettled(calls);
  await poll("the calls are sent", () => via.sent.includes("QGET"));
  controller.abort(new Error("enough"));
  assert.deepEqual(new Set((await ends).map(({ reason }) => reason)), new Set([signal.reason]));
  via.mode = "pass";
  via.cut();
  await q.call("PING");
});

nodeTest("a signal ends a slow hook's call, and a page", async ({ q, name, stored }) => {
  await q.setMany({ [`${name}:a`]: 1, [`${name}:b`]: 1 });
  for (const tenant of "ab") await q.publish(name, "", { tenant });
  for (const [method, subject] of Object.entries({ scan: `${name}:*`, jobs: name, tenants: name })) {
    const controller = new AbortController();
    const items = q[method](subject, { signal: controller.signal });
    await items.next();
    controller.abort();
    await assert.rejects(items.next(), { name: "AbortError" }, method);
  }
  const gate = new AbortController();
  const sendings = [];
  q.addHook({ publish: (_, next) => sendings[sendings.push(once(gate.signal, "abort").then(next)) - 1] });
  for (const call of [
    (signal) => q.publish(name, "", { signal }),
    (signal) => q.publishMany(name, [""], { signal }),
  ]) {
    const controller = new AbortController();
    const published = call(controller.signal);
    controller.abort();
    await assert.rejects(published, { name: "AbortError" });
  }
  gate.abort();
  await Promise.allSettled(sendings);
  assert.deepEqual([sendings.length, await stored()], [2, 2]);
});

nodeTest("a loop that repeats a call of a closed client lets timers run", async ({ program }) => {
  const child = program(`
    await q.close();
    setTimeout(() => process.exit(0));
    for (;;) await q.get(name).catch(() => {});`);
  assert.deepEqual(await child.ended, [0, null]);
});
