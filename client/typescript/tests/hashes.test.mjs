// Hashes: their calls, transactions and observers.

import assert from "node:assert/strict";
import { Transaction } from "quorate";
import { poll, startCluster } from "./nodes.mjs";
import { nodeTest, server } from "./support.mjs";

nodeTest("fields are written, read and deleted", async ({ q, name }) => {
  assert.deepEqual(
    [await q.setFields(name, {}), await q.deleteFields(name, []), await q.getHash(name)],
    [0, 0, {}],
  );
  assert.equal(await q.setFields(name, { größe: 1, "": "" }), 2);
  assert.equal(await q.setFields(name, new Map().set("größe", 2).set("__proto__", "own")), 1);
  assert.equal(await q.incrementField(name, "größe"), 3);
  assert.deepEqual(await q.getHash(name), { größe: "3", "": "", ["__proto__"]: "own" });
  assert.equal(await q.incrementField(name, "größe", 2n ** 60n), 2n ** 60n + 3n);
  assert.deepEqual([await q.getField(name, ""), await q.getField(name, "missing")], ["", null]);
  assert.equal(await q.deleteFields(name, "größe"), 1);
  assert.equal(await q.deleteFields(name, ["", "__proto__", "missing"]), 2);
  assert.deepEqual(await q.getHashVersioned(name), { fields: {}, version: 0 });
});

nodeTest("the values of fields may be bytes", async ({ q, name }) => {
  const [bytes, options] = [Buffer.from([255, 0]), { binary: true }];
  await q.setFields(name, { bytes });
  assert.deepEqual(await q.getField(name, "bytes", options), bytes);
  assert.deepEqual(await q.getHash(name, options), { bytes });
  assert.deepEqual((await q.getHashVersioned(name, options)).fields, { bytes });
  assert.deepEqual((await q.followHash(name, options).next()).value.fields, { bytes });
});

nodeTest("each type of a key can be read", async ({ q, name }) => {
  assert.equal(await q.call("TYPE", [name]), "none");
  await q.setFields(name, { a: 1 });
  assert.equal(await q.call("TYPE", [name]), "hash");
  await q.set(name, "text");
  assert.equal(await q.call("TYPE", [name]), "string");
});

nodeTest("wrong types and too large hashes are refused", async ({ q, name }) => {
  for (const wrong of ["field", null, ["field", "value"], { field: undefined }]) {
    await assert.rejects(q.setFields(name, wrong), TypeError);
  }
  await q.setFields(name, Object.entries(Array(16_384).fill("")));
  await q.setFields(name, { long: "x".repeat(7 << 20) });
  await assert.rejects(q.setFields(name, { 0: "changed", further: "x".repeat(1 << 20) }), {
    name: "TooLargeError",
  });
  assert.equal(await q.getField(name, "0"), "");
  await assert.rejects(q.get(name), { code: "WRONGTYPE" });
  const states = q.followHash(name);
  await states.next();
  await Promise.all([assert.rejects(states.next(), { code: "WRONGTYPE" }), q.set(name, "text")]);
});

nodeTest("a transaction watches and changes a hash", async ({ q, url, open, name }) => {
  const three = await open(`${url}/3`);
  await three.setFields(name, { a: 1, b: 2 });
  const change = new Transaction().watch(name, (await three.getHashVersioned(name)).version);
  change.setFields(name, { c: 3 }).deleteFields(name, "b").incrementField(name, "a", 4);
  assert.deepEqual(await three.commit(change.setFields(name, {}).deleteFields(name, [])), [1, 1, 5]);
  await assert.rejects(three.commit(change), { name: "ConflictError" });
  assert.deepEqual([await three.getHash(name), await q.getHash(name)], [{ a: "5", c: "3" }, {}]);
});

nodeTest("an observer sees only whole updates while the leader dies", async ({ open }) => {
  const { url, ports, kill } = await startCluster(server(), { size: 3 });
  const zero = await open(url);
  const leader = Number((await poll("a leader", () => zero.call("LEADER")))[0]) - 1;
  const openAt = (first) =>
    open(`quorate://${[0, 1, 2].map((n) => `127.0.0.1:${ports[(first + n) % 3]}`)}/1?prefer=first`);
  const [q, atFollower] = [await openAt(leader), await openAt(leader + 1)];
  const last = 60;
  const update = (number) => ({ number: String(number), [`only-in-${number}`]: "" });
  const observe = async (states) => {
    for (let seen = 0; seen < last;) {
      const { fields } = (await states.next()).value;
      assert(Number(fields.number) > seen);
      assert.deepEqual(fields, update((seen = Number(fields.number))));
    }
  };
  const write = async () => {
    for (let number = 1; number <= last; number++) {
      if (number === last / 2) kill(leader);
      assert.equal(await q.incrementField("counts", "updates"), number);
      await q.commit(new Transaction().delete("config").setFields("config", update(number)));
    }
  };
  await q.setFields("config", update(0));
  const observers = [q.followHash("config"), atFollower.followHash("config")];
  for (const states of observers) assert.deepEqual((await states.next()).value.fields, update(0));
  await Promise.all([...observers.map(observe), write()]);
  assert.equal(await zero.call("DBSIZE"), 0);
});
