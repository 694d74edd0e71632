// One caller computes a missing key.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { poll, startCluster } from "./nodes.mjs";
import { nodeTest, server } from "./support.mjs";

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

nodeTest("a key that becomes a hash during its computation stays one", async ({ q, name }) => {
  const compute = () => q.setFields(name, { a: 1 });
  assert.deepEqual([await q.getOrCompute(name, compute), await q.getHash(name)], ["1", { a: "1" }]);
  await assert.rejects(q.getOrCompute(name, compute), { code: "WRONGTYPE" });
});

nodeTest("a failed or cancelled computation passes its turn on", async ({ q, name }) => {
  const wait = 600_000;
  const controller = new AbortController();
  const { signal } = controller;
  const failing = [1, 2].map(() => q.getOrCompute(name, () => assert.fail("down"), { wait }));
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

nodeTest("a deletion or a write during a computation wins", async ({ q, name, open }) => {
  const other = await open();
  for (const [change, left] of [
    [() => other.delete(name), null],
    [() => other.set(name, "new").then(() => other.delete(name)), null],
    [() => other.call("FLUSHDB"), null],
    [() => other.set(name, "new"), "new"],
  ]) {
    const outdated = () => change().then(() => "old");
    assert.deepEqual(
      [await q.getOrCompute(name, outdated, { ttl: 3_600_000 }), await q.get(name)],
      ["old", left],
    );
  }
});

nodeTest("a caller after a deletion does not get the old value", async ({ q, name }) => {
  let later;
  const outdated = async () => {
    await q.delete(name);
    later = q.getOrCompute(name, () => "new", { wait: 600_000 });
    return "old";
  };
  assert.deepEqual([await q.getOrCompute(name, outdated, { wait: 600_000 }), await later], ["old", "new"]);
});

nodeTest("a computation that is slower than its wait is stored", async ({ q, name }) => {
  const second = Promise.withResolvers();
  const slow = async () => {
    await new Promise((resolve) => {
      const slower = () => (resolve(), second.promise);
      second.call = q.getOrCompute(name, slower, { wait: 50 });
    });
    return "first";
  };
  await q.getOrCompute(name, slow, { wait: 50, ttl: 600_000 });
  second.resolve("second");
  assert.deepEqual(
    [await second.call, await q.get(name), (await q.ttl(name)) <= 600_000],
    ["second", "first", true],
  );
});

nodeTest("all callers learn of a failing computation after two runs", async ({ name, open }) => {
  for (const [processes, duration] of [
    [1, 0],
    [1, 300],
    [30, 1000],
    [3, 1000],
  ]) {
    const clients = await Promise.all(Array.from({ length: processes }, () => open()));
    const key = `${name}:${processes}:${duration}`;
    let runs = 0;
    const failing = async () => {
      runs++;
      await sleep(duration);
      throw new Error("down");
    };
    const calls = Array.from({ length: 30 }, (_, at) => clients[at % processes].getOrCompute(key, failing));
    const ends = (await Promise.allSettled(calls)).map(({ reason }) => reason.cause ?? reason.message);
    assert.deepEqual([runs, ends.sort()], [2, ["down", "down", ...Array(28).fill("fill_failed")]], key);
    assert.equal(await clients[0].getOrCompute(key, () => "up"), "up");
  }
});

nodeTest("one failure and any number of cancellations fail no other caller", async ({ q, name }) => {
  let runs = 0;
  const call = () => {
    const controller = new AbortController();
    const compute = () => {
      if (++runs === 3) throw new Error("down");
      return runs < 6 ? new Promise(() => controller.abort()) : "up";
    };
    return q.getOrCompute(name, compute, { wait: 600_000, signal: controller.signal }).catch(() => "left");
  };
  const ends = await Promise.all(Array.from({ length: 9 }, call));
  assert.deepEqual(ends.sort(), [...Array(5).fill("left"), ...Array(4).fill("up")]);
});
