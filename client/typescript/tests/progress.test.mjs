// The progress of a job lasts as long as the job.

import assert from "node:assert/strict";
import { Postpone, Reject } from "quorate";
import { poll, startCluster } from "./nodes.mjs";
import { nodeTest, server } from "./support.mjs";

const HOUR_MS = 3_600_000;

async function hoursLeft(q, { topic, id }) {
  return Math.round((await q.ttl(`${topic}{${topic}}:progress:${id}`)) / HOUR_MS);
}

for (const [way, leave] of Object.entries({
  sleeps: (job) => job.sleep("rest", 100 * HOUR_MS),
  "is postponed": () => Promise.reject(new Postpone(100 * HOUR_MS)),
  "is dead": () => Promise.reject(new Reject()),
})) {
  nodeTest(`progress stays while its job ${way}`, async ({ q, url, name, open, warnings }) => {
    const [finished, cancelled] = [
      await q.submit(name, "", { resultTtl: 2 * HOUR_MS }),
      await q.submit(name, ""),
    ];
    const other = await open(`${url}/1`, { strict: true });
    await other.worker(name, (job) => job.setProgress(1).then(() => leave(job))).runUntilEmpty();
    const key = `${name}{${name}}:progress:${finished.id}`;
    assert.equal(await q.call("PTTL", [key]), -1);
    assert.deepEqual(
      [await other.job(name, cancelled.id).cancel(), await cancelled.progress()],
      [true, null],
    );
    await (way === "sleeps" ? finished.signal("rest") : poll("the retry", () => finished.retry()));
    warnings.length = 0;
    await other.worker(name, () => {}).runUntilEmpty();
    assert.deepEqual([await finished.progress(), await hoursLeft(q, finished), warnings], [1, 2, []]);
  });
}

nodeTest("a job that was only published leaves no lasting progress", async ({ q, name }) => {
  const handle = q.job(name, await q.publish(name, ""));
  const handler = async (job) => {
    if (job.attempt > 1) return;
    await job.setProgress(1);
    throw new Postpone(0);
  };
  await q.worker(name, handler).runUntilEmpty();
  await poll("the lifetime", async () => (await hoursLeft(q, handle)) === 1);
  assert.equal(await handle.progress(), 1);
});

nodeTest("jobs need no right to progress or to the history", async ({ open, warnings }) => {
  const { url, caFile } = await startCluster(server(), { isSecure: true });
  const password = "a-long-password-for-this-test";
  const rules = ["on", `>${password}`, "~t", "~t{t}:result:*", "+@read", "+@write", "-qhistory"];
  await (await open(url, { caFile })).call("ACL", ["SETUSER", "narrow", ...rules]);
  const q = await open(url.replace(/ops:[^@]+/, `narrow:${password}`), { caFile });
  const [finished, cancelled] = [await q.submit("t", ""), await q.submit("t", "")];
  assert.deepEqual([await cancelled.cancel(), await cancelled.state()], [true, "gone"]);
  await q.worker("t", (job) => (job.attempt === 1 ? Promise.reject(new Postpone(0)) : 7)).runUntilEmpty();
  assert.deepEqual([await finished.state(), await finished.result(), warnings], ["done", 7, []]);
});
