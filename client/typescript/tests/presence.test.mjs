// Workers announce themselves to the cluster. tests/libraries/apps has the scenarios for apps.

import { hostname } from "node:os";
import { isDeepStrictEqual } from "node:util";
import { poll } from "./nodes.mjs";
import { nodeTest } from "./support.mjs";

const ME = `${hostname()}:${process.pid}`;

nodeTest("two workers of a client have their own slots until they stop", async ({ q, name }) => {
  const untilSlots = (expected) =>
    poll(JSON.stringify(expected), async () => {
      const [, rows] = await q.call("QWORKERS", ["CURSOR", 0, "MATCH", name]);
      const serving = rows.filter((row) => row.slots).map((row) => [String(row.worker), row.slots]);
      return isDeepStrictEqual(Object.fromEntries(serving), expected);
    });
  await q.call("GROUPADD", [name, "audit"]);
  const first = q.worker(name, () => {}, { group: "audit" });
  const second = q.worker(name, () => {}, { concurrency: 3 });
  const runs = [first.run()];
  await untilSlots({ [ME]: 1 });
  runs.push(second.run());
  await untilSlots({ [ME]: 1, [`${ME}#2`]: 3 });
  await first.stop();
  await untilSlots({ [`${ME}#2`]: 3 });
  await second.stop();
  await untilSlots({});
  runs.push(q.worker(name, () => {}, { concurrency: 2 }).run());
  await untilSlots({ [ME]: 2 });
  await q.close();
  await Promise.all(runs);
});
