// A body, step, signal, result or progress comes back equal or is refused. With
// `exactValues: false`, it gets one warning instead.

import assert from "node:assert/strict";
import { inspect, isDeepStrictEqual } from "node:util";
import { runInNewContext } from "node:vm";
import { Transaction } from "quorate";
import { integerDigits, nested, pick, randomOf, scalar, SEEDS } from "./random-values.mjs";
import { nodeTest } from "./support.mjs";

const json = { json: true };
const inexact = { exactValues: false };
const isRefusal = (error) => error instanceof TypeError || error.name === "JobFailedError";

class Order {
  total = 12;
}

const CHANGED = [
  () => new Date(0),
  () => new Response("text"),
  () => new Headers({ a: "b" }),
  () => new Error("no"),
  () => new URL("quorate://host"),
  () => new URLSearchParams("a=b"),
  () => new Order(),
  () => new (class extends Array {})(),
  () => new WeakMap(),
  () => Object.assign(new Map(), { size2: 1 }),
  () => /a/,
  () => "a".match(/a/),
  () => Object("boxed"),
  () => Object.create({ inherited: 1 }),
  () => [1].values(),
  () => Float64Array.of(1.5),
  () => [Buffer.from("a")],
  () => [undefined],
  () => Array(2),
  () => [Symbol("a")],
  () => ({ [Symbol("a")]: 1 }),
  () => ({ method() {} }),
  () => Object.defineProperty({}, "toJSON", { value: () => 1 }),
];

/** Each way takes a client, a topic and a value, and returns the value as it arrives. */
const WAYS = {
  body: (q, topic, value) => bodyOf(q, topic, () => q.publish(topic, value, json)),
  transaction: (q, topic, value) =>
    bodyOf(q, topic, () => q.commit(new Transaction().publish(topic, value, json))),
  result: (q, topic, value) => resultOf(q, topic, () => value),
  step: (q, topic, value) => seenBy(q, topic, (job) => job.step("a", () => value)),
  signal: (q, topic, value) =>
    seenBy(
      q,
      topic,
      (job) => job.waitFor("a"),
      (handle) => handle.signal("a", value),
    ),
  progress: async (q, topic, value) => {
    let refusal;
    const handle = await runJob(q, topic, (job) =>
      job.setProgress(value).catch((error) => void (refusal = error)),
    );
    return refusal ? Promise.reject(refusal) : handle.progress();
  },
};

async function runJob(q, topic, handler, prepare) {
  const handle = await q.submit(topic, "");
  await prepare?.(handle);
  const worker = q.worker(topic, handler);
  worker.run();
  await handle.result().finally(() => worker.stop());
  return handle;
}

async function resultOf(q, topic, handler) {
  return (await runJob(q, topic, handler)).result();
}

async function seenBy(q, topic, call, prepare) {
  let seen;
  await runJob(q, topic, async (job) => void (seen = await call(job)), prepare);
  return seen;
}

async function bodyOf(q, topic, publish) {
  await publish();
  let worker;
  const job = await new Promise((resolve) => (worker = q.worker(topic, resolve, json)).run());
  await worker.stop();
  return job.data;
}

/** Half of the values have only parts that a client with `exactValues` accepts. */
function valueOf(seed) {
  const random = randomOf(seed);
  const plain = () => pick(random, [scalar, scalar, largeBigint, largeNumber])(random);
  const changed = () => (random() < 0.7 ? plain() : CHANGED[(seed >> 1) % CHANGED.length]());
  return nested(random, seed % 2 ? changed : plain);
}

const largeBigint = (random) => BigInt(integerDigits(random));
const largeNumber = (random) => Number(integerDigits(random));

for (const [way, send] of Object.entries(WAYS)) {
  nodeTest(`a random ${way} comes back equal, or not without a word`, async ({ name, open }) => {
    const check = async (seed) => {
      const warnings = [];
      const onWarning = (message) => /will not come back equal/.test(message) && warnings.push(message);
      const [plain, exact] = [
        await open(undefined, { onWarning, ...inexact }),
        await open(undefined, { onWarning }),
      ];
      const value = valueOf(seed);
      const context = `seed ${seed}: ${inspect(value, { depth: null })}`;
      const [strictly] = await Promise.allSettled([send(exact, `${name}-${seed}-exact`, value)]);
      if (strictly.reason) assert(seed % 2 && isRefusal(strictly.reason), `${context} ${strictly.reason}`);
      else assert.deepEqual(strictly.value, value, context);
      assert.deepEqual(warnings, [], context);
      const [loosely] = await Promise.allSettled([send(plain, `${name}-${seed}`, value)]);
      if (loosely.reason)
        assert(strictly.reason && isRefusal(loosely.reason), `${context} ${loosely.reason}`);
      else assert.equal(warnings.length, Number(!isDeepStrictEqual(loosely.value, value)), context);
      await Promise.all([plain.close(), exact.close()]);
    };
    for (let at = 0; at < SEEDS.length; at += 16) await Promise.all(SEEDS.slice(at, at + 16).map(check));
  });
}

