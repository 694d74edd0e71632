// However a handler combines its calls, its delivery has one ending, and the log tells that one.

import assert from "node:assert/strict";
import { once } from "node:events";
import { setImmediate as turn } from "node:timers/promises";
import { Postpone, Reject, StepFailedError } from "quorate";
import { poll } from "./nodes.mjs";
import { aborted, nodeTest } from "./support.mjs";

const HOUR = 3_600_000;
const ignore = () => {};
const never = () => new Promise(ignore);
const messages = (warnings) => warnings.map(([message]) => message.replace(/job \d+ of "[^"]*"/, "JOB"));
const LOOP =
  /^the handler of JOB is still running after its delivery has ended; a loop probably catches every error/;

/** Runs one job until it no longer is ready, and returns its handle. */
async function runJob(q, topic, handler, options) {
  const handle = await q.submit(topic, "");
  await q.worker(topic, handler, options).runUntilEmpty();
  return handle;
}

nodeTest("a loop that catches every error holds up no other job", async ({ q, name, program }) => {
  await q.configureTopic(name, { backoff: [HOUR] });
  const bodies = ["sleeps", "fails", "misuses", "steps", "locks", "passes"];
  const handles = [];
  for (const body of bodies) handles.push(await q.submit(name, body));
  const child = program(`
    const calls = {
      sleeps: async (job, n) => [await job.step("poll " + n, () => n), await job.sleep("nap " + n, ${HOUR})],
      fails: (job, n) => job.step("poll " + n, () => Promise.reject(new Error("the bank is down"))),
      misuses: (job) => job.step("poll", () => 1),
      steps: async (job, n) => [n || await q.removeJobs(name, job.id), await job.step("a", () => 1)],
      locks: async (job, n) => [n || await q.removeJobs(name, job.id), await job.lock(name)],
    };
    const lines = [];
    const other = new quorate.Client(undefined, { onWarning: (line) => lines.push(line) });
    const worker = other.worker(name, async (job) => {
      for (let n = 0; job.text() !== "passes"; n++) await calls[job.text()](job, n).catch(() => {});
    });
    process.once("SIGTERM", () => worker.stop());
    await worker.run();
    console.log(JSON.stringify(lines));`);
  assert.equal(await handles.at(-1).result(), null);
  const [sleeps, fails, misuses] = await Promise.all(handles.slice(0, 3).map((handle) => handle.info()));
  assert.deepEqual([sleeps.waitsFor, sleeps.failures], ["sleep", 0]);
  assert.match(fails.reason, /^Error: the bank is down/);
  assert.deepEqual([misuses.state, /used twice/.test(misuses.reason)], ["dead", true]);
  child.kill("SIGTERM");
  const lines = messages(JSON.parse(await child.line()).map((line) => [line]));
  assert.equal(lines.filter((line) => LOOP.test(line)).length, 5);
  assert.deepEqual(await child.ended, [0, null]);
});

nodeTest("the time limit ends a loop of calls that decide nothing", async ({ q, name }) => {
  await q.configureTopic(name, { maxFailures: 1 });
  for (const call of [(job) => job.sleep("nap", "soon"), (job) => job.join([]), (job) => job.lock(name)]) {
    const handler = async (job) => {
      for (;;) await call(job).catch(ignore);
    };
    assert.match((await (await runJob(q, name, handler, { timeLimit: 200 })).info()).reason, /time limit/);
  }
});

nodeTest("a long loop with an end still runs its finally", async ({ q, name }) => {
  let ends = 0;
  await runJob(q, name, async (job) => {
    try {
      for (let number = 0; number < 2000; number++) await job.sleep(`nap ${number}`, HOUR).catch(ignore);
    } finally {
      ends++;
    }
  });
  await poll("the finally", () => ends === 1);
});

nodeTest("calls that overlap make a dead letter that shows the right form", async ({ q, name, warnings }) => {
  const ran = [];
  const step = (job, label) => job.step(label, () => ran.push(label));
  const deep = async (call, depth = 20) => (depth ? await deep(call, await (depth - 1)) : call());
  const spawn = (job) => Promise.all(["a", "b"].map((child) => job.spawn(child, `${name}:children`, "")));
  const deadline = /job\.waitFor\(name, \{ timeout \}\)$/;
  const cases = [
    [(job) => Promise.race([job.waitFor("approval"), job.sleep("deadline", 1000)]), deadline],
    [(job) => Promise.any([job.waitFor("yes"), job.waitFor("no")]), deadline],
    [(job) => Promise.allSettled([job.waitFor("yes"), deep(() => job.sleep("no", 1))]), deadline],
    [(job) => Promise.race([job.waitFor("approval"), deep(ignore)]), deadline],
    [(job) => Promise.all([step(job, "a"), job.sleep("nap", 1)]), deadline],
    [(job) => Promise.all([step(job, "a"), step(job, "b")]), /use job\.spawn and job\.join/],
    [(job) => job.step("a", () => job.sleep("nap", 1)), /use job\.spawn and job\.join/],
    [
      async (job) => Promise.all((await spawn(job)).map((child) => child.result())),
      /use job\.join\(children\)/,
    ],
    [(job) => Promise.all([step(job, "a"), job.lock(name)]), /holds a lock/],
  ];
  const worker = q.worker(name, (job) => cases[job.data][0](job), { json: true });
  for (const [index, [, reason]] of cases.entries()) {
    const handle = await q.submit(name, index);
    await worker.runUntilEmpty();
    await assert.rejects(
      handle.result({ timeout: 10_000 }),
      { name: "JobFailedError", reason },
      `case ${index}`,
    );
  }
  assert.deepEqual([ran, messages(warnings)], [[], cases.map(() => "JOB is rejected in attempt 1")]);
});

nodeTest(
  "the log does not say rejected if the wait was sent first",
  async ({ q, name, open, proxy, warnings }) => {
    const via = await proxy();
    const other = await open(via.url);
    const mistakes = [(job) => job.sleep("deadline", 1000), () => Promise.reject(new Reject("no")), ignore];
    for (const mistake of mistakes) {
      via.sent = "";
      const late = async (job) => {
        // The proxy runs in this process, so the reply cannot have come yet.
        while (!via.sent.includes("approval")) await turn();
        return mistake(job);
      };
      const handle = await runJob(other, name, (job) => Promise.race([job.waitFor("approval"), late(job)]));
      assert.equal((await q.job(name, handle.id).info()).waitsFor, "signal");
      assert.match(
        messages(warnings.splice(0)).join("|"),
        /^JOB waits, although its handler has a bug: [^|]+$/,
      );
    }
  },
);

nodeTest("stored values can be read at the same time", async ({ q, name }) => {
  q.worker(`${name}:children`, (job) => job.text()).run();
  const handler = async (job) => {
    const children = await Promise.all(["a", "b"].map((body) => job.spawn(body, `${name}:children`, body)));
    await job.join(children);
    const read = () => Promise.all(children.map((child) => child.result()));
    return Promise.all([read(), job.step("inside", read)]);
  };
  q.worker(name, handler).run();
  assert.equal(String(await (await q.submit(name, "")).result()), "a,b,a,b");
});

nodeTest("only caught failures of children are stored", async ({ q, name }) => {
  const topic = `${name}:children`;
  let isRepaired = false;
  q.worker(topic, (job) => (isRepaired ? job.text() : Promise.reject(new Reject("broken")))).run();
  const handler = async (job) => {
    const children = await Promise.all(["a", "b"].map((body) => job.spawn(body, topic, body)));
    await job.join(children);
    const read = async (child, index) => {
      for (let turns = 0; turns < 3 * index; turns++) await turn();
      return child.result().catch((error) => (job.text() === "catches" ? "failed" : Promise.reject(error)));
    };
    const values = await Promise.allSettled(children.map(read));
    if (job.text() === "catches") await job.waitFor("go");
    return values.map(({ value, reason }) => value ?? assert.fail(reason));
  };
  q.worker(name, handler).run();
  const [catches, dies] = [await q.submit(name, "catches"), await q.submit(name, "dies")];
  await assert.rejects(dies.result(), { reason: /broken/ });
  await poll("the wait", async () => (await catches.info()).waitsFor === "signal");
  isRepaired = true;
  for await (const { firstId } of q.jobs(topic, { state: "dead" })) {
    await q.retryJobs(topic, firstId);
    await q.job(topic, firstId).result();
  }
  await Promise.all([dies.retry(), catches.signal("go")]);
  assert.deepEqual([String(await dies.result()), String(await catches.result())], ["a,b", "failed,failed"]);
});

nodeTest("a timeout inside a step lets the undo run", async ({ q, name, warnings }) => {
  await q.configureTopic(name, { maxFailures: 1 });
  const handle = await runJob(q, name, async (job) => {
    try {
      await job.step("hotel", async () => Promise.reject(await aborted(AbortSignal.timeout(1))));
    } catch (error) {
      assert(error instanceof StepFailedError);
      return job.step("cancel flight", () => error.reason.split(":")[0]);
    }
  });
  assert.equal(await handle.result(), "TimeoutError");
  assert.deepEqual(messages(warnings), ['the step "hotel" of JOB has failed permanently']);
});

nodeTest("safety: a step that loses a race commits nothing", async ({ q, name, warnings }) => {
  await q.configureTopic(name, { maxFailures: 1 });
  for (const end of [() => "booked", () => Promise.reject(new Error("too late"))]) {
    let step;
    const handle = await runJob(q, name, (job) => {
      const begun = new AbortController();
      const timeout = once(begun.signal, "abort").then(() => Promise.reject(new Error("no answer")));
      step = job.step("hotel", async () => {
        job.transaction.increment(name);
        begun.abort();
        await new Promise((resolve) => job.onOutcome(resolve));
        return end();
      });
      return Promise.race([step, timeout]);
    });
    await assert.rejects(step);
    assert.match((await handle.info()).reason, /^Error: no answer\n.*put a timeout inside the function/s);
    assert.deepEqual([await q.get(name), warnings.splice(0).length], [null, 1]);
  }
});

nodeTest("safety: a write during the commit of a step is not lost", async ({ q, name }) => {
  await runJob(q, name, async (job) => {
    let written;
    await job.step("a", () => {
      job.transaction.increment(name, 1);
      written = turn().then(() => job.transaction.increment(name, 10));
    });
    await written;
  });
  assert.equal(await q.get(name), "11");
});

nodeTest("the first decision stands", async ({ q, name, warnings }) => {
  await q.configureTopic(name, { backoff: [HOUR] });
  const fail = (job) => job.step("a", () => Promise.reject(new Error("the first")));
  const handlers = [
    (job) => fail(job).finally(() => Promise.reject(new Reject("the second"))),
    (job) => fail(job).catch(() => Promise.reject(new Postpone(1))),
    (job) => fail(job).catch(ignore),
  ];
  for (const handler of handlers) {
    const { state, failures, reason } = await (await runJob(q, name, handler)).info();
    assert.deepEqual([state, failures, reason.split("\n")[0]], ["delayed", 1, "Error: the first"]);
  }
  const handle = await q.submit(name, "");
  const worker = q.worker(name, (job) => fail(job).catch(() => never(void worker.stop())), { grace: 0 });
  await worker.run();
  assert.match((await handle.info()).reason, /^Error: the first/);
  assert.deepEqual(messages(warnings), Array(4).fill("JOB failed in attempt 1"));
});

nodeTest("a group of errors rejects only if all of them do", async ({ q, name }) => {
  const handle = await runJob(q, name, () => Promise.any([Promise.any([Promise.reject(new Reject("no"))])]));
  await assert.rejects(handle.result(), { reason: "no" });

  await q.configureTopic(name, { backoff: [HOUR] });
  const no = new Reject("no");
  const busy = new Error("busy");
  const cycle = new AggregateError([]);
  cycle.errors.push(cycle);
  for (const [errors, end] of [
    [[no, new Reject("never")], "dead 1"],
    [[no, busy], "delayed 1"],
    [[busy, no], "delayed 1"],
    [[no, undefined], "delayed 1"],
    [[no, new AggregateError([no, busy])], "delayed 1"],
    [[], "delayed 1"],
    [[cycle], "delayed 1"],
    [[new Postpone(HOUR), no], "delayed 0"],
    [[no, new Postpone(HOUR)], "delayed 0"],
  ]) {
    const any = () => Promise.any(errors.map((error) => Promise.reject(error)));
    for (const handler of [any, (job) => job.step("ask", any)]) {
      const { state, failures } = await (await runJob(q, name, handler)).info();
      assert.equal(`${state} ${failures}`, end, String(errors));
    }
  }
});

nodeTest("the log tells if the cluster has not counted a failure", async ({ q, name, warnings }) => {
  await runJob(q, name, async (job) => {
    await q.nack(job, { delay: HOUR, keep: true });
    throw new Reject("no");
  });
  assert.match(messages(warnings).at(-1), /^JOB ended too late/);
});

nodeTest("a step that fails while it waits for a lock is undone", async ({ q, name, untilLock }) => {
  await q.lock(name);
  const refuse = () => untilLock(1, 1).then(() => Promise.reject(new Reject("no room")));
  const handle = await runJob(q, name, async (job) => {
    await job.step("hotel", () => Promise.all([job.lock(name), refuse()])).catch(ignore);
    return job.step("undo", async () => {
      await untilLock(1, 0);
      await job.lock(`${name}:other`);
      return "undone";
    });
  });
  assert.equal(await handle.result(), "undone");
});
