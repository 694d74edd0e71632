// Listing and following a prefix.

import assert from "node:assert/strict";
import { Transaction } from "quorate";
import { poll, startCluster } from "./nodes.mjs";
import { nodeTest, server } from "./support.mjs";

const plain = ({ values, changed, deleted }) => [[...values], [...changed], deleted];
const byBytes = ([a], [b]) => Buffer.compare(Buffer.from(a), Buffer.from(b));
const next = async (views) => (await views.next()).value;

/** Applies each view to a copy, which must then equal the view's values. */
function mirror(views) {
  const copy = new Map();
  const run = async () => {
    let isFirst = true;
    for await (const { values, changed, deleted } of views) {
      assert(isFirst || changed.size + deleted.length > 0, "a view has no change");
      for (const [name, value] of changed) assert.notEqual(copy.get(name), value);
      for (const name of deleted) assert(copy.delete(name));
      for (const [name, value] of changed) copy.set(name, value);
      assert.deepEqual([...values], [...copy].sort(byBytes));
      isFirst = false;
    }
  };
  const ended = run().catch((error) => error);
  const reaches = async (model) => {
    const isEqual = () => copy.size === model.size && [...model].every(([name, it]) => copy.get(name) === it);
    assert.equal(await Promise.race([poll("the present state", isEqual), ended]), true);
  };
  return { ended, reaches };
}

nodeTest("any name is listed, in the order of its bytes", async ({ url, open }) => {
  const q = await open(`${url}/5`);
  const names = ["!", "10", "9", "__proto__", "a*b", "a?", "constructor", "id", "\ufffd", "🌍"];
  const entries = names.map((name) => [name, `of ${name}`]);
  await q.setMany(entries.toReversed());
  await q.setFields("hash", { a: 1 });
  assert.deepEqual([...(await q.getPrefix(""))], entries);
  assert.deepEqual([...(await q.getPrefix("a?")).keys(), ...(await q.getPrefix("none"))], ["a?"]);
  const views = q.followPrefix("");
  assert.deepEqual(plain(await next(views)), [entries, entries, []]);
  await q.commit(new Transaction().delete(["__proto__", "9", "10"]).set("2", "b").set("100", "a"));
  const added = Object.entries({ 2: "b", 100: "a" }).reverse();
  const all = [entries[0], ...added, ...entries.slice(4)];
  assert.deepEqual(plain(await next(views)), [all, added, ["10", "9", "__proto__"]]);
});

nodeTest("a view has the changes, and never changes itself", async ({ q, name }) => {
  const [a, b] = [`${name}/a`, `${name}/b`];
  const views = q.followPrefix(`${name}/`);
  const empty = await next(views);
  await q.setMany({ [a]: 1, [b]: "" });
  const both = await next(views);
  const waiting = next(views);
  await q.set(a, 1);
  await q.expire(a, 600_000);
  await q.set(`${name}-other`, 1);
  await q.expire(b, 1);
  const last = await waiting;
  const entries = Object.entries({ [a]: "1", [b]: "" });
  assert.deepEqual(plain(empty), [[], [], []]);
  assert.deepEqual(plain(both), [entries, entries, []]);
  assert.deepEqual(plain(last), [[[a, "1"]], [], [b]]);
  last.values.clear();
  await q.set(b, 2);
  assert.deepEqual([...(await next(views)).values.values()], ["1", "2"]);
});

nodeTest("names and values that are not UTF-8 stay as they are", async ({ q, name }) => {
  const [first, second] = [0xfe, 0xff].map((byte) =>
    Buffer.concat([Buffer.from(`${name}/ü`), Buffer.of(byte)]),
  );
  const [text, one, two] = [`${name}/text`, Buffer.from("1"), Buffer.from("2")];
  await q.set(text, Buffer.of(255));
  await assert.rejects(q.getPrefix(name), /TypeError: the key ".*text".*binary/);
  await q.setMany([text, first, second].map((key) => [key, one]));
  await assert.rejects(q.getPrefix(name), /TypeError.*binary/);
  await assert.rejects(q.followPrefix(name).next(), /TypeError.*binary/);
  const views = q.followPrefix(name, { binary: true });
  const { values } = await next(views);
  assert.deepEqual([...values.keys()], [text, first, second]);
  assert.deepEqual([...values], [...(await q.getPrefix(name, { binary: true }))]);
  await q.commit(new Transaction().delete(first).set(second, two));
  const view = await next(views);
  assert.deepEqual([[...view.changed], view.deleted], [[[second, two]], [first]]);
  assert([...view.changed.keys(), ...view.deleted].every((key) => values.has(key)));
});

