// spawnMany publishes no child unless all of them fit into the limits of a job.

import assert from "node:assert/strict";
import { Postpone } from "quorate";
import { nodeTest } from "./support.mjs";

const empty = (count) => Array(count).fill("");

function refusalTest(title, pattern, handler) {
  nodeTest(`no child is published: ${title}`, async ({ q, name, stored }) => {
    const handle = await q.submit(name, "");
    const topic = `${name}-children`;
    await q.worker(name, (job) => handler(job, topic)).runUntilEmpty();
    const { state, reason } = await handle.info();
    assert.deepEqual([state, await stored(topic)], ["dead", 0]);
    assert.match(reason, pattern);
  });
}

const TOO_MANY = /at most 10000 steps, signals and children, and this one would have 10001;/;

refusalTest("too many", TOO_MANY, (job, topic) => job.spawnMany("photo", topic, empty(10_001)));

refusalTest("too many beside stored entries", TOO_MANY, async (job, topic) => {
  await job.spawnMany("early", "other", empty(3));
  // With so many entries, the next delivery uses the worker's cache.
  for (let step = 0; step < 16; step++) await job.step(`step ${step}`, () => step);
  if (job.attempt === 1) throw new Postpone(0);
  await job.spawn("late", "other", "");
  await job.spawnMany("photo", topic, empty(9981));
});

refusalTest("too many beside spawns under way", TOO_MANY, (job, topic) =>
  Promise.all([job.spawn("one", "other", ""), job.spawnMany("photo", topic, empty(10_000))]),
);

refusalTest("a large body", /the body of "photo 1" has 8388609 bytes/, (job, topic) =>
  job.spawnMany("photo", topic, ["", Buffer.alloc((8 << 20) + 1)]),
);

refusalTest("a long name", /not 257/, (job, topic) => job.spawnMany("n".repeat(254), topic, empty(11)));

refusalTest("a used name", /"photo 2" is used twice/, async (job, topic) => {
  await job.step("photo 2", () => 1);
  await job.spawnMany("photo", topic, empty(3));
});

/** Leaves room for exactly two children, less `surplus` bytes, and spawns them. */
async function fillAndSpawn(job, topic, surplus) {
  const overhead = "0bytes:".length;
  const childBytes = Buffer.byteLength("é 0") + 256;
  for (let step = 0; step < 8; step++) {
    const spare = step === 0 ? 2 * childBytes - surplus : 0;
    await job.step(String(step), () => Buffer.alloc((1 << 20) - overhead - spare));
  }
  await job.spawnMany("é", topic, empty(2));
}

refusalTest("one byte too many", /at most 8388608 bytes .* would have 8388609;/, (job, topic) =>
  fillAndSpawn(job, topic, 1),
);

nodeTest("children that fit exactly are published", async ({ q, name, stored }) => {
  await q.publish(name, "");
  await q.worker(name, (job) => fillAndSpawn(job, `${name}-children`, 0)).runUntilEmpty();
  assert.equal(await stored(`${name}-children`), 2);
});
