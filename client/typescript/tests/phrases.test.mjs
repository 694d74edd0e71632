// Programs match phrases in error texts, so a reworded text keeps the phrases of each release.

import assert from "node:assert/strict";
import { nodeTest } from "./support.mjs";

async function assertPhrases(call, ...phrases) {
  await assert.rejects(
    async () => call(),
    ({ message }) => phrases.every((phrase) => message.includes(phrase)),
  );
}

nodeTest("the phrases of wrong arguments", async ({ q, name }) => {
  const worker = (topic, options) => q.worker(topic, () => {}, options);
  await assertPhrases(() => q.submit("a{}", ""), "proper {tag}", "valid {tag}");
  await assertPhrases(() => worker("a}b").schedule("s", { every: 1 }), "proper {tag}", "valid {tag}");
  await assertPhrases(
    () => worker(name).schedule("s", { cron: "0 0 30 2 *" }),
    "no further time",
    "no next run",
  );
  await assertPhrases(() => worker(name, { concurrency: 0 }), "whole number from 1 on", "positive integer");
});

nodeTest("the phrases of a worker that cannot run", async ({ q, name }) => {
  const worker = q.worker(name, () => {});
  worker.schedule("s", { every: 1 });
  await q.set(`${name}{${name}}:schedule:s`, "text");
  await assertPhrases(() => worker.run(), "has a value of another kind", "other than a schedule; delete it");
  await assertPhrases(() => worker.run(), "was started before", "was already started");
});

nodeTest("the phrases of a lost lock", async ({ q, name }) => {
  const lock = await q.lock(name);
  await q.call("LOCKFORCE", [name]);
  await assertPhrases(() => lock.release(), "its lease has ended", "its lease expired");
});
