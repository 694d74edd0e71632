// With exact values, a random value passes through Python, TypeScript, Go and Rust unchanged.
//
//   QUORATE_SERVER=target/debug/quorate-server node --test tests/libraries/values/languages.test.mjs
//
// It needs python3, go, a built client/typescript, and scenario-driver beside the server.
// QUORATE_VALUE_SEEDS=1000 runs more values.
//
// Each language has a *relay*: a worker that gets a value as its body and as a signal, and stores it
// in a step. It passes both to a child in the next topic of the route. Its result has the three
// values that it has seen, and then those of the child.

import assert from "node:assert/strict";
import { join, resolve } from "node:path";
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
const RUST = "{relay}rust";
const RUST_I128 = "{relay}rust-i128";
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

/** A `serde_json::Value` holds integers from -2⁶³ to 2⁶⁴ - 1, and reads others as floats. */
function within64Bits(integer) {
  if (integer >= 2n ** 64n) return 2n ** 64n - 1n - (integer % 2n ** 63n);
  return integer < -(2n ** 63n) ? -(2n ** 63n) - (integer % 2n ** 62n) : integer;
}

function valueOf(seed, limit = (integer) => integer) {
  const random = randomOf(seed);
  const integer = () => limit(BigInt(integerDigits(random)));
  const leaves = [scalar, scalar, integer, () => Number(integerDigits(random))];
  return nested(random, () => pick(random, leaves)(random));
}

async function checkSeed(q, seed) {
  // In six seeds, each language follows each other one.
  const route = [0, 1, 2].map((hop) => TOPICS[(seed + hop * (1 + (seed % 2))) % 3]);
  await check(q, seed, valueOf(seed), route);
  await check(q, seed, valueOf(seed, within64Bits), [RUST, route[0], RUST]);
  await check(q, seed, BigInt(integerDigits(randomOf(seed))), [RUST_I128, route[0], RUST_I128]);
}

async function check(q, seed, value, [topic, ...route]) {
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
  const others = [
    start(program, [], { env }),
    start("python3", ["-B", pathOf("relay.py")], { env }),
    start(resolve(process.env.QUORATE_SERVER, "../scenario-driver"), ["relay"], { env }),
  ];
  t.after(() => {
    for (const other of others) other.kill("SIGKILL");
    return q.close();
  });
  for (const topic of [...TOPICS, RUST, RUST_I128]) await q.configureTopic(topic, { maxFailures: 1 });
  q.worker(TOPICS[1], relay, { ...json, concurrency: 16 }).run();
  const crash = Promise.race(others.map((other) => other.ended)).then(() => assert.fail("a relay has ended"));
  await Promise.race([Promise.all(SEEDS.map((seed) => checkSeed(q, seed))), crash]);
});
