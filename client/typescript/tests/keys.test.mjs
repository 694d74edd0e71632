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
    [() => q.set(name, Buffer.alloc((8 << 20) + 1)), { name: "TooLargeError", cause: "too_large" }],
    [() => q.set(name, "ü".repeat(5 << 20)), { name: "TooLargeError", cause: "too_large" }],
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
