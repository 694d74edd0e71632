// Names, histories, idempotency keys, and the calls that reach the children of a job.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { hostname } from "node:os";
import { test } from "node:test";
import { Reject, Retry, Transaction } from "quorate";
import { idempotencyKey } from "../dist/idempotency-key.js";
import { poll } from "./nodes.mjs";
import { nodeTest, PACKAGE } from "./support.mjs";

const history = [10_000, 3_600_000];
const WORKER = `${hostname()}:${process.pid}`;

async function all(items, pick = (item) => item) {
  const picked = [];
  for await (const item of items) picked.push(pick(item));
  return picked;
}

function untilState(handle, state) {
  return poll(`the state ${state}`, async () => (await handle.state()) === state);
}

nodeTest("safety: a name has one job for as long as that exists", async ({ q, name, stored }) => {
  await q.configureTopic(name, { dedup: 1 });
  const named = { name: "größe 🥨" };
  const first = await q.submit(name, "first", named);
  const repeat = async () => {
    const again = await q.submit(name, "again", named);
    assert.deepEqual([again.id, again.duplicate], [first.id, true]);
    assert.deepEqual(await q.publishFull(name, "", named), { id: first.id, duplicate: true });
    assert.deepEqual(await q.commit(new Transaction().publish(name, "", named)), [first.id]);
    assert.deepEqual(
      [(await q.findJob(name, named.name)).id, (await first.info()).name],
      [first.id, named.name],
    );
  };
  const worker = q.worker(name, async (job) => {
    if (!(await job.waitFor("go")) || job.id === job.firstId) throw new Reject("not yet");
    return job.name;
  });
  await worker.runUntilEmpty();
  await repeat();
  await first.signal("go", true);
  await worker.runUntilEmpty();
  await untilState(first, "dead");
  await repeat();
  assert.deepEqual([first.duplicate, await stored(), await first.retry()], [false, 0, true]);
  await worker.runUntilEmpty();
  assert.equal(await first.result(), named.name);
  await poll("the name is free", async () => (await q.findJob(name, named.name)) === null);
  assert.equal((await q.submit(name, "", named)).duplicate, false);
});

nodeTest("a name outlasts its job, unless it is forgotten", async ({ q, name }) => {
  const id = await q.publish(name, "", { name: 17 });
  const duplicate = await q.submit(name, "", { name: "17" });
  await q.worker(name, () => "not stored").runUntilEmpty();
  await assert.rejects(duplicate.result(), { name: "JobGoneError", message: /was not stored/ });
  assert.equal(await q.publish(name, "", { name: Buffer.from("17") }), id);
  await (await q.submit(name, "", { name: "b" })).cancel({ forgetId: true, children: true });
  assert.equal((await q.submit(name, "", { name: "b" })).duplicate, false);
});

nodeTest("the history says what has happened to a job", async ({ q, name }) => {
  await q.configureTopic(name, { history, dedup: 1 });
  const options = { name: "a", tenant: "acme", key: "k", headers: { h: "ä" }, resultTtl: 1 };
  const { id } = await q.submit(name, "body", options);
  let running;
  const handler = async (job) => {
    await job.step("count", () => 17);
    if (job.attempt === 1) throw new Retry(0);
    running = await q.job(name, id).info();
  };
  await q.worker(name, handler).runUntilEmpty();
  assert.deepEqual([running.worker, running.groups[0].worker], [WORKER, WORKER]);
  await poll("the name is free", async () => (await q.call("QFIND", [name, "a"])) === null);
  const handle = await q.findJob(name, "a");
  await poll("the result expires", () =>
    handle.result().then(
      () => false,
      (error) => error.name === "JobGoneError",
    ),
  );
  assert.deepEqual([handle.id, await handle.state()], [id, "done"]);
  await assert.rejects(handle.result(), { name: "JobGoneError", reason: /^it was done at 2/ });

  const events = await handle.history();
  const [done, failed] = events.map(({ publishedAt, startedAt, endedAt, ...others }) => {
    for (const time of [publishedAt, startedAt, endedAt])
      assert(Math.abs(time.getTime() - Date.now()) < 600_000);
    return others;
  });
  const both = {
    firstId: id,
    name: "a",
    tenant: "acme",
    key: "k",
    group: "default",
    worker: WORKER,
    parent: null,
    dlq: null,
  };
  assert.match(failed.reason, /^Retry: /);
  assert.deepEqual(failed, {
    ...both,
    outcome: "failed",
    attempt: 1,
    reason: failed.reason,
    headers: null,
    body: null,
    size: null,
    steps: null,
    entries: [],
  });
  const step = {
    kind: "step",
    name: "count",
    state: "done",
    value: Buffer.from("json:17"),
    size: 7,
    age: done.entries[0].age,
    ...("at" in done.entries[0] && { at: done.entries[0].at }),
    dueIn: null,
    awaited: false,
    topic: null,
    id: null,
  };
  assert.deepEqual(done, {
    ...both,
    outcome: "done",
    attempt: 2,
    reason: null,
    headers: { h: "ä", "quorate-result": "1" },
    body: Buffer.from("body"),
    size: 4,
    steps: 1,
    entries: [step],
  });
  assert.deepEqual([events.length, String((await handle.history({ maxBody: 2 }))[0].body)], [2, "bo"]);

  await q.configureTopic(name, { history: false });
  assert.deepEqual(
    [await handle.history(), await handle.state(), await q.findJob(name, "a")],
    [[], "gone", null],
  );
});

