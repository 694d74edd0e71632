// A finished job leaves nothing behind.

import assert from "node:assert/strict";
import { nodeTest } from "./support.mjs";

nodeTest("a running app keeps no data of finished jobs", async ({ q, name, program }) => {
  await q.configureTopic(name, { maxFailures: 1 });
  await q.publishMany(name, [0, 1, 2, 3]);
  const child = program(`
    import { setFlagsFromString } from "node:v8";
    import { runInNewContext } from "node:vm";
    import { setTimeout as sleep } from "node:timers/promises";
    setFlagsFromString("--expose-gc");
    const gc = runInNewContext("gc"), references = [];
    function handler(job) {
      const data = { size: 1 };
      const fail = () => { throw new Error(String(data.size)); };
      references.push(new WeakRef(data));
      job.onOutcome(() => data.size++);
      return [() => data, fail, () => job.step("use", fail), () => job.sleep("nap", 3_600_000)][job.data]();
    }
    const app = new quorate.App({ timeLimit: 3_600_000 }).handler(quorate.defineTask(name, { keep: 1000 }), handler);
    void app.run(new quorate.Client(undefined, { onWarning() {} }));
    do {
      await sleep(20);
      gc();
    } while (references.length < 4 || references.some((reference) => reference.deref()));
    console.log("freed");`);
  assert.equal(await child.line(), "freed");
});
