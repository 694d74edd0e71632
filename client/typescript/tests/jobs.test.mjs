// Handlers that lock, postpone, block or hang. No healthy job may become a dead letter.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { Postpone } from "quorate";
import { poll, startCluster } from "./nodes.mjs";
import { aborted, nodeTest, server } from "./support.mjs";

const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
const untilDone = (stored, topic) => poll("all jobs have ended", async () => (await stored(topic)) === 0);

nodeTest(
  "the lock of a job ends with each outcome, and fences the commit",
  async ({ q, name, stored, untilLock }) => {
    await q.configureTopic(name, { maxFailures: 1 });
    await q.publishMany(name, ["error", "empty", "lost"]);
    q.worker(name, async (job) => {
      const lock = await job.lock(name, { ttl: 600_000 });
      assert.equal((await job.lock(name)).token, lock.token);
      if (job.text() === "error") throw new Error("broken");
      if (job.text() === "empty") return;
      if (job.attempt === 1) await q.call("LOCKFORCE", [name]);
      job.transaction.increment(name, job.attempt);
    }).run();
    await untilDone(stored);
    await untilLock(0, 0);
    assert.deepEqual([await q.get(name), await stored(`${name}.dlq`)], ["2", 1]);
  },
);

nodeTest("a deadlock of jobs is no failure", async ({ q, name, stored }) => {
  await q.configureTopic(name, { maxFailures: 1 });
  await q.publishMany(name, ["ab", "ba"]);
  let holders = 0;
  const handle = async (job) => {
    await job.lock(name + job.text()[0]);
    holders++;
    await poll("both have a lock", () => holders >= 2);
    await job.lock(name + job.text()[1]);
    job.transaction.increment(name);
  };
  q.worker(name, handle, { concurrency: 2 }).run();
  await untilDone(stored);
  assert.equal(await q.get(name), "2");
});

nodeTest("only failures count, also for the delay", async ({ q, name, stored }) => {
  await q.configureTopic(name, { maxFailures: 2 });
  await q.publish(name, "m");
  const seen = [];
  q.worker(name, (job) => {
    seen.push([job.failures, job.isLastAttempt]);
    job.transaction.increment(name);
    if (job.attempt <= 10) throw job.attempt < 10 ? new Postpone(0) : new Error("broken");
  }).run();
  await untilDone(stored);
  assert.deepEqual([seen, await q.get(name)], [[...Array(10).fill([0, false]), [1, true]], "1"]);
});

nodeTest(
  "the time limit fails a job, and frees its place and its locks",
  async ({ q, name, stored, untilLock }) => {
    await q.configureTopic(name, { maxFailures: 1 });
    await q.publishMany(name, ["hang", "wait", "return", "block", "pass"]);
    await q.lock(name);
    const actions = {
      hang: (job) => job.lock(`${name}:own`, { ttl: 600_000 }).then(() => new Promise(() => {})),
      wait: (job) => job.lock(name, { wait: 1200 }).catch(() => aborted(job.signal)),
      return: (job) => aborted(job.signal),
      block: () => block(1100),
      pass() {},
    };
    const signals = [];
    const handle = (job) => {
      signals.push(job.signal);
      job.transaction.call("APPEND", [name, job.body]);
      return actions[job.text()](job);
    };
    q.worker(name, handle, { timeLimit: 1000 }).run();
    await untilDone(stored);
    await Promise.all([untilLock(1, 0), q.lock(`${name}:own`)]);
    assert.deepEqual([await q.get(name), await stored(`${name}.dlq`)], ["pass", 4]);
    assert.deepEqual(
      signals.map(({ reason }) => /timeLimit/.test(reason)),
      [true, true, true, true, false],
    );
  },
);

for (const [concurrency, steps] of [
  [1, "block"],
  [4, "block write"],
  [4, "await block"],
  [4, "await block await write"],
  [1, "block await write"],
]) {
  nodeTest(`a job outlasts its lease and runs once: ${concurrency} ${steps}`, async ({ q, name, stored }) => {
    await q.configureTopic(name, { maxFailures: 3 });
    await q.publish(name, "m");
    let calls = 0;
    const handle = async (job) => {
      calls++;
      for (const step of steps.split(" ")) {
        if (step === "block") block(2500);
        if (step === "await") for (const key of "abc") await q.get(key);
        if (step === "write") job.transaction.increment(name);
      }
    };
    q.worker(name, handle, { concurrency, lease: 1500 }).run();
    await untilDone(stored);
    assert.deepEqual(
      [calls, await stored(`${name}.dlq`), await q.exists(name)],
      [1, 0, steps.endsWith("write")],
    );
  });
}

