// A node whose memory is full refuses each PUB, also a duplicate.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { defineTask } from "quorate";
import { poll, startCluster } from "./nodes.mjs";
import { nodeTest, server } from "./support.mjs";

nodeTest("a full node still reports a duplicate, and starts a worker", async ({ name, open }) => {
  const q = await open((await startCluster(server(), { settings: ["--max-memory=128m"] })).url);
  const jobs = new Map();
  for (const options of [{ name: "order:7" }, { id: 8 }])
    jobs.set(options, await q.publish(name, "", options));
  const body = Buffer.alloc(1 << 20);
  const isRefused = async (call) => (await call.catch((error) => error)).code === "OOM";
  await poll("a new name is refused", async () => {
    const filler = randomUUID();
    return (
      (await isRefused(q.set(filler, body))) && (await isRefused(q.submit(name, body, { name: filler })))
    );
  });
  for (const [options, id] of jobs) {
    const handle = await q.submit(name, body, options);
    assert.deepEqual([handle.id, handle.duplicate], [id, true]);
    assert.equal(await q.publish(name, body, options), id);
    assert.deepEqual(await q.publishFull(name, body, options), { id, duplicate: true });
  }
  // The node may refuse to create this topic.
  await q
    .task(defineTask(`${name}-new`, { keep: 1000 }))
    .worker(() => {})
    .runUntilEmpty();
});
