// Keys, transactions, and the connection.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { Client, connect, Transaction } from "quorate";
import { freePort, poll, startCluster } from "./nodes.mjs";
import { nodeTest, PACKAGE, server } from "./support.mjs";

nodeTest("values are text, bytes or numbers", async ({ q, name }) => {
  for (const value of ["", "grüß 🌍", "ü".repeat(100), "x".repeat(8 << 20), 1.5, 2n ** 70n]) {
    await q.set(name, value);
    assert((await q.get(name)) === String(value));
  }
  const bytes = Uint8Array.of(0, 255, 13);
  const written = q.set(name, bytes);
  bytes.fill(1);
  await written;
  assert.deepEqual(await q.get(name, { binary: true }), Buffer.of(0, 255, 13));
  assert.deepEqual([await q.exists(name), await q.delete(name), await q.get(name)], [true, 1, null]);
  assert.deepEqual([await q.increment(name), await q.increment(name, 2n ** 60n)], [1, 2n ** 60n + 1n]);
});

nodeTest("conditions and expiry", async ({ q, name }) => {
  assert.equal(await q.ttl(name), null);
  assert.deepEqual(
    [await q.set(name, 1, { ifAbsent: true }), await q.set(name, 2, { ifAbsent: true })],
    [true, false],
  );
  const { value, version } = await q.getVersioned(name);
  assert.deepEqual([value, await q.ttl(name), await q.expire(name, 600_000)], ["1", Infinity, true]);
  assert.equal(await q.set(name, 3, { ifValue: 1, keepTtl: true }), true);
  assert.equal(await q.set(name, 4, { ifVersion: version }), false);
  assert((await q.ttl(name)) > 400_000 && (await q.ttl(name)) <= 600_000);
});

nodeTest("a wrong argument is named, and nothing is written", async ({ q, name }) => {
  for (const [call, message] of [
    [() => q.set(name, { a: 1 }), /serialize it first/],
    [() => q.set(name, "v", "EX", 10), /options must be an object/],
    [() => q.set(name, "v", { EX: 10 }), /"EX" is unknown/],
    [() => q.set(name, "v", { fence: null }), /fence must be a lock/],
    [() => q.set(name, "v", { fence: Promise.resolve() }), /fence must be a lock/],
    [() => q.set(name, "v", { ttl: NaN }), /ttl must be/],
    [() => q.set(name, "v", { timeout: 0 }), /timeout must be/],
    [() => q.set(name, "v", AbortSignal.abort()), /as an option/],
    [() => connect(undefined, AbortSignal.abort()), /as an option/],
    [() => q.set(name, "v", { signal: AbortSignal.abort(new Error("left")) }), /left/],
    [() => q.set(name, Buffer.alloc((8 << 20) + 1)), /^TooLargeError/],
    [() => q.set(name, "ü".repeat(5 << 20)), /^TooLargeError/],
    [() => q.publishMany(name, "text"), /must be an array/],
    [() => q.publishMany(name, Promise.resolve([])), /await missing/],
    [() => q.publish(name, "v", { at: new Date("never") }), /valid Date/],
    [() => q.call("SET", name, "v"), /options must be an object/],
    [() => q.call("MULTI"), /use Transaction/],
  ]) {
    await assert.rejects(call, message);
  }
  assert.equal(await q.exists(name), false);
});

nodeTest("an error has the stack of its caller", async ({ q, name }) => {
  await q.set(name, "text");
  const error = await (async function theCaller() {
    await q.increment(name);
  })().catch((caught) => caught);
  assert.match(error.stack, /^RefusedError: ERR.*theCaller/s);
});

nodeTest("one caller computes a missing value", async ({ q, name }) => {
  let computed = 0;
  const values = await Promise.all(
    [1, 2, 3].map(() => q.getOrCompute(name, async () => ++computed, { wait: 60_000 })),
  );
  assert.deepEqual([values, computed], [["1", "1", "1"], 1]);
});

nodeTest("a running computation cannot undo an invalidation", async ({ open }) => {
  const { url } = await startCluster(server(), { shards: 4 });
  const [q, other] = [await open(`${url}/1`), await open(`${url}/1`)];
  const wait = 600_000;
  for (const key of ["a", "ü.dlq", "{tag}c", Buffer.from([255])]) {
    const outdated = () => other.invalidate(key).then(() => "old");
    // The second computation begins while the marker of the first invalidation exists.
    for (const client of [q, other])
      assert.deepEqual([await client.getOrCompute(key, outdated, { wait }), await q.get(key)], ["old", null]);
    assert.deepEqual([await q.getOrCompute(key, () => "new", { wait }), await q.get(key)], ["new", "new"]);
    await q.invalidate(key);
    assert.equal(await other.get(key), null);
  }
  for (const marker of ["a{a}:invalidated", "{tag}c:invalidated"]) assert((await q.ttl(marker)) > 80_000_000);
  for (const withoutMarker of ["a{}", "long".repeat(3000)]) {
    assert.deepEqual([await q.getOrCompute(withoutMarker, () => 1), await q.get(withoutMarker)], ["1", "1"]);
    await assert.rejects(q.invalidate(withoutMarker), /CROSSSLOT|exceeds/);
  }
});