nodeTest("each job has a fresh context", async ({ q, name, stored }) => {
  const storage = new AsyncLocalStorage();
  const seen = [];
  await q.publishMany(name, Array(20).fill("m"));
  const handle = (job) => {
    seen.push(storage.getStore());
    job.onOutcome(() => seen.push(storage.getStore()));
    return Promise.resolve().then(() => storage.enterWith(job.id));
  };
  storage.run("request", () => q.worker(name, handle, { concurrency: 2 }).run());
  await untilDone(stored);
  assert.deepEqual(seen, Array(40).fill(undefined));
});

nodeTest(
  "a full topic is no failure of the job that publishes to it",
  async ({ q, name, stored, warnings }) => {
    await q.configureTopic(name, { maxFailures: 1 });
    await q.configureTopic(`${name}:next`, { maxLength: 1 });
    await q.publishMany(name, [1, 2, 3]);
    const forward = (job) => job.transaction.publish(`${name}:next`, job.body);
    const worker = q.worker(name, forward, { lease: 3_600_000 });
    await worker.runUntilEmpty();
    await poll("two refusals", () => warnings.length >= 2);
    worker.run();
    await q.configureTopic(`${name}:next`, { maxLength: 3 });
    await untilDone(stored);
    assert.equal(await stored(`${name}:next`), 3);
  },
);

nodeTest("an idle worker cancels its only request", async ({ q, name, open, proxy }) => {
  const via = await proxy();
  const worker = (await open(via.url)).worker(name, assert.fail, { grace: Infinity });
  worker.run();
  await poll("three checks of the node", () => via.sent.split("READY").length > 3);
  await worker.stop();
  await q.publish(name, "m");
  assert.deepEqual(
    [via.sent.match(/FETCH|CANCEL/g), (await q.fetch(name))[0].attempt],
    [["FETCH", "CANCEL"], 1],
  );
});

nodeTest("the wait for a dead holder does not count for the time limit", async ({ q, name, stored }) => {
  await q.configureTopic(name, { maxFailures: 1 });
  await q.publishMany(name, [1, 2, 3]);
  await q.call("LOCK", [name, "OWNER", "dead", "TTL", 2500]);
  const handle = async (job) => {
    await job.lock(name);
    job.transaction.increment(name);
  };
  q.worker(name, handle, { concurrency: 3, timeLimit: 1000 }).run();
  await untilDone(stored);
  assert.equal(await q.get(name), "3");
});

nodeTest("a job cannot change the mode of its lock", async ({ q, name, stored, warnings }) => {
  const modes = [{}, { shared: true }, { slots: 2 }, { slots: 3 }];
  await q.configureTopic(name, { maxFailures: 1 });
  await q.publishMany(name, modes.keys());
  q.worker(name, async (job) => {
    const first = modes[job.text()];
    const { token } = await job.lock(name, first);
    for (const mode of modes) {
      if (mode !== first) await assert.rejects(job.lock(name, mode), /UsageError.*same mode/);
    }
    assert.equal((await job.lock(name, first)).token, token);
  }).run();
  await untilDone(stored);
  assert.deepEqual(warnings, []);
});

nodeTest("a lock without await fails its job", async ({ q, name, stored, warnings, untilLock }) => {
  const actions = {
    waiting: (job) => void job.lock(name),
    caught: (job) => void job.lock(name).catch(() => {}),
    invalid: (job) => void job.lock(name, { ttl: 0 }),
    refused(job) {
      job.lock(name, { wait: 0 });
      return job.lock(name).catch(() => {});
    },
    granted(job) {
      job.lock(`${name}:free`);
      return job.lock(`${name}:free`);
    },
  };
  await q.lock(name);
  await q.configureTopic(name, { maxFailures: 1 });
  await q.publishMany(name, Object.keys(actions));
  q.worker(name, (job) => {
    job.transaction.increment(name);
    return actions[job.text()](job);
  }).run();
  await untilDone(stored);
  await Promise.all([untilLock(1, 0), q.lock(`${name}:free`)]);
  assert.deepEqual([await q.get(name), warnings.length], [null, 5]);
  for (const [, error] of warnings) assert.match(String(error), /UsageError.*await each call/);
});

nodeTest("a lock in another shard is refused at once", async ({ open }) => {
  const { url } = await startCluster(server(), { shards: 2 });
  const q = await open(url);
  await q.lock("a");
  const ends = [];
  q.worker("{b}jobs", (job) => job.lock(job.text(), { wait: 0 }).then(() => "ok")).run();
  for (const name of ["a", "{b}a", "c", "d"])
    ends.push(await (await q.submit("{b}jobs", name)).result().catch(String));
  assert.match(ends.join(), /^JobFailedError.*with \{b\},ok,ok,JobFailedError.*with \{b\}$/);
});

nodeTest("a worker asks once for the shard of a lock", async ({ q, name, open, proxy, stored }) => {
  const via = await proxy();
  await q.publishMany(name, [1, 2, 3]);
  (await open(via.url)).worker(name, (job) => job.lock(`${name}:lock`)).run();
  await untilDone(stored);
  assert.equal(via.sent.match(/EXEC/g).length, 4);
});
