// With exact values, a random value passes through Python, TypeScript and Go unchanged.
//
//   QUORATE_SERVER=target/debug/quorate-server node --test tests/libraries/values/languages.test.mjs
//
// It needs python3, go and a built client/typescript. VALUE_SEEDS=1000 runs more values.
//
// Each language has a *relay*: a worker that gets a value as its body and as a signal, and stores it
// in a step. It passes both to a child in the next topic of the route. Its result has the three
// values that it has seen, and then those of the child.

import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { inspect } from "node:util";
import { connect } from "../../../client/typescript/dist/index.js";
import {
  environment,
  run,
  start,
  startCluster,
  temporaryDirectory,
} from "../../../client/typescript/tests/nodes.mjs";
import {
  integerDigits,
  nested,
  pick,
  randomOf,
  scalar,
  SEEDS,
} from "../../../client/typescript/tests/random-values.mjs";

const pathOf = (relative) => fileURLToPath(new URL(relative, import.meta.url));
const TOPICS = ["{relay}python", "{relay}typescript", "{relay}go"];
const json = { json: true };

async function relay(job) {
  const { value, route } = job.data;
  const stored = await job.step("keep", () => value);
  const signal = await job.waitFor("value");
  if (route.length === 0) return [value, stored, signal];
  const child = await job.spawn("next", route[0], { value, route: route.slice(1) }, json);
  await job.step("signal", () => void job.transaction.signal(route[0], child.id, "value", signal));
  return [value, stored, signal, ...(await child.result())];
}

async function check(q, seed) {
  const random = randomOf(seed);
  const leaves = [scalar, scalar, () => BigInt(integerDigits(random)), () => Number(integerDigits(random))];
  const value = nested(random, () => pick(random, leaves)(random));
  // In six seeds, each language follows each other one.
  const [topic, ...route] = [0, 1, 2].map((hop) => TOPICS[(seed + hop * (1 + (seed % 2))) % 3]);
  const handle = await q.submit(topic, { value, route }, json);
  await handle.signal("value", value);
  for (const [index, seen] of (await handle.result()).entries()) {
    const place = `the ${["body", "step", "signal"][index % 3]} in ${[topic, ...route][Math.floor(index / 3)]}`;
    const show = (it) => inspect(it, { depth: null });
    assert.deepEqual(seen, value, `seed ${seed}, ${place}: ${show(value)} became ${show(seen)}`);
  }
  assert.equal((await handle.result()).length, 9);
}

test("bodies, steps, signals and results come back equal", { timeout: 600_000 }, async (t) => {
  assert(process.env.QUORATE_SERVER, "set QUORATE_SERVER to the path of the program quorate-server");
  const program = join(temporaryDirectory(), "relay");
  await run("go", ["-C", pathOf("go"), "build", "-buildvcs=false", "-o", program, "."]);
  const { url } = await startCluster(process.env.QUORATE_SERVER);
  const q = await connect(url, { exactValues: true });
  const env = { ...environment, QUORATE_URL: url, PYTHONPATH: pathOf("../../../client/python") };
  const others = [start(program, [], { env }), start("python3", ["-B", pathOf("relay.py")], { env })];
  t.after(() => {
    for (const other of others) other.kill("SIGKILL");
    return q.close();
  });
  for (const topic of TOPICS) await q.configureTopic(topic, { maxFailures: 1 });
  q.worker(TOPICS[1], relay, { ...json, concurrency: 16 }).run();
  const crash = Promise.race(others.map((other) => other.ended)).then(() => assert.fail("a relay has ended"));
  await Promise.race([Promise.all(SEEDS.map((seed) => check(q, seed))), crash]);
});
