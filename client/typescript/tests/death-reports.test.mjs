// A job that dies of an error gives one error in the log, within the context of the hooks.

import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { defineTask, Reject, Retry } from "quorate";
import { nodeTest } from "./support.mjs";

const throwing = (error) => () => Promise.reject(error);

const CASES = {
  failure: [throwing(new RangeError("down")), "error RangeError"],
  retry: [throwing(new Retry(0)), "error Retry"],
  result: [() => new Map(), "error Reject"],
  twice: [(job) => job.step("a", () => 1).then(() => job.step("a", () => 1)), "error Reject"],
  step: [(job) => job.step("a", throwing(new Reject("no"))), "warn Reject", "error StepFailedError"],
  wait: [(job) => job.waitFor("never", { timeout: 0 }), "error WaitTimeoutError"],
  slow: [() => new Promise(() => {}), "error JobLostError"],
  body: [() => {}, "error Reject"],
  own: [throwing(new Reject("no")), "warn Reject"],
};

for (const kind of ["plain", "task"]) {
  nodeTest(`each death of a ${kind} job is logged once`, async ({ t, url, open, name }) => {
    const q = await open(url, { onWarning: undefined });
    const records = new AsyncLocalStorage();
    let logged;
    q.addHook({ handle: (_, next) => records.run(logged, next) });
    for (const level of ["warn", "error"])
      t.mock.method(console, level, (...parts) => records.getStore()?.push(`${level} ${parts[2]?.name}`));
    for (const [title, [handler, ...expected]] of Object.entries(CASES)) {
      const topic = `${name}-${title}`;
      const options = { timeLimit: title === "slow" ? 20 : Infinity };
      logged = [];
      await q.configureTopic(topic, { maxFailures: 1 });
      const handle = await q.submit(topic, title === "body" ? "{" : "1");
      const worker =
        kind === "task"
          ? q.task(defineTask(topic, { keep: 60_000 })).worker(handler, options)
          : q.worker(topic, handler, { ...options, json: true });
      void worker.run();
      await assert.rejects(handle.result(), { name: "JobFailedError" });
      await worker.stop();
      assert.deepEqual(logged, kind === "task" && title === "body" ? ["error TypeError"] : expected, title);
    }
  });
}

nodeTest("onWarning gets only the last Retry", async ({ q, name, warnings }) => {
  const error = new Retry(0);
  await q.configureTopic(name, { maxFailures: 3 });
  const id = await q.publish(name, "");
  await q.worker(name, throwing(error)).runUntilEmpty();
  assert.deepEqual(warnings, [[`job ${id} of "${name}" failed in attempt 3`, error]]);
});

nodeTest("onWarning gets the level of a retry and of a dead letter", async ({ url, open, name }) => {
  const levels = [];
  const q = await open(url, { onWarning: (_message, _cause, level = "none") => levels.push(level) });
  await q.configureTopic(name, { maxFailures: 2, backoff: [1] });
  const handle = await q.submit(name, "");
  const worker = q.worker(name, throwing(new RangeError("down")));
  void worker.run();
  await assert.rejects(handle.result(), { name: "JobFailedError" });
  await worker.stop();
  assert.deepEqual(levels, ["warn", "error"]);
});
