// The check that the cluster has the feature level of this library.

import assert from "node:assert/strict";
import { Client } from "quorate";
import { freePort, start, startCluster, temporaryDirectory } from "./nodes.mjs";
import { nodeTest, server } from "./support.mjs";

nodeTest("each call gets one error until the cluster is upgraded", async ({ t, url, open }) => {
  const held = await startCluster(server(), { settings: ["--max-feature-level=8"] });
  const q = new Client(`${held.url}/1`);
  t.after(() => q.close());
  const message =
    /^this library needs a cluster of Quorate 0.9.0 or later; upgrade the servers first.*--max-feature-level/;
  for (const call of [() => open(held.url), () => q.set("k", "v"), () => q.worker("t", () => {}).run()])
    await assert.rejects(call, { name: "RefusedError", cause: "needs_level", message });
  await open(`${held.url},${url.replace("quorate://", "")}`);
  await held.restart();
  assert.equal(await (await open(`${held.url}/1`)).get("k"), null);
});

nodeTest("a node that has just started on an empty directory is not refused", async ({ t }) => {
  const address = `127.0.0.1:${await freePort()}`;
  const flags = [`--data-dir=${temporaryDirectory()}/data`, `--listen=${address}`, "--shards=4"];
  flags.push("--peer-listen=127.0.0.1:0", "--admin-listen=127.0.0.1:0");
  start(server(), flags, { stdio: "ignore" }).unref();
  const q = new Client(`quorate://${address}`);
  t.after(() => q.close());
  assert.ok(await q.set("k", "v"));
});
