// What stays of a finished job: results in the history, dates, and dead children.

import assert from "node:assert/strict";
import { Reject, Transaction } from "quorate";
import { nodeTest } from "./support.mjs";

const history = [1000, 3_600_000];

nodeTest("the history keeps a result of up to 64 KiB", async ({ q, name, warnings }) => {
  await q.configureTopic(name, { history });
  const fitting = 65_536 - 'json:""'.length;
  const published = q.job(name, await q.publish(name, 2));
  const handles = await Promise.all([fitting, fitting + 1, 5 << 20].map((size) => q.submit(name, size)));
  await q.worker(name, (job) => "x".repeat(job.data), { json: true, resultsInHistory: true }).runUntilEmpty();
  assert.equal((await handles[2].result()).length, 5 << 20);
  assert.equal(await q.delete([published, ...handles].map(({ id }) => `${name}{${name}}:result:${id}`)), 3);
  assert.deepEqual([await published.result(), (await handles[0].result()).length], ["xx", fitting]);
  assert.deepEqual((await published.history())[0].result, Buffer.from('json:"xx"'));
  for (const handle of handles.slice(1)) {
    await assert.rejects(handle.result(), { name: "JobGoneError", message: /too large.* 65536 bytes/ });
    assert.equal((await handle.history())[0].resultTooLarge, true);
  }
  assert.equal(warnings.length, 1);
  assert.match(warnings[0][0], /too large for the history/);
});

nodeTest("a job has dates, and a history has a range of time", async ({ q, name }) => {
  await q.configureTopic(name, { history });
  const handle = await q.submit(name, "");
  assert((await handle.info()).publishedAt instanceof Date);
  await q.worker(name, (job) => job.step("one", () => 1)).runUntilEmpty();
  const [{ publishedAt, endedAt, entries }] = await handle.history();
  assert(entries[0].at instanceof Date && publishedAt <= entries[0].at && entries[0].at <= endedAt);
  const later = new Date(endedAt.getTime() + 1);
  for (const [range, count] of [
    [{ since: endedAt, until: later }, 1],
    [{ since: later }, 0],
    [{ until: endedAt }, 0],
  ]) {
    assert.equal((await handle.history(range)).length, count);
    assert.equal((await q.history(name, range).next()).done, count === 0);
  }
  for (const since of ["yesterday", new Date(NaN)])
    await assert.rejects(handle.history({ since }), /since must be a valid Date/);
});

nodeTest("only deadChildren removes a dead child", async ({ q, name }) => {
  let child;
  const worker = q.worker(name, async (job) => {
    if (job.text() === "child") throw new Reject("no");
    child = q.job(name, (await job.spawn("child", name, "child")).id);
    await job.waitFor("never");
  });
  const childAfter = async (remove) => {
    const handle = await q.submit(name, "");
    await worker.runUntilEmpty();
    await remove(handle);
    return await child.info();
  };
  const options = { deadChildren: true };
  assert.equal((await childAfter((job) => job.cancel({ children: true }))).parentGone, true);
  assert.equal(await childAfter((job) => job.cancel(options)), null);
  assert.equal(await childAfter(({ id }) => q.removeJobs(name, id, options)), null);
  assert.equal(await childAfter(({ id }) => q.commit(new Transaction().removeJobs(name, id, options))), null);
});