nodeTest("a key that becomes a hash during its computation is an error", async ({ q, name }) => {
  const compute = () => q.setFields(name, { a: 1 });
  await assert.rejects(q.getOrCompute(name, compute), { code: "WRONGTYPE" });
});

nodeTest("a failed or cancelled computation passes its turn on", async ({ q, name }) => {
  const wait = 600_000;
  const controller = new AbortController();
  const { signal } = controller;
  const failing = [1, 2, 3].map(() => q.getOrCompute(name, () => assert.fail("down"), { wait }));
  await Promise.all(failing.map((call) => assert.rejects(call, /down/)));
  const endless = () => new Promise(() => controller.abort());
  await assert.rejects(q.getOrCompute(name, endless, { wait, signal }), { name: "AbortError" });
  assert.equal(await q.getOrCompute(name, () => "up", { wait }), "up");
});

nodeTest("callers who have left do not keep a key empty", async ({ name, open, proxy }) => {
  const wait = 600_000;
  const via = await proxy();
  const [q, filler] = [await open(via.url), await open()];
  await filler.call("GETV", [name, "FILL", wait]);
  const controller = new AbortController();
  const left = [1, 2, 3].map(() => q.getOrCompute(name, assert.fail, { wait, signal: controller.signal }));
  await poll("a request waits", () => via.sent.includes("FILL"));
  controller.abort();
  await Promise.all(left.map((call) => assert.rejects(call, { name: "AbortError" })));
  await filler.close();
  assert.equal(await q.getOrCompute(name, () => "v", { wait }), "v");
});

nodeTest("the wait for a computation ends, and lets the process end", async ({ q, name, open, program }) => {
  await q.call("GETV", [name, "FILL", 600_000]);
  const child = program(`
    const isWaiting = (error) => /are computing it/.test(error.message);
    const compute = () => process.exit(1);
    const attempt = (timeout) => q.getOrCompute(name, compute, { wait: 1, timeout }).catch(isWaiting);
    for (let timeout = 50; !(await attempt(timeout)); ) timeout *= 2;`);
  assert.deepEqual(await child.ended, [0, null]);
  const other = await open();
  const waiting = assert.rejects(other.getOrCompute(name, assert.fail), { name: "ClosedError" });
  await other.call("PING");
  await Promise.all([other.close(), waiting]);
});

nodeTest("a transaction commits all or nothing", async ({ q, name, stored }) => {
  const build = () => new Transaction().watch(name, 0).set(name, "v").publish(name, "m");
  await assert.rejects(q.commit(build().increment(name)), { cause: "command_failed", command: 3 });
  const [status, id] = await q.commit(build());
  assert.deepEqual([status, typeof id], ["OK", "number"]);
  await assert.rejects(q.commit(build()), { name: "ConflictError" });
  await assert.rejects(q.commit(new Transaction().fence({ name, token: 1 }).delete(name)), {
    name: "FencedError",
  });
  assert.deepEqual([await q.get(name), await stored()], ["v", 1]);
});

nodeTest("thousands of calls and waits share a client", async ({ q, name }) => {
  const { signal } = new AbortController();
  const followers = Array.from({ length: 600 }, () => q.follow(`${name}:flag`, { signal }));
  await Promise.all(followers.map((follower) => follower.next()));
  const changes = followers.map((follower) => follower.next());
  const sums = await Promise.all(Array.from({ length: 3000 }, () => q.increment(name)));
  assert.deepEqual([new Set(sums).size, Math.max(...sums)], [3000, 3000]);
  await q.set(`${name}:flag`, "up");
  for (const change of await Promise.all(changes)) assert.equal(change.value.value, "up");
});

nodeTest("a write takes effect once although its reply is lost", async ({ name, open, proxy }) => {
  const via = await proxy();
  const q = await open(via.url);
  await q.increment(name);
  via.mode = "drop-reply";
  assert.deepEqual([await q.increment(name), via.mode, await q.get(name)], [2, "pass", "2"]);
  via.mode = "silent";
  await assert.rejects(q.increment(name, 1, { timeout: 100 }), { name: "InDoubtError" });
  await assert.rejects(q.get(name, { timeout: 100 }), { name: "UnavailableError", message: /no reply/ });
});

