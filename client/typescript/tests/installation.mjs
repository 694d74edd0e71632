// Installs the packed package outside the checkout, and uses it as its README says. It packs `dist`
// as it is, so build first. It needs no network.

import assert from "node:assert/strict";
import { copyFileSync, readFileSync, symlinkSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { connect } from "quorate";
import { environment, freePort, run, start, temporaryDirectory, untilReady } from "./nodes.mjs";
import { examples, PACKAGE, server } from "./support.mjs";

const cwd = temporaryDirectory();
const write = (name, content) => writeFileSync(`${cwd}/${name}`, content);

const byImport = examples("js")[0];
const body = byImport.slice(byImport.indexOf("\n"));
const byRequire = `const { App, connect, defineTask } = require("quorate");\n(async () => {${body}})();\n`;

const { stdout } = await run("npm", ["pack", "--ignore-scripts", `--pack-destination=${cwd}`], {
  cwd: PACKAGE,
});
write("package.json", "{}");
await run("npm", ["install", "--offline", "--no-audit", "--no-fund", `./${stdout.trim()}`], { cwd });

test("the first example runs by import and by require", { timeout: 180_000 }, async (t) => {
  const port = await freePort([0, 1, 2, 10, 11, 12, 20, 21, 22]);
  const dev = start(server(), ["dev", `--base-port=${port}`], { cwd, stdio: "ignore", endSignal: "SIGTERM" });
  t.after(() => dev.kill("SIGTERM") && dev.ended);
  await untilReady([port]);
  const url = `quorate://127.0.0.1:${port}`;
  const q = await connect(url);
  for (const [name, source] of Object.entries({ "example.mjs": byImport, "example.cjs": byRequire })) {
    write(name, source.replace("quorate://127.0.0.1", url));
    const child = start(process.execPath, [name], { cwd });
    assert.equal(await q.ack(await q.fetch("{images}emails", { wait: 60_000 })), 1, name);
    child.kill("SIGINT");
    assert.deepEqual([await child.ended, await q.delete("invoice:7")], [[0, null], 1], name);
  }
  await q.close();
});

test("import and require give the same classes, and cron names its package", async () => {
  const source = `
    const assert = require("node:assert/strict"), required = require("quorate");
    import("quorate").then((imported) => {
      for (const name of Object.keys(required)) assert.equal(imported[name], required[name], name);
      const worker = new imported.Client().worker("jobs", () => {});
      assert.throws(() => worker.schedule("s", { cron: "@daily" }), /npm install croner/);
    });`;
  await run(process.execPath, ["-e", source], { cwd });
});

test("the example of a test runs, without OpenTelemetry", async () => {
  write(
    "app.js",
    `const { App, defineTask } = require("quorate");
    exports.images = defineTask("jobs", { keep: 1000 });
    exports.app = new App().handler(exports.images, (job) => console.log(job.data));`,
  );
  write("app.test.mjs", examples("js")[1]);
  const { stdout } = await run(process.execPath, ["app.test.mjs"], {
    cwd,
    env: { ...environment, QUORATE_SERVER_BINARY: server() },
  });
  assert.equal(stdout, "42.png\n");
});

test("both kinds of module have strict types", async () => {
  const blocks = examples("ts").map((block, index) => `export async function example${index}() {\n${block}}`);
  const consumer = `
    import { App, type Client, connect, defineTask, type SetOptions, Transaction } from "quorate";
    import { z } from "zod";
    import { startNode } from "quorate/testing";
    declare function instrument(client: Client): Client;
    declare const q: Client, app: App, parts: number[], signal: AbortSignal;
    declare function render(part: number, options: { signal: AbortSignal }): Promise<string>;
    declare function pay(order: string, key: string): Promise<void>;
    declare function lead(options: SetOptions): Promise<void>;
    export async function first() {${body}}
    ${blocks.join("\n")}
    export const text: Promise<string | null> = q.get("key");
    export const bytes: Promise<Buffer | null> = q.get("key", { binary: true });
    export const node: Promise<{ url: string }> = startNode();
    export const result: Promise<number> = q.job<number>("jobs", "7").result();
    // @ts-expect-error: an object needs the option json.
    q.submit("jobs", {});
    // @ts-expect-error: a schedule has the type of the worker's bodies.
    q.worker<number>("jobs", (job) => job.data + 1, { json: true }).schedule("s", { body: "text" });
    // @ts-expect-error: the types are not "any".
    q.set("key", {});`;
  write("consumer.mts", consumer);
  write("consumer.cts", consumer);
  copyFileSync(`${PACKAGE}/tests/task-types.mts`, `${cwd}/task-types.mts`);
  symlinkSync(`${PACKAGE}/node_modules/zod`, `${cwd}/node_modules/zod`);
  const flags = [
    "--noEmit",
    "--strict",
    "--exactOptionalPropertyTypes",
    "--module",
    "node16",
    "--lib",
    "es2022",
  ];
  flags.push("--target", "es2022", "--typeRoots", `${PACKAGE}/node_modules/@types`, "--skipDefaultLibCheck");
  await run(
    `${PACKAGE}/node_modules/.bin/tsc`,
    [...flags, "consumer.mts", "consumer.cts", "task-types.mts"],
    { cwd },
  );
});

test("each entry point has types with `module: commonjs`, which ignores `exports`", async () => {
  symlinkSync(`${PACKAGE}/node_modules/@opentelemetry`, `${cwd}/node_modules/@opentelemetry`);
  const entries = Object.keys(JSON.parse(readFileSync(`${PACKAGE}/package.json`, "utf8")).exports);
  const modules = entries.filter((entry) => !entry.endsWith(".json"));
  write(
    "classic.ts",
    modules.map((entry, at) => `export * as m${at} from "quorate${entry.slice(1)}";`).join("\n"),
  );
  const flags = ["--noEmit", "--strict", "--module", "commonjs", "--target", "es2022", "--skipLibCheck"];
  await run(`${PACKAGE}/node_modules/.bin/tsc`, [...flags, "classic.ts"], { cwd });
});
