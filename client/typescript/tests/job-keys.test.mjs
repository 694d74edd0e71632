// The keys that belong to a job: its progress, and the copy of a child's long result.

import assert from "node:assert/strict";
import { Postpone, Reject } from "quorate";
import { poll, startCluster } from "./nodes.mjs";
import { nodeTest, server } from "./support.mjs";

const HOUR_MS = 3_600_000;

/** Returns -1 for a key that does not expire, and -2 for none. */
async function hoursLeft(q, topic, kind, id) {
  const left = await q.call("PTTL", [`${topic}{${topic}}:${kind}:${id}`]);
  return left < 0 ? left : Math.round(left / HOUR_MS);
}

function die(job) {
  void job.setProgress("half");
  throw new Reject("no");
}

/** A parent returns the id of its child, and the length of the child's result. */
async function family(job) {
  const [role, length] = job.text().split(" ");
  if (role === "child") return Buffer.alloc(Number(length));
  const child = await job.spawn("child", job.topic, `child ${length}`);
  return [child.id, (await child.result()).length];
}

/** Returns the id of the child. */
async function runFamily(q, topic, length = 2000, before = () => {}) {
  let last;
  await q.publish(topic, `parent ${length}`);
  const handler = async (job) => {
    before(job);
    const value = await family(job);
    if (Array.isArray(value)) last = value;
    return value;
  };
  await q.worker(topic, handler).runUntilEmpty();
  assert.equal(last?.[1], length);
  return last[0];
}

nodeTest(
  "each end of a job gives its progress the lifetime of the result",
  async ({ q, name, open, url }) => {
    const other = await open(`${url}/1`, { strict: true });
    for (const end of [
      (job) => q.removeJobs(name, job.id),
      () => q.call("PURGE", [`${name}.dlq`]),
      () => q.call("QDEL", [`${name}.dlq`]),
      (job) => job.retry().then(() => q.worker(name, () => {}).runUntilEmpty()),
    ]) {
      const job = await q.submit(name, "", { resultTtl: 2 * HOUR_MS });
      await other.worker(name, die).runUntilEmpty();
      assert.equal(await hoursLeft(q, name, "progress", job.id), -1);
      await end(job);
      await poll("the lifetime", async () => (await hoursLeft(q, name, "progress", job.id)) === 2);
      assert.equal(await job.progress(), "half");
    }
  },
);

nodeTest("the long result of a child lasts an hour", async ({ q, name, open, url, warnings }) => {
  for (const client of [q, await open(`${url}/1`, { strict: true })]) {
    const id = await runFamily(client, name);
    assert.deepEqual(await q.job(name, id).result(), Buffer.alloc(2000));
    assert.deepEqual([await hoursLeft(q, name, "result", id), warnings], [1, []]);
  }
});

nodeTest("a commit that is too large with the copy goes without", async ({ q, name, warnings }) => {
  const id = await runFamily(q, name, 1_000_000, (job) => {
    if (job.text().startsWith("child")) job.transaction.set(name, Buffer.alloc(7_000_000)).delete(name);
  });
  assert.deepEqual([await hoursLeft(q, name, "result", id), warnings], [-2, []]);
});

nodeTest("a child needs no right to the copy", async ({ open, warnings }) => {
  const { url, caFile } = await startCluster(server(), { isSecure: true });
  const ops = await open(url, { caFile });
  const password = "a-long-password-for-this-test";
  for (const [kind, hours] of Object.entries({ result: 1, progress: -2 })) {
    await ops.call("ACL", [
      "SETUSER",
      kind,
      "on",
      `>${password}`,
      "~t",
      `~t{t}:${kind}:*`,
      "+@read",
      "+@write",
    ]);
    const q = await open(url.replace(/ops:[^@]+/, `${kind}:${password}`), { caFile });
    const id = await runFamily(q, "t", 2000, (job) => {
      if (job.attempt === 1) throw new Postpone(0);
    });
    assert.deepEqual([await hoursLeft(ops, "t", "result", id), warnings], [hours, []]);
  }
});

nodeTest("a backlog drains although its copies do not fit", async ({ name, open }) => {
  const q = await open((await startCluster(server(), { settings: ["--store-max-memory=1m"] })).url);
  const parents = await Promise.all(Array.from({ length: 30 }, () => q.submit(name, "parent 100000")));
  void q.worker(name, family, { concurrency: 4 }).run();
  for (const parent of parents) assert.equal((await parent.result())[1], 100_000);
  assert.ok(await q.set(name, Buffer.alloc(500_000)));
});

nodeTest("many refused reports of progress give one warning", async ({ name, open, warnings }) => {
  const q = await open((await startCluster(server(), { settings: ["--store-max-memory=1m"] })).url);
  void q.worker(name, (job) => job.setProgress("x".repeat(2 << 20))).run();
  for (let count = 0; count < 3; count++) await (await q.submit(name, "")).result();
  assert.equal(warnings.length, 1);
  assert.match(warnings.join(), /the progress of job .* is not stored: OOM/);
});

nodeTest("progress that nothing awaits is stored", async ({ q, name }) => {
  const report = (job) => ["begun", "half"].forEach((value) => job.setProgress(value));
  for (const [send, handler, hours] of [
    ["submit", report, 1],
    ["publishFull", report, 1],
    ["submit", (job) => (report(job), Promise.reject(new Reject())), -1],
  ]) {
    const { id } = await q[send](name, "");
    await q.worker(name, handler).runUntilEmpty();
    assert.deepEqual(
      [await q.job(name, id).progress(), await hoursLeft(q, name, "progress", id)],
      ["half", hours],
    );
  }
});
