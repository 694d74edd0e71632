// A job that loses its lock runs again without a failure, however its handler learns of the loss.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { nodeTest } from "./support.mjs";

/** The cluster tells no connection of a release by the owner. */
async function releaseSilently(q, name) {
  const { holders } = await q.call("LOCKINFO", [name]);
  await q.call("UNLOCK", [name, "OWNER", holders[0].owner]);
}

async function afterOneDelivery(q, name, handler) {
  await q.configureTopic(name, { maxFailures: 1 });
  const handle = await q.submit(name, "");
  const worker = q.worker(name, (job) => {
    job.onOutcome(() => void worker.stop());
    return handler(job);
  });
  await worker.run();
  const { state, failures } = await handle.info();
  return { isDead: state === "dead", failures };
}

const USES = {
  "a fenced write": (q, job, lock) => q.set(lock.name, "", { fence: lock }),
  "a group of errors": (q, job, lock) => Promise.any([q.set(lock.name, "", { fence: lock })]),
  "a fence in the transaction": (q, job, lock) => void job.transaction.fence(lock),
  "an AbortError": (q, job, { signal }) => once(new EventEmitter(), "never", { signal }),
};

for (const [title, use] of Object.entries(USES)) {
  for (const place of ["handler", "step"]) {
    nodeTest(`a lost lock is no failure: ${title} in a ${place}`, async ({ q, name }) => {
      const work = async (job) => {
        const lock = await job.lock(name, title === "an AbortError" ? { ttl: 2000 } : {});
        await releaseSilently(q, name);
        await use(q, job, lock);
      };
      const handler = place === "step" ? (job) => job.step("write", () => work(job)) : work;
      assert.deepEqual(await afterOneDelivery(q, name, handler), { isDead: false, failures: 0 });
    });
  }
}

nodeTest("the stale fence of another lock is a failure", async ({ q, name }) => {
  const handler = async (job) => {
    await job.lock(name);
    await q.set(name, "", { fence: { name: `${name}-other`, token: 1 } });
  };
  assert((await afterOneDelivery(q, name, handler)).isDead);
});