nodeTest("a history is searched over its pages", async ({ q, name }) => {
  await q.configureTopic(name, { history });
  const batch = new Transaction();
  for (let at = 0; at < 250; at++) {
    const body = at === 9 ? "x".repeat(20_000) : `Order ${at}.`;
    batch.publish(name, body, { name: `n${at}`, tenant: at % 2, key: `k${at % 100}` });
  }
  const ids = await q.commit(batch);
  await q.removeJobs(name, ids);
  const newestFirst = ids.toReversed();
  for (const [search, expected] of [
    [{}, newestFirst],
    [{ tenant: 1 }, newestFirst.filter((_, at) => at % 2 === 0)],
    [{ key: "k7" }, [ids[207], ids[107], ids[7]]],
    [{ name: "n3", outcome: "removed" }, [ids[3]]],
    [{ job: String(ids[4]) }, [ids[4]]],
    [{ contains: "order 5." }, [ids[5]]],
    [{ outcome: "done" }, []],
  ]) {
    assert.deepEqual(await all(q.history(name, search), (event) => event.firstId), expected);
  }
  const large = q.job(name, ids[9]);
  await assert.rejects(large.signal("go"), { name: "JobGoneError", reason: /^it was removed at 2/ });
  const [{ body, headers, startedAt, attempt }] = await large.history();
  assert.deepEqual([body, headers, startedAt, attempt, await large.state()], [null, null, null, 0, "gone"]);
});

nodeTest("a job that one group has done is not reported as removed", async ({ q, name }) => {
  await q.configureTopic(name, { history });
  for (const group of ["default", "audit"]) await q.call("GROUPADD", [name, group]);
  const handle = q.job(name, await q.publish(name, ""));
  await q.worker(name, () => {}).runUntilEmpty();
  assert.deepEqual([await handle.cancel(), await handle.state()], [true, "done"]);
  await assert.rejects(handle.result(), { name: "JobGoneError", reason: /^it was done at 2/ });
});

nodeTest("bad names and settings change nothing", async ({ q, name }) => {
  for (const [options, error] of [
    [{ name: "" }, /name is empty/],
    [{ name: "ä".repeat(513) }, /^TooLargeError: .*1024/],
    [{ name: null }, TypeError],
    [{ name: NaN }, /must be whole/],
    [{ name: 2 ** 53 }, /must be whole/],
    [{ name: "🥨".slice(0, 1) }, /surrogate/],
    [{ name: "a", id: "b" }, /name excludes id and unique/],
    [{ name: "a", unique: "b" }, /name excludes id and unique/],
  ]) {
    await assert.rejects(q.submit(name, "", options), error);
    await assert.rejects(
      async () => q.commit(new Transaction().set(name, 1).publish(name, "", options)),
      error,
    );
  }
  for (const bad of [
    true,
    null,
    100,
    "ab",
    [],
    [1],
    [1, 2, 3],
    [0, 1],
    [1.5, 1],
    [1, 0],
    [1, Infinity],
    [1e9, 1],
    [1, 1e12],
  ])
    await assert.rejects(q.configureTopic(name, { history: bad, maxFailures: 3 }), /history/i);
  await assert.rejects(q.findJob(name), TypeError);
  await assert.rejects(q.history(name, { outcome: "ok" }).next(), /failed, done, dead, removed or expired/);
  await assert.rejects(q.history(name, { state: "done" }).next(), /unknown here; use .*outcome/);
  await assert.rejects(q.job(name, 1).retry({ children: "yes" }), TypeError);
  assert.deepEqual([await q.call("QINFO", [name]), await q.get(name)], [null, null]);
});

