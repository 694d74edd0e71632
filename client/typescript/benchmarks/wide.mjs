// Times each family of calls beside ioredis, in turn, on one node. `bench-client wide` runs it.
//
//   npm run build && npm install --no-save ioredis@6
//   node benchmarks/wide.mjs HOST:PORT [FILTER]
//
// For each row whose name contains FILTER, it prints a line of JSON with this process's CPU time for a call.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { createRequire } from "node:module";
import { App, connect, defineTask, Transaction } from "quorate";
import { z } from "zod";

const TURN_MS = 70;
const TURNS = 7;
const WARM_UP_TURNS = 2;
const KEEP_MS = 10_000;
const SMALL = "x".repeat(100);
const LARGE = "x".repeat(1_000_000);

const [address, filter = ""] = process.argv.slice(2);
if (!address) throw new Error("usage: wide.mjs HOST:PORT [FILTER]");
const Redis = createRequire(import.meta.url)("ioredis");
const [q, redis] = [await connect(`quorate://${address}`), new Redis(`redis://${address}`)];

const times = (length, make) => Array.from({ length }, (_, index) => make(index));
const entries = (length, prefix) => Object.fromEntries(times(length, (index) => [prefix + index, SMALL]));
const repliesOf = async (multi) => (await multi.exec()).map(([error, reply]) => error ?? reply);

// Each family gets a name for its data, and a size. A row has a title, our call, the peer's call, and the
// result of both. It may read what the rows before it have written.
function values(key, value) {
  const options = { binary: Buffer.isBuffer(value) };
  const get = options.binary ? "getBuffer" : "get";
  return [
    ["set", () => q.set(key, value), async () => (await redis.set(key, value)) === "OK", true],
    ["get", () => q.get(key, options), () => redis[get](key), value],
  ];
}

function counters(key) {
  const [counter, limiter] = [`${key}:counter`, `${key}:limiter`];
  const limit = async () => (await q.rateLimit(limiter, 1e6, { per: 1000 })).allowed;
  const lock = async () => (await q.lock(key)).release();
  const peerLock = async () => {
    const token = await redis.call("LOCK", key, "OWNER", randomUUID(), "TTL", 30_000, "WAIT", 30_000);
    assert.equal(await redis.call("UNLOCK", key, "TOKEN", token), 1);
  };
  return [
    ["increment", () => q.increment(counter, 0), () => redis.incrby(counter, 0), 0],
    ["rate limit", limit, async () => (await redis.call("RATELIMIT", limiter, 1e6, "1s"))[0] === 1, true],
    ["lock and unlock", lock, peerLock, undefined],
  ];
}

function manyKeys(prefix, count) {
  const all = entries(count, prefix);
  const [keys, stored] = [Object.keys(all), Object.values(all)];
  const atOnce = (client) => () => Promise.all(keys.map((key) => client.get(key)));
  const commit = () => q.commit(keys.reduce((all, key) => all.set(key, SMALL), new Transaction()));
  const exec = () => repliesOf(keys.reduce((all, key) => all.set(key, SMALL), redis.multi()));
  const peerPrefix = async () => {
    const reply = await redis.call("GETPREFIX", prefix);
    const flat = reply[reply.indexOf("values") + 1];
    return new Map(times(flat.length / 2, (index) => [flat[2 * index], flat[2 * index + 1]]));
  };
  return [
    ["set many", () => q.setMany(all), async () => void (await redis.mset(all)), undefined],
    ["get many", () => q.getMany(keys), () => redis.mget(keys), stored],
    ["gets at once", atOnce(q), atOnce(redis), stored],
    ["get prefix", () => q.getPrefix(prefix), peerPrefix, new Map(Object.entries(all))],
    ["transaction", commit, exec, keys.map(() => "OK")],
  ];
}

async function hashes(key, count) {
  const fields = entries(count, "field:");
  await q.setFields(key, fields);
  return [
    ["set fields", () => q.setFields(key, fields), () => redis.hset(key, fields), 0],
    ["get hash", () => q.getHash(key), () => redis.hgetall(key), fields],
    ["get field", () => q.getField(key, "field:1"), () => redis.hget(key, "field:1"), SMALL],
  ];
}

