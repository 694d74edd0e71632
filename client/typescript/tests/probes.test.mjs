// The HTTP probes of an app, which a thread of their own answers.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { App, defineTask } from "quorate";
import { environment, freePort, poll, start, temporaryDirectory } from "./nodes.mjs";
import { nodeTest, PACKAGE } from "./support.mjs";

async function probe(address, path, method = "GET") {
  const response = await fetch(`http://${address}${path}`, { method });
  return `${response.status} ${await response.text()}`.trim();
}

function until(address, path, answer) {
  return poll(answer, async () => (await probe(address, path).catch(String)) === answer);
}

/** Returns the whole library as one expression, which needs none of its files. */
function bundle() {
  const paths = new Set(["index.js"]);
  const modules = [];
  for (const path of paths) {
    const source = readFileSync(join(PACKAGE, "dist", path), "utf8").replace(
      /require\("(\..*?)"\)/g,
      (_, to) => {
        paths.add(join(dirname(path), to));
        return `load("${join(dirname(path), to)}")`;
      },
    );
    modules.push(`"${path}"(exports) {${source}}`);
  }
  return `(function load(path) {
    if (!load[path]) ({${modules}})[path]((load[path] = {}));
    return load[path];
  })("index.js")`;
}

nodeTest("the probes of a bundle answer beside a blocked event loop", async ({ t, q, url, name }) => {
  const address = `127.0.0.1:${await freePort()}`;
  const cwd = temporaryDirectory();
  writeFileSync(`${cwd}/preload.cjs`, 'require("node:assert")(require("node:worker_threads").isMainThread);');
  writeFileSync(
    `${cwd}/bundle.cjs`,
    `const { App, Client, defineTask } = ${bundle()};
    function block() {
      console.log("blocked");
      require("node:fs").readSync(0, Buffer.alloc(1));
    }
    new App()
      .handler(defineTask("${name}", { keep: 1000 }), block, { timeLimit: 1 })
      .run(new Client("${url}", { onWarning() {} }), { healthAddress: "${address}" });`,
  );
  const env = { ...environment, NODE_OPTIONS: "--require ./preload.cjs" };
  const child = start(process.execPath, ["bundle.cjs"], { cwd, env });
  t.after(() => child.kill("SIGKILL"));
  await until(address, "/readyz", "200 ok");
  await q.configureTopic(name, { maxFailures: 1 });
  await q.publish(name, 1);
  assert.equal(await child.line(), "blocked");
  assert.equal(await probe(address, "/livez"), "200 ok");
  assert.equal(await probe(address, "/readyz"), "503 the event loop is not responding");
  await until(address, "/livez", "503 the event loop is blocked beyond the time limit of a job");
  child.stdin.write("x");
  await until(address, "/readyz", "200 ok");
  assert.equal(await probe(address, "/livez", "HEAD"), "200");
  assert.equal(await probe(address, "/livez", "POST"), "405 use GET or HEAD");
});

nodeTest("abandoned handlers fail the probe, and take the slots", async ({ q, name, stored, warnings }) => {
  const healthAddress = `127.0.0.1:${await freePort()}`;
  const ends = [];
  const hang = () => new Promise((resolve) => ends.push(resolve));
  await q.configureTopic(name, { maxFailures: 1 });
  await q.publishMany(name, Array(40).fill(1));
  const app = new App().handler(defineTask(name, { keep: 1000 }), hang, { timeLimit: 1 });
  void app.run(q, { concurrency: 2, healthAddress });
  await until(healthAddress, "/livez", "503 34 handlers are still running past their time limits");
  await poll("the other jobs return", async () => (await q.call("QINFO", [name])).ready === 6);
  assert.equal(warnings.filter((warning) => String(warning).includes("have taken all slots")).length, 1);
  for (const end of ends) end();
  await poll("all jobs have run", async () => (await stored()) === 0);
  await until(healthAddress, "/livez", "200 ok");
});