nodeTest("close finishes writes and ends waits", async ({ q, name, open }) => {
  const other = await open();
  const waiting = assert.rejects(other.fetch(name, { wait: Infinity }), { name: "ClosedError" });
  const written = other.set(name, "v");
  await other[Symbol.asyncDispose]();
  assert.deepEqual([await written, await q.get(name), await waiting], [true, "v", undefined]);
  await assert.rejects(other.get(name), { name: "ClosedError" });
});

nodeTest("a process ends without close, and closes its session", async ({ proxy, program }) => {
  for (const end of ["", "process.exit()", "await other.close()"]) {
    const via = await proxy();
    const child = program(`const other = new quorate.Client("${via.url}"); await other.set(name, 1); ${end}`);
    assert.deepEqual(await child.ended, [0, null]);
    await poll("SESSION CLOSE", () => via.sent.includes("CLOSE"));
  }
});

nodeTest("the next node is used, and unreachable ones are named", async ({ url, open }) => {
  const dead = `127.0.0.1:${await freePort()}`;
  assert.equal(await (await open(url.replace("//", `//${dead},`))).call("PING"), "PONG");
  const unreachable = { name: "UnavailableError", message: new RegExp(`${dead}: .*ECONNREFUSED`) };
  await assert.rejects(connect(`quorate://${dead}`), unreachable);
  await assert.rejects(new Client(`quorate://${dead}`, { timeout: 1000 }).set("key", 1), unreachable);
  await assert.rejects(connect(url.replace("quorate", "quorates")), /a node without a secret has no TLS/);
  await assert.rejects(connect(url.replace("//", "//a:b@")), { name: "AuthError" });
});

nodeTest("a refused connection gets advice", async () => {
  const url = `quorate://127.0.0.1:${await freePort()}`;
  await assert.rejects(connect(url), {
    name: "UnavailableError",
    message: /ECONNREFUSED.*; check that the nodes are running, and that the URL has/,
  });
  await assert.rejects(new Client(url, { timeout: 100 }).get("key"), {
    name: "UnavailableError",
    message: /limit was reached.*; check that the nodes/,
  });
});

nodeTest("the admin port is named as such", async ({ url }) => {
  const adminPort = Number(new URL(url).port) + 2;
  await assert.rejects(connect(`quorate://127.0.0.1:${adminPort}`), {
    name: "UnavailableError",
    message: /not a Quorate frame: "HTTP\/[\w. ]+"; this port speaks HTTP; give the client port/,
  });
});

nodeTest("TLS, a login and several shards", async ({ open }) => {
  const { url, caFile } = await startCluster(server(), { shards: 4, isSecure: true });
  const q = await open(url, { ca: readFileSync(caFile) });
  const keys = Array.from({ length: 20 }, (_, number) => `key${number}`);
  await q.setMany(new Map(keys.map((key) => [key, key])));
  assert.deepEqual(await q.getMany([...keys, "none"]), [...keys, null]);
  const scanned = [];
  for await (const key of q.scan("key*")) scanned.push(key);
  assert.deepEqual(scanned.sort(), keys.toSorted());
  assert.equal(await (await open(url, { caFile })).delete(keys), 20);
  for (const topic of keys) await q.publishMany(`${topic}.dlq`, ["a", "b"]);

  await assert.rejects(connect(url), { name: "AuthError", message: /certificate is refused.*caFile/ });
  await assert.rejects(
    connect(url.replace(/ops:[^@]+/, "ops:wrong"), { caFile }),
    /^AuthError: cannot log in/,
  );
  await assert.rejects(connect(url.replace(/ops:[^@]+@/, ""), { caFile }), { name: "AuthError" });
  await assert.rejects(connect(url, { caFile: `${PACKAGE}/README.md` }), /cannot read a certificate/);
});

nodeTest("a failed computation returns its turn to other clients", async ({ q, name, open }) => {
  const wait = 600_000;
  await assert.rejects(
    q.getOrCompute(name, () => assert.fail("down"), { wait }),
    /down/,
  );
  assert.equal(await (await open()).getOrCompute(name, () => "up", { wait }), "up");
});

nodeTest("a computed value without room is returned, and passes its turn on", async ({ name, open }) => {
  const q = await open((await startCluster(server(), { settings: ["--store-max-memory=1m"] })).url);
  for (const value of ["x".repeat(2 << 20), "fits"])
    assert.equal(await q.getOrCompute(name, () => value, { wait: 3_600_000 }), value);
  assert.equal(await q.get(name), "fits");
});