nodeTest(
  "each type that JSON changes gets one warning, or is refused",
  async ({ name, open, stored, warnings }) => {
    const exact = await open();
    for (const make of CHANGED) {
      const q = await open(undefined, inexact);
      for (const body of [{ a: [make()] }, make()]) {
        await assert.rejects(exact.publish(`${name}-exact`, body, json), /^TypeError: /, String(make));
        // This one was always refused.
        if (!(make() instanceof Map)) await q.publish(name, body, json);
      }
      const expected =
        make() instanceof Map ? /^$/ : /^the body will not come back equal: it has [^|]+ at \.a\[0\][^|]+$/;
      assert.match(
        warnings
          .splice(0)
          .map(([message]) => message)
          .join("|"),
        expected,
        String(make),
      );
    }
    assert.equal(await stored(`${name}-exact`), 0);
  },
);

nodeTest("a type that has had its warning hides no other one", async ({ open, name, warnings }) => {
  const q = await open(undefined, inexact);
  for (const body of [[new Date()], [new Date(), /a/, new Order()], [/a/]]) await q.publish(name, body, json);
  const types = warnings.map(([message]) => String(message.match(/(?<=instance of )\w+/g)));
  assert.deepEqual(types, ["Date", "RegExp,Order"]);
});

nodeTest("ordinary variants of plain values are accepted", async ({ name, open }) => {
  const q = await open();
  for (const [value, expected] of [
    [undefined, null],
    [{ a: undefined, b: -0 }, { b: 0 }],
    [Object.assign(Object.create(null), { a: 1 }), { a: 1 }],
    [runInNewContext("({ a: [1] })"), { a: [1] }],
    [
      Object.freeze({
        get a() {
          return 1;
        },
      }),
      { a: 1 },
    ],
    [Uint8Array.of(1), Buffer.of(1)],
  ]) {
    assert.deepEqual(await WAYS.step(q, name, value), expected);
  }
});

nodeTest("a step with a Date warns once, or makes a dead letter", async ({ name, open, warnings }) => {
  const q = await open(undefined, inexact);
  const handler = (job) => job.step(`now ${job.id}`, () => ({ at: new Date(0) }));
  for (let count = 0; count < 2; count++)
    assert.deepEqual(await resultOf(q, name, handler), { at: "1970-01-01T00:00:00.000Z" });
  const fault =
    /^the value of the step "now \d+" (will|would) not come back equal: it has an instance of Date at \.at\./;
  assert.deepEqual(
    warnings.map(([message]) => fault.test(message)),
    [true],
  );
  await assert.rejects(resultOf(await open(), name, handler), { reason: fault });
});

nodeTest("exactValues covers each call that takes a value", async ({ name, open, stored }) => {
  const q = await open();
  const date = new Date(0);
  const refusal = /would not come back equal/;
  await assert.rejects(q.submit(name, date, json), refusal);
  await assert.rejects(q.publishFull(name, date, json), refusal);
  await assert.rejects(q.publish(name, "😀".slice(1)), refusal);
  await assert.rejects(q.publishMany(name, ["a", "😀".slice(1)]), refusal);
  await assert.rejects(q.commit(new Transaction().signal(name, 1, "a", date)), refusal);
  assert.throws(() => q.worker(name, () => {}, json).schedule("a", { every: 1000, body: date }), refusal);
  assert.equal(await stored(), 0);
  await runJob(
    q,
    name,
    async (job) => {
      assert.throws(() => job.transaction.publish(name, date, json), refusal);
      await assert.rejects(job.spawn("a", name, date, json), refusal);
    },
    () => q.configureTopic(name, { maxFailures: 1 }),
  );
});

nodeTest("exactValues reads each large integer as a bigint", async ({ name, open }) => {
  const q = await open(undefined, inexact);
  const exact = await open();
  const text = "[9007199254740991, 9007199254740992, -1234567890123456800, 1234567890123456789, 1e+20]";
  const read = (client) => bodyOf(client, name, () => q.publish(name, text));
  assert.deepEqual(await read(exact), [
    2 ** 53 - 1,
    2n ** 53n,
    -1234567890123456800n,
    1234567890123456789n,
    1e20,
  ]);
  assert.deepEqual(await read(q), [2 ** 53 - 1, 2 ** 53, -1234567890123456800, 1234567890123456789n, 1e20]);
  assert.equal(await WAYS.step(exact, name, 10n ** 400n), 10n ** 400n);
});

nodeTest(
  "progress that is refused gives a warning, because nothing may await it",
  async ({ q, name, warnings }) => {
    await runJob(q, name, (job) => void [job.setProgress(NaN), job.setProgress(NaN)]);
    assert.deepEqual(
      warnings.map(([message]) => /^the progress .* cannot hold NaN/.test(message)),
      [true],
    );
  },
);
