// A call that is cancelled at any moment leaves nothing held.

import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import { poll } from "./nodes.mjs";
import { nodeTest } from "./support.mjs";

// Nothing may end by its time.
const [ttl, wait] = [600_000, 600_000];

/** Cancels a call after ever more microtasks, and then turns, until it is too late for that. */
async function cancelAtEachMoment(call, check) {
  for (let moment = 0, late = 0; late < 2; moment++) {
    const controller = new AbortController();
    let hasEnded = false;
    const ended = call(controller.signal)
      .catch((error) => assert.equal(error, controller.signal.reason))
      .finally(() => (hasEnded = true));
    for (let step = 0; step < Math.min(moment, 12); step++) await null;
    for (let turn = 1; turn <= 2 ** (moment - 12) && !hasEnded; turn++) await nextTurn();
    if (hasEnded) late++;
    controller.abort();
    await ended;
    await check();
  }
}

nodeTest("a lock, an election or a membership", async ({ q, name, untilLock }) => {
  const release = (lock) => lock?.release();
  for (const call of [
    (signal) => q.lock(name, { ttl, signal }).then(release),
    (signal) => q.lock(name, { ttl, signal, owner: "same" }).then(release),
    (signal) => q.tryLock(name, { ttl, signal, slots: 2 }).then(release),
    (signal) => q.lock(name, { ttl }).then((lock) => lock.release({ signal })),
    (signal) =>
      q.withLock(`${name}:outer`, () => q.withLock(name, () => {}, { ttl, signal }), { ttl, signal }),
    (signal) => q.campaign(name, "here", { ttl, signal }).then(release),
    (signal) => q.join(name, "here", { ttl, signal }).then(release),
  ]) {
    // A grant that is left behind would block this lock, also if it comes late.
    await cancelAtEachMoment(call, () => q.withLock(name, () => {}));
    await untilLock(0, 0);
  }
});

nodeTest("a computation", async ({ q, name, open }) => {
  const other = await open();
  let key = 0;
  await cancelAtEachMoment(
    (signal) => q.getOrCompute(`${name}:${++key}`, () => nextTurn("value"), { wait, signal }),
    async () => assert.equal(await other.getOrCompute(`${name}:${key}`, () => "value"), "value"),
  );
});

nodeTest("a fetch", async ({ q, name }) => {
  const id = await q.publish(name, "");
  const giveBack = (messages) =>
    Promise.all(messages.map((message) => q.nack(message, { keep: true, delay: 0 })));
  await cancelAtEachMoment(
    (signal) => q.fetch(name, { wait, lease: ttl, signal }).then(giveBack),
    () => poll("the message is ready", async () => (await q.job(name, id).state()) === "ready"),
  );
});
