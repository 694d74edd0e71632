// A receive that closes its inbox, and one that an operator reopens.

import assert from "node:assert/strict";
import { defineTask, JobGoneError } from "quorate";
import { z } from "zod";
import { nodeTest } from "./support.mjs";

const HOUR = 3_600_000;
const textsOf = (q, name) => q.task(defineTask(name, { keep: HOUR, message: z.string() }));

nodeTest("null comes only with a closed inbox", async ({ q, name }) => {
  const jobs = textsOf(q, name);
  for (const timeout of [undefined, 0, HOUR, Infinity]) {
    const worker = jobs.worker(async (job) => {
      const got = [];
      for (const name of "abc") got.push(await job.receive(name, { timeout, orClose: true }));
      await job.sleep("closed", HOUR);
      return [...got, await job.receive("d")];
    });
    const handle = await jobs.submit(1);
    for (const id of ["first", "second"]) {
      await handle.send(id, { id });
      await handle.timeOutReceive();
    }
    await worker.runUntilEmpty();
    assert.equal((await handle.info()).inboxClosed, true);
    await assert.rejects(handle.send("late"), JobGoneError);
    assert.equal(await handle.send("first", { id: "first" }), false);
    await handle.signal("closed");
    await worker.runUntilEmpty();
    assert.deepEqual(await handle.result(), ["first", "second", null, null]);
  }
});

nodeTest("a stored timeout takes a late message", async ({ q, name }) => {
  const jobs = textsOf(q, name);
  const handle = await jobs.submit(1);
  await q.call("FETCH", [name]);
  await q.call("QWAIT", [name, `${handle.id}@1`, "INBOX", "a", "TIMEOUT", 0]);
  await q.call("NACK", [name, `${handle.id}@1`, "DELAY", 0]);
  await handle.send("late");
  await jobs.worker((job) => job.receive("a", { orClose: true })).runUntilEmpty();
  assert.equal(await handle.result(), "late");
});

nodeTest("the reason says how to discard a wrong message", async ({ q, name }) => {
  const jobs = textsOf(q, name);
  await q.configureTopic(name, { maxFailures: 1 });
  const handle = await jobs.submit(1);
  await q.call("QSIGNAL", [name, handle.id, "wrong", "json:true", "INBOX"]);
  const worker = jobs.worker((job) => job.receive("it's"));
  await worker.runUntilEmpty().catch(() => {});
  assert.match((await handle.info()).reason, new RegExp(`quorate job reopen .+ ${handle.id} 'it'"'"'s'\n`));
  await q.call("QREOPEN", [name, handle.id, "it's"]);
  await handle.send("right");
  await handle.retry();
  await worker.runUntilEmpty();
  assert.equal(await handle.result(), "right");
});