test("idempotency keys are those of the other libraries", () => {
  const { cases } = JSON.parse(readFileSync(`${PACKAGE}/../../tests/data/idempotency_keys.json`));
  for (const { salt, topic, group, first_id, label, key } of cases)
    assert.equal(idempotencyKey([Number(salt), topic, group, BigInt(first_id), label]), key);
});

nodeTest("safety: an idempotency key stays with its job, group and label", async ({ q, name }) => {
  await q.publish(name, "");
  const [{ salt }] = await q.call("FETCH", [name, "FULL", "DETACHED", "LEASE", 3_600_000]);
  await q.call("GROUPADD", [name, "audit"]);
  const handle = await q.submit(name, "");
  const keys = [];
  const handler = (job) => {
    if (job.firstId !== handle.id) return;
    assert.throws(() => job.idempotencyKey(), /label must be a string/);
    if (keys.push(job.idempotencyKey("charge")) < 3) throw keys.length === 1 ? new Retry(0) : new Reject();
  };
  q.worker(name, handler).run();
  await poll("a retry of the dead letter", () => keys.length >= 2 && handle.retry());
  await handle.result();
  await q.worker(name, handler, { group: "audit" }).runUntilEmpty();
  const expected = (group) => idempotencyKey([salt, name, group, handle.id, "charge"]);
  assert.deepEqual(keys, ["default", "default", "default", "audit"].map(expected));
});

nodeTest("safety: one retry revives a pipeline, and repeats no finished child", async ({ q, name }) => {
  const parts = `${name}-parts`;
  await q.configureTopic(parts, { history });
  const ran = [];
  let isBroken = true;
  q.worker(parts, (job) => {
    if (isBroken && job.text() !== "good") throw new Reject("broken");
    ran.push(job.text());
    return job.text();
  }).run();
  q.worker(name, async (job) => {
    const children = await Promise.all(
      ["good", "dead", "removed"].map((part) => job.spawn(part, parts, part)),
    );
    await job.join(children);
    return await Promise.all(children.map((child) => child.result()));
  }).run();
  const handle = await q.submit(name, "");
  await untilState(handle, "dead");
  const [removed] = await all(q.history(parts, { contains: "removed" }));
  assert.deepEqual(
    [removed.dlq, removed.parent],
    [`${parts}.dlq`, { topic: name, id: handle.id, name: "removed" }],
  );
  assert(await q.job(parts, removed.firstId).cancel());
  isBroken = false;
  assert(await handle.retry({ children: true }));
  assert.deepEqual(await handle.result(), ["good", "dead", "removed"]);
  assert.deepEqual(
    [ran.sort(), await handle.retry({ children: true })],
    [["dead", "good", "removed"], false],
  );
});

nodeTest("calls for several jobs reach their children", async ({ q, name }) => {
  const parts = `${name}-parts`;
  const ids = await q.publishMany(name, ["", ""]);
  const parents = q.worker(name, async (job) => (await job.spawn("part", parts, "")).result());
  for (const worker of [parents, q.worker(parts, () => Promise.reject(new Reject())), parents])
    await worker.runUntilEmpty();
  for (const id of ids) await untilState(q.job(name, id), "dead");
  const children = { children: true };
  assert.equal(await q.retryJobs(name, ids[0], children), 2);
  assert.equal(await q.removeJobs(name, ids[0], children), 2);
  assert.deepEqual(await q.commit(new Transaction().retryJobs(name, ids[1], children)), [2]);
  assert.deepEqual(await q.commit(new Transaction().removeJobs(name, ids[1], children)), [2]);
});

nodeTest("no child stays if its parent is cancelled while it spawns", async ({ q, name, open, stored }) => {
  const parts = `${name}-parts`;
  const worker = (await open()).worker(name, async (job) => {
    for (let round = 0; ; round++)
      await Promise.all([0, 1, 2, 3].map((at) => job.spawn(`${round}/${at}`, parts, "")));
  });
  worker.run();
  const handle = await q.submit(name, "");
  await poll("children", async () => (await stored(parts)) > 20);
  assert(await handle.cancel({ children: true }));
  await worker.stop();
  assert.deepEqual(
    [await stored(), await stored(parts), await handle.cancel({ children: true })],
    [0, 0, false],
  );
});