nodeTest("a pattern or a missing prefix is refused", async ({ q }) => {
  assert.throws(() => q.follow("config/*"), /UsageError.*followPrefix/);
  assert.throws(() => q.followHash(Buffer.from("config/*")), /UsageError.*followPrefix/);
  assert.throws(() => q.followPrefix("config/*"), /UsageError.*leave the \* out/);
  await assert.rejects(q.getPrefix("config/*"), /UsageError.*leave the \* out/);
  for (const missing of [undefined, null]) await assert.rejects(q.getPrefix(missing), TypeError);
});

nodeTest("a cancelled follower leaves no request", async ({ name, open, proxy }) => {
  const via = await proxy();
  const controller = new AbortController();
  const views = (await open(via.url)).followPrefix(name, { signal: controller.signal });
  await views.next();
  const waiting = views.next();
  await poll("the request waits", () => via.sent.includes("AFTER"));
  controller.abort();
  await assert.rejects(waiting, { name: "AbortError" });
  await poll("it is cancelled", () => via.sent.includes("CANCEL"));
});

nodeTest("a prefix that grows too large ends its follower", async ({ q, name }) => {
  const { ended, reaches } = mirror(q.followPrefix(name));
  await q.set(name, "small");
  await reaches(new Map([[name, "small"]]));
  for (const key of "abc") await q.set(`${name}/${key}`, "x".repeat(6 << 20));
  assert.equal((await ended).name, "TooLargeError");
  await assert.rejects(q.getPrefix(name), { name: "TooLargeError" });
});

nodeTest("a follower of several shards outlasts the kill of the leader, and a restart", async ({ open }) => {
  const cluster = await startCluster(server(), { size: 3, shards: 4 });
  const q = await open(cluster.url);
  const leader = Number((await q.call("LEADER"))[0]) - 1;
  const ports = [cluster.ports[leader], ...cluster.ports.toSpliced(leader, 1)];
  const follower = await open(`quorate://${ports.map((port) => `127.0.0.1:${port}`)}`, { timeout: 5000 });
  const controller = new AbortController();
  const { ended, reaches } = mirror(follower.followPrefix("config/", { signal: controller.signal }));
  const model = new Map();
  const change = async () => {
    for (let round = 0; round < 25; round++) {
      const [name, value] = [
        `config/${Math.floor(Math.random() * 16)}`,
        String(Math.floor(Math.random() * 3)),
      ];
      if (value === "0") await q.delete(name).then(() => model.delete(name));
      else await q.set(name, value).then(() => model.set(name, value));
    }
    await reaches(model);
  };
  await change();
  cluster.kill(leader);
  await change();
  await cluster.restart();
  await change();
  assert.deepEqual([...(await q.getPrefix("config/"))], [...model].sort(byBytes));
  controller.abort();
  assert.equal((await ended).name, "AbortError");
});

nodeTest("a user follows only a prefix within the rights", async ({ open }) => {
  const { url, caFile, addUser } = await startCluster(server(), { shards: 4, isSecure: true });
  const admin = await open(url, { caFile });
  const shop = await open(await addUser("shop", "--prefix=shop:"), { caFile });
  await admin.setMany({ "shop:a": 1, shopping: "secret" });
  const views = shop.followPrefix("shop:");
  assert.deepEqual([...(await next(views)).values], [["shop:a", "1"]]);
  await admin.set("shop:b", 2);
  assert.deepEqual([...(await next(views)).changed], [["shop:b", "2"]]);
  for (const prefix of ["", "shop"]) {
    await assert.rejects(shop.getPrefix(prefix), { name: "AuthError" });
    await assert.rejects(shop.followPrefix(prefix).next(), { name: "AuthError" });
  }
});