function messages(topic, bodies) {
  const count = bodies.length;
  const ours = async () => {
    await (count === 1 ? q.publish(topic, bodies[0]) : q.publishMany(topic, bodies));
    return q.ack(await q.fetch(topic, { count }));
  };
  const peer = async () => {
    if (count === 1) await redis.call("PUB", topic, bodies[0]);
    else await redis.multi(bodies.map((body) => ["call", "PUB", topic, body])).exec();
    const fetched = await redis.callBuffer("FETCH", topic, "COUNT", count);
    return redis.call("ACK", topic, ...fetched.map(([id, attempt]) => `${id}@${attempt}`));
  };
  return [["publish, fetch and ack", ours, peer, count]];
}

/** The library has no subscriber of live messages. */
function liveMessages(channel, body) {
  return [["publish live", () => q.call("PUBLISH", [channel, body]), () => redis.publish(channel, body), 0]];
}

/** The peer has no worker: it sends the four requests of a job in a row, and checks what it reads. */
function tasks(topic, { title, lines, schema }) {
  const line = (index) => ({ sku: `sku-${index}`, count: index, price: index + 0.5, note: null });
  const order = { id: "order-1", lines: times(lines, line) };
  const task = defineTask(topic, { keep: KEEP_MS, body: schema, result: schema });
  void new App().handler(task, (job) => job.data).run(q);
  const read = (json) => (schema ? schema.parse(JSON.parse(json)) : JSON.parse(json));
  const peer = async () => {
    const queue = `{${topic}}peer`;
    await redis.call("PUB", queue, JSON.stringify(order));
    const [[id, attempt, body]] = await redis.call("FETCH", queue);
    const commit = redis.multi().set(queue + id, JSON.stringify(read(body)), "PX", KEEP_MS);
    await commit.call("ACK", queue, `${id}@${attempt}`).exec();
    return read(await redis.get(queue + id));
  };
  const ours = async () => (await q.task(task).submit(order)).result();
  return [[title, ours, peer, schema?.parse(order) ?? order]];
}

const Line = z.object({ sku: z.string(), count: z.int(), price: z.number(), note: z.string().nullable() });
const Order = z.object({ id: z.string(), lines: z.array(Line) });
const OrderWithDefaults = Order.extend({
  lines: z.array(Line.extend({ unit: z.string().default("piece") })),
});
const orders = (title, schema) => ({
  "2 lines": { title, schema, lines: 2 },
  "2,000 lines": { title, schema, lines: 2000 },
});
const FAMILIES = [
  [values, { "100 B": SMALL, "1 MB": LARGE, "1 MB of bytes": Buffer.from(LARGE) }],
  [counters, { "one key": 1 }],
  [manyKeys, { "10 keys": 10, "1,000 keys": 1000 }],
  [hashes, { "10 fields": 10, "10,000 fields": 10_000 }],
  [messages, { "100 B": [SMALL], "1 MB": [LARGE], "1,000 messages": times(1000, () => SMALL) }],
  [liveMessages, { "100 B": SMALL, "1 MB": LARGE }],
  [tasks, orders("typed task", Order)],
  [tasks, orders("task with defaults", OrderWithDefaults)],
  [tasks, orders("untyped task")],
];

/** Returns the CPU time for one call of each side, in µs. */
async function measure(sides, expected) {
  const totals = sides.map(() => ({ micros: 0, calls: 0 }));
  for (let turn = -WARM_UP_TURNS; turn < TURNS; turn++) {
    for (const [side, call] of sides.entries()) {
      const [before, until] = [process.cpuUsage(), performance.now() + TURN_MS];
      let [calls, result] = [0];
      for (; calls === 0 || performance.now() < until; calls++) result = await call();
      const { user, system } = process.cpuUsage(before);
      assert.deepEqual(result, expected);
      if (turn < 0) continue;
      totals[side].micros += user + system;
      totals[side].calls += calls;
    }
  }
  return totals.map(({ micros, calls }) => Number((micros / calls).toFixed(1)));
}

for (const [family, sizes] of FAMILIES) {
  for (const [size, input] of Object.entries(sizes)) {
    for (const [title, ours, peer, expected] of await family(`wide:${randomUUID().slice(0, 8)}:`, input)) {
      const name = `${title}, ${size}`;
      await ours();
      if (!name.includes(filter)) continue;
      const [ours_us, peer_us] = await measure([ours, peer], expected);
      console.log(JSON.stringify({ name, peer: "ioredis", ours_us, peer_us }));
    }
  }
}
await Promise.all([q.close(), redis.quit()]);
