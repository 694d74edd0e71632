// Limits of rates.

import assert from "node:assert/strict";
import { poll, startCluster } from "./nodes.mjs";
import { nodeTest, server } from "./support.mjs";

const HOUR = 3_600_000;

nodeTest("a limit counts costs, and says when to retry", async ({ q, name }) => {
  const call = (options) => q.rateLimit(name, 10, { per: 10 * HOUR, burst: 4, ...options });
  assert.deepEqual(await call(), { allowed: true, remaining: 3, retryAfter: 0 });
  assert.deepEqual(await call({ cost: 2 }), { allowed: true, remaining: 1, retryAfter: 0 });
  const { retryAfter, ...refusal } = await call({ cost: 3 });
  assert.deepEqual(refusal, { allowed: false, remaining: 1 });
  assert(retryAfter > 2 * HOUR - 120_000 && retryAfter <= 2 * HOUR, String(retryAfter));
  assert.equal((await call()).allowed, true);
  await poll("a short period ends", async () => (await q.rateLimit(`${name}:2`, 1, { per: 100.5 })).allowed);
});

nodeTest("clients share a limit in each shard", async ({ open }) => {
  const { url } = await startCluster(server(), { shards: 4 });
  const clients = [await open(url), await open(url)];
  for (const key of "abcdef") {
    const calls = Array.from({ length: 30 }, (_, at) => clients[at % 2].rateLimit(key, 7, { per: HOUR }));
    assert.equal((await Promise.all(calls)).filter(({ allowed }) => allowed).length, 7);
  }
});

nodeTest("a call counts once although its reply is lost", async ({ name, open, proxy }) => {
  const via = await proxy();
  const q = await open(via.url);
  await q.rateLimit(name, 5, { per: HOUR });
  via.mode = "drop-reply";
  assert.deepEqual([(await q.rateLimit(name, 5, { per: HOUR })).remaining, via.mode], [3, "pass"]);
});

nodeTest("a wrong limit is refused, and counts nothing", async ({ q, name }) => {
  for (const wrong of [0, -1, 1.5, NaN, null, ""]) {
    await assert.rejects(q.rateLimit(name, wrong, { per: HOUR }), /limit must be/);
    for (const option of ["cost", "burst", "per"])
      await assert.rejects(q.rateLimit(name, 5, { per: HOUR, [option]: wrong }), new RegExp(option));
  }
  for (const options of [undefined, {}, { per: 60 }])
    await assert.rejects(q.rateLimit(name, 5, options), /milliseconds, such as \{ per: 60_000 \}/);
  await assert.rejects(q.rateLimit(name, 5, HOUR), /options must be an object/);
  await assert.rejects(q.rateLimit(name, 5, { per: HOUR, cost: 6 }), /COST/);
  assert.equal(await q.exists(name), false);
});
