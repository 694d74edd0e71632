// A cycle of nested locks is a deadlock. Work that a holder does not wait for closes none.

import assert from "node:assert/strict";
import { poll, startCluster } from "./nodes.mjs";
import { nodeTest, server } from "./support.mjs";

const ignore = () => {};

/** Returns a function that resolves when two callers have reached it. */
function meeting() {
  const { promise, resolve } = Promise.withResolvers();
  let arrived = 0;
  return () => {
    if (++arrived === 2) resolve();
    return promise;
  };
}

async function endsOf(calls) {
  return (await Promise.allSettled(calls)).map(({ reason }) => reason?.name ?? "done").sort();
}

const WAYS_TO_WAIT = {
  return: (inner) => inner(),
  await: async (inner) => void (await inner()),
  all: (inner) => Promise.all([inner(), null]),
  allSettled: async (inner) => {
    const [{ reason }] = await Promise.allSettled([inner()]);
    if (reason) throw reason;
  },
  chain: (inner) => Promise.resolve().then(inner).finally(ignore),
  deep: async function deep(inner, depth = 50) {
    return await (depth === 0 ? inner() : deep(inner, depth - 1));
  },
};

nodeTest("opposite orders are a deadlock, however the block waits", async ({ q, name, open }) => {
  const other = await open();
  const { stackTraceLimit, prepareStackTrace } = Error;
  for (const [way, waitFor] of Object.entries(WAYS_TO_WAIT)) {
    const meet = meeting();
    const nest = (outer, inner, client) =>
      q.withLock(`${name}:${outer}`, async () => {
        await meet();
        return waitFor(() => client.withLock(`${name}:${inner}`, ignore));
      });
    assert.deepEqual(
      await endsOf([nest("a", "b", q), nest("b", "a", other)]),
      ["DeadlockError", "done"],
      way,
    );
  }
  assert.deepEqual([Error.stackTraceLimit, Error.prepareStackTrace], [stackTraceLimit, prepareStackTrace]);
});

nodeTest("a block that waits for its own lock is a deadlock, at any depth", async ({ q, name }) => {
  const nest = (depth, last) =>
    q.withLock(`${name}:${depth}`, () => (depth ? nest(depth - 1, last) : last()));
  for (const last of [() => q.lock(`${name}:15`), () => q.campaign(`${name}:0`, "here")])
    await assert.rejects(nest(20, last), { name: "DeadlockError" });
  assert.equal(await nest(20, () => q.tryLock(`${name}:0`)), null);
  assert.equal(await nest(20, () => q.withLock(name, () => "free")), "free");
});

nodeTest("work in the background waits for the lock that started it", async ({ q, name, untilLock }) => {
  const later = (start) => (work) => new Promise((resolve) => start(() => resolve(work())));
  for (const begin of [
    (work) => work(),
    later(setTimeout),
    later(queueMicrotask),
    async (work) => await work(),
  ]) {
    let background;
    await q.withLock(name, async () => {
      background = begin(() => q.withLock(name, () => "afterwards"));
      await untilLock(1, 1);
    });
    assert.equal(await background, "afterwards");
  }
});

nodeTest("work in the background closes no cycle for others", async ({ q, name, untilLock }) => {
  const [held, cycle] = [meeting(), meeting()];
  const second = `${name}:2`;
  let background;
  const first = q.withLock(second, async () => {
    await held();
    background = q.withLock(name, ignore);
    await untilLock(1, 1);
    await cycle();
    await poll("the other block waits", async () => (await q.call("LOCKINFO", [second])).waiting === 1);
  });
  const other = q.withLock(name, async () => {
    await held();
    await cycle();
    await q.withLock(second, ignore);
  });
  await Promise.all([first, other]);
  await background;
});

nodeTest("only the block that awaits shared work is its outer lock", async ({ q, name, untilLock }) => {
  const [begun, awaited] = [Promise.withResolvers(), Promise.withResolvers()];
  const starter = q.withLock(name, async () => {
    begun.resolve({ shared: awaited.promise.then(() => q.withLock(name, () => "value")) });
    await untilLock(1, 1);
  });
  const { shared } = await begun.promise;
  const user = q.withLock(`${name}:2`, async () => {
    awaited.resolve();
    return await shared;
  });
  assert.deepEqual(await Promise.all([starter, user]), [undefined, "value"]);
});

nodeTest("a block that can go on with another promise is no deadlock", async ({ q, name, untilLock }) => {
  let loser;
  await q.withLock(name, () => Promise.any([(loser = q.withLock(name, () => "late")), untilLock(1, 1)]));
  assert.equal(await loser, "late");
});

nodeTest("parallel tasks under one lock exclude each other", async ({ q, name }) => {
  const add = () => q.withLock(name, async () => q.set(name, Number(await q.get(name)) + 1));
  await q.withLock(`${name}:outer`, () => Promise.all(Array.from({ length: 20 }, add)));
  assert.equal(await q.get(name), "20");
});

nodeTest("a lock of another cluster or user is no outer lock", async ({ open }) => {
  const { url, caFile, addUser } = await startCluster(server(), { isSecure: true });
  const admin = await open(url, { caFile });
  const shop = await open(await addUser("shop", "--prefix=shop:"), { caFile });
  assert.equal(await admin.withLock("admin", () => shop.withLock("shop:a", () => "done")), "done");

  const [a, b] = await Promise.all([1, 2].map(async () => open((await startCluster(server())).url)));
  const held = await b.lock("same");
  const waiting = a.withLock("same", ({ token }) => b.withLock("same", () => token));
  await poll("the wait", async () => (await b.call("LOCKINFO", ["same"])).waiting === 1);
  await held.release();
  assert.equal(await waiting, held.token);
});

nodeTest("a job that waits for its own lock fails", async ({ q, name }) => {
  const jobFirst = async (job) => {
    await job.lock(name);
    await q.withLock(name, ignore);
  };
  await q.configureTopic(name, { maxFailures: 1 });
  for (const handler of [
    jobFirst,
    (job) => job.step("step", () => jobFirst(job)),
    (job) => q.withLock(name, () => job.lock(name)),
  ]) {
    const handle = await q.submit(name, "");
    await q.worker(name, handler).runUntilEmpty();
    await assert.rejects(handle.result(), { name: "JobFailedError", reason: /DEADLOCK/ });
  }
});

nodeTest(
  "a job's background work, and work beside its step, wait for its lock",
  async ({ q, name, untilLock }) => {
    let background;
    const leavesWork = async (job) => {
      await job.lock(name);
      background = q.withLock(name, ignore);
      await untilLock(1, 1);
    };
    const worksBesideStep = async (job) => {
      const meet = meeting();
      const step = job.step("step", () =>
        job
          .lock(name)
          .then(meet)
          .then(() => untilLock(1, 1)),
      );
      await Promise.all([step, meet().then(() => q.withLock(name, ignore))]);
    };
    for (const handler of [leavesWork, worksBesideStep]) {
      const handle = await q.submit(name, "");
      await q.worker(name, (job) => handler(job).then(() => job.attempt)).runUntilEmpty();
      assert.deepEqual([await handle.result(), await background], [1, undefined]);
    }
  },
);
