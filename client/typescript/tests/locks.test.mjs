// Locks, elections and membership.

import assert from "node:assert/strict";
import { poll } from "./nodes.mjs";
import { aborted, nodeTest } from "./support.mjs";

nodeTest("the tasks of one client exclude each other", async ({ q, name }) => {
  const add = async (lock) => {
    await q.set(name, Number(await q.get(name)) + 1, { fence: lock });
    return lock.token;
  };
  const tokens = await Promise.all(Array.from({ length: 20 }, () => q.withLock(name, add)));
  assert.deepEqual([await q.get(name), new Set(tokens).size], ["20", 20]);
  await assert.rejects(
    q.withLock(name, () => Promise.reject(new Error("own"))),
    /own/,
  );
  assert(await q.tryLock(name));
});

nodeTest("shared locks, semaphores and the end of a wait", async ({ q, name }) => {
  await Promise.all([q.lock(name, { shared: true }), q.lock(name, { shared: true })]);
  assert.equal(await q.tryLock(name), null);
  await assert.rejects(q.lock(name, { wait: 50 }), { name: "LockTimeoutError" });
  const slots = await Promise.all([1, 2, 3].map(() => q.tryLock(`${name}:slots`, { slots: 2 })));
  assert.equal(slots.filter(Boolean).length, 2);
});

nodeTest("a lock outlasts its lease and a new connection", async ({ q, name, open, proxy, untilLock }) => {
  const via = await proxy();
  const lock = await (await open(via.url)).lock(name, { ttl: 5000 });
  via.cut();
  assert.equal(await q.tryLock(name, { wait: 5500 }), null);
  assert.deepEqual([lock.lost, lock.signal.aborted], [false, false]);
  await lock[Symbol.asyncDispose]();
  await lock.release();
  assert.deepEqual([lock.lost, lock.signal.aborted], [true, true]);
  await untilLock(0, 0);
});

nodeTest("a holder that is cut off learns of its loss first", async ({ q, name, open, proxy }) => {
  const via = await proxy();
  const holder = await open(via.url);
  const lock = await holder.lock(name, { ttl: 1500 });
  const { signal } = await holder.lock(`${name}:2`, { ttl: 1500 });
  via.mode = "silent";
  await q.lock(name);
  // If this process was paused, the reply comes before the timer. So only `lost` has an order.
  assert(lock.lost);
  assert.equal((await aborted(signal)).name, "LockLostError");
  await assert.rejects(q.set(name, "v", { fence: lock }), { name: "FencedError" });
  via.mode = "pass";
  await assert.rejects(lock.release(), { name: "LockLostError", message: /renewed in time/ });
});

nodeTest("a blocked event loop sees the loss", async ({ q, name }) => {
  const lock = await q.lock(name, { ttl: 500 });
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 500);
  assert.deepEqual([lock.lost, lock.signal.aborted], [true, true]);
});

nodeTest("the holder is told of LOCKFORCE", async ({ q, name, warnings }) => {
  const work = async (lock) => {
    await q.call("LOCKFORCE", [name]);
    await aborted(lock.signal);
  };
  await assert.rejects(q.withLock(name, work, { ttl: 600_000 }), { name: "LockLostError" });
  assert.match(warnings[0][0], /no longer held/);
});

nodeTest("a failing onWarning does not end the process", async ({ program }) => {
  for (const kind of ["", "async"]) {
    const child = program(`
      console.warn = (format, message) => console.log(message);
      const other = new quorate.Client(undefined, { onWarning: ${kind} () => { throw new Error("full"); } });
      await other.lock(name);
      await q.call("LOCKFORCE", [name]);`);
    assert.match(await child.line(), /no longer held/);
    assert.deepEqual([await child.line(), await child.ended], ["onWarning has failed", [0, null]]);
  }
});

nodeTest("a cancelled wait leaves nothing behind", async ({ q, name, untilLock }) => {
  const holder = await q.lock(name);
  const controller = new AbortController();
  const waiter = q.lock(name, { wait: Infinity, signal: controller.signal });
  await untilLock(1, 1);
  controller.abort();
  await assert.rejects(waiter, { name: "AbortError" });
  await untilLock(1, 0);
  await holder.release();

  const late = new AbortController();
  const granted = q.lock(name, { ttl: 600_000, signal: late.signal });
  process.nextTick(() => late.abort());
  await assert.rejects(granted, { name: "AbortError" });
  await q.lock(name);
});

nodeTest("a lost grant and a lost release are no error", async ({ name, open, proxy, untilLock }) => {
  const via = await proxy();
  const q = await open(via.url);
  via.mode = "drop-reply";
  const lock = await q.lock(name);
  via.mode = "drop-reply";
  await lock.release();
  await untilLock(0, 0);
});

