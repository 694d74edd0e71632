// The warnings about messages in job.transaction that will not do what their author expects.

import assert from "node:assert/strict";
import { nodeTest } from "./support.mjs";

/** Runs two jobs, and expects one warning that matches, or none. */
function warningTest(title, pattern, handler) {
  nodeTest(title, async ({ q, name, warnings }) => {
    for (const each of ["poll:7", "poll:8"]) await q.publish(name, "first", { name: each });
    await q.worker(name, (job) => job.text() === "first" && handler(job)).runUntilEmpty();
    assert.equal(warnings.length, pattern ? 1 : 0, warnings.join("\n"));
    if (pattern) assert.match(warnings[0][0], pattern);
  });
}

const UNSENT = /waits for "approval", but job.transaction has a message for "mails" .* job.step\("send"/;
const WAITS = {
  waitFor: (job) => job.waitFor("approval"),
  sleep: (job) => job.sleep("approval", 3_600_000),
  join: async (job) => job.join([await job.spawn("approval", "children", "")]),
  result: async (job) => (await job.spawn("approval", "children", "")).result(),
};

for (const [call, wait] of Object.entries(WAITS)) {
  warningTest(`a message before ${call} warns`, UNSENT, (job) => {
    job.transaction.publish("mails", "");
    return wait(job);
  });
}

warningTest("a signal before a step and a wait warns", UNSENT, async (job) => {
  job.transaction.signal("mails", 1, "go");
  await job.step("other", () => 1);
  await job.waitFor("approval");
});

warningTest("neither a key nor a message in a step warns", null, async (job) => {
  job.transaction.set("key", "");
  await job.step("send", () => {
    job.transaction.publish("mails", "");
  });
  await job.waitFor("approval");
});
