// A value in JSON arrives unchanged, or is refused with a reason.

import assert from "node:assert/strict";
import { nodeTest } from "./support.mjs";

const USER = 1234567890123456789n;

nodeTest("bodies, progress and results keep their numbers", async ({ q, name }) => {
  const echo = (job) => job.setProgress(job.data).then(() => job.data);
  q.worker(name, echo, { json: true }).run();
  for (const value of [
    USER,
    [2n ** 53n + 1n, -(2n ** 63n), 2n ** 64n - 1n, 10n ** 30n],
    [0.1 + 0.2, 2 ** 53 - 1, 2 ** 53, 2 ** 60, 1e20, 1e21, Number.MAX_VALUE, Number.MIN_VALUE, USER],
    { [USER]: `${USER}`, quoted: `" ${USER} 1e999 \\`, ["__proto__"]: USER, nested: [{ USER }, null, {}] },
    ['"'.repeat(1 << 20), USER],
  ]) {
    const job = await q.submit(name, value, { json: true });
    assert.deepEqual([await job.result(), await job.progress()], [value, value]);
  }
});

nodeTest("the body of a schedule keeps a large integer", async ({ q, name }) => {
  const job = await new Promise((resolve) => {
    q.worker(name, resolve, { json: true })
      .schedule("often", { every: 100, body: [USER] })
      .run();
  });
  assert.deepEqual([job.text(), job.data], [`[${USER}]`, [USER]]);
});

nodeTest("a number out of range does not become Infinity", async ({ q, name }) => {
  q.worker(name, () => {}, { json: true }).run();
  for (const body of ["1e999", "[-1.5E+400]", `${"9".repeat(400)}.5`]) {
    const job = await q.submit(name, body);
    await assert.rejects(job.result(), { name: "JobFailedError", reason: /out of range/ });
    await q.set(`${name}{${name}}:result:${job.id}`, `json:${body}`);
    await assert.rejects(job.result(), /^UsageError: .* out of range/);
  }
});

nodeTest("a value that would become null or an empty object is refused", async ({ q, name, stored }) => {
  const numbers = [NaN, -Infinity, Object(NaN), new Date(NaN), Float64Array.of(NaN)];
  for (const value of [...numbers, new ArrayBuffer(1), new Blob(["a"]), new Set([1]).values()]) {
    for (const body of [value, { value }, [USER, value]]) {
      await assert.rejects(q.publish(name, body, { json: true }), /^TypeError: JSON cannot hold/);
    }
  }
  assert.equal(await stored(), 0);
});

nodeTest("a large sum is not rounded", async ({ q, name }) => {
  await q.set(name, USER);
  await q.setFields(`${name}:hash`, { user: USER });
  assert.deepEqual(
    [await q.increment(name), await q.incrementField(`${name}:hash`, "user")],
    [USER + 1n, USER + 1n],
  );
});