nodeTest("one owner takes several locks, and a deadlock is refused", async ({ q, name, untilLock }) => {
  const [first, second] = [await q.lock(name), await q.lock(`${name}:2`)];
  await assert.rejects(q.lock(name, { owner: first.owner }), /holds or awaits/);
  const waiter = q.lock(name, { owner: second.owner });
  await untilLock(1, 1);
  await assert.rejects(q.lock(second.name, { owner: first.owner }), { name: "DeadlockError" });
  await first.release();
  assert.equal((await waiter).owner, second.owner);
});

nodeTest("close releases locks, also to its own waiters", async ({ name, open, untilLock }) => {
  const q = await open();
  const lock = await q.lock(name, { ttl: 600_000 });
  const waiter = assert.rejects(q.lock(name, { ttl: 600_000 }), { name: "ClosedError" });
  await untilLock(1, 1);
  await Promise.all([q.close(), waiter]);
  assert(lock.lost);
  await untilLock(0, 0);
});

nodeTest("a held lock keeps the process alive", async ({ q, name, program }) => {
  const child = program(
    `(await q.lock(name)).signal.onabort = () => console.log("lost"); console.warn = () => {};`,
  );
  await poll("the lock is held", () => q.leader(name));
  await q.call("LOCKFORCE", [name]);
  assert.deepEqual([await child.line(), await child.ended], ["lost", [0, null]]);
});

nodeTest("observers follow the leader", async ({ q, name, untilLock }) => {
  const controller = new AbortController();
  const leaders = q.followLeader(name, { signal: controller.signal });
  assert.equal((await leaders.next()).value, null);
  const first = await q.campaign(name, "host 1");
  assert.deepEqual((await leaders.next()).value, { address: "host 1", token: first.token });
  const second = q.campaign(name, "host 2");
  await untilLock(1, 1);
  await first.release();
  assert.deepEqual((await leaders.next()).value, { address: "host 2", token: (await second).token });
  const next = leaders.next();
  controller.abort();
  await assert.rejects(next, { name: "AbortError" });
});

nodeTest("observers follow the members", async ({ q, name }) => {
  const first = await q.join(name, "a");
  for (const address of ["b", "", ""]) await q.join(name, address);
  const observer = q.followMembers(name);
  const addresses = async () => (await observer.next()).value.map(({ address }) => address);
  assert.deepEqual(await addresses(), ["a", "b", "", ""]);
  await first.release();
  assert.deepEqual(await addresses(), ["b", "", ""]);
  assert.equal(await q.leader(name), null);
});

nodeTest("a member that restarts at its address is listed once", async ({ q, name, program }) => {
  const other = await q.join(name, "other");
  for (let start = 0; start < 3; start++) {
    const child = program(`console.log((await q.join(name, "here", { ttl: 600_000 })).token);`);
    const members = [
      { address: "other", token: other.token },
      { address: "here", token: Number(await child.line()) },
    ];
    child.kill("SIGKILL");
    assert.deepEqual([await q.members(name), (await q.followMembers(name).next()).value], [members, members]);
  }
});

nodeTest("a candidate repeats its wait, and keeps its place", async ({ q, name, open, proxy, untilLock }) => {
  const via = await proxy();
  const leader = await q.campaign(name, "first");
  const second = (await open(via.url)).campaign(name, "second", { ttl: 8000 });
  await untilLock(1, 1);
  q.lock(name, { wait: Infinity }).catch(() => {});
  await poll("three repetitions", () => via.sent.split("WAIT").length > 4);
  await leader.release();
  assert.deepEqual(await q.leader(name), { address: "second", token: (await second).token });
});

nodeTest("a member returns, and is listed once if it joins again", async ({ q, name, untilLock }) => {
  const first = await q.join(name, "here", { ttl: 600_000 });
  await q.call("LOCKFORCE", [name]);
  await untilLock(1, 0);
  const second = await q.join(name, "here", { ttl: 600_000 });
  assert(first.lost);
  await first.release();
  assert.deepEqual(await q.members(name), [{ address: "here", token: second.token }]);
  await q.call("LOCKFORCE", [name]);
  await untilLock(1, 0);
  await second.release();
  await untilLock(0, 0);
});

nodeTest("of calls at once with one owner, one gets the lock", async ({ q, name }) => {
  for (const mode of [{}, { slots: 2 }]) {
    const ends = await Promise.allSettled([1, 2, 3].map(() => q.lock(name, { owner: "a", ...mode })));
    assert.deepEqual(
      ends.map(({ reason }) => reason?.name),
      [undefined, "UsageError", "UsageError"],
    );
    await ends[0].value.release();
  }
});

nodeTest("the release of a lost lock leaves its owner's next hold alone", async ({ q, name }) => {
  const first = await q.lock(name, { ttl: 600_000 });
  const { now } = Date;
  Date.now = () => now() + 600_000;
  const { lost } = first;
  Date.now = now;
  const second = await q.lock(name, { owner: first.owner });
  assert.deepEqual([lost, second.token], [true, first.token]);
  await assert.rejects(first.release(), { name: "LockLostError" });
  assert.ok(!(await q.tryLock(name)));
  await second.release();
});
