// Bytes and text arrive as they are, or are refused.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { gunzipSync, gzipSync } from "node:zlib";
import { Client, Transaction } from "quorate";
import { startCluster, temporaryDirectory } from "./nodes.mjs";
import { nodeTest, server } from "./support.mjs";

const ZIPPED = gzipSync("a report");
const HALF = "🥨".slice(0, 1);
const NEEDS_BINARY = { name: "TypeError", message: /not UTF-8.*binary/ };

nodeTest("a value that is not UTF-8 is not read as text", async ({ q, name }) => {
  const hash = `${name}:hash`;
  await q.set(name, ZIPPED);
  await q.setFields(hash, { field: ZIPPED });
  await q.set(Buffer.concat([Buffer.from(`${name}/`), ZIPPED]), "");
  for (const read of [
    (options) => q.get(name, options),
    (options) => q.getMany([name], options),
    (options) => q.getVersioned(name, options),
    (options) => q.getOrCompute(name, assert.fail, options),
    (options) => q.follow(name, options).next(),
    (options) => q.getField(hash, "field", options),
    (options) => q.getHash(hash, options),
    (options) => q.getHashVersioned(hash, options),
    (options) => q.followHash(hash, options).next(),
    (options) => q.scan(`${name}/*`, options).next(),
    (options) => q.call("GET", [name], options),
    (options) => q.commit(new Transaction().call("GET", [name]), options),
  ]) {
    await assert.rejects(read(), NEEDS_BINARY, String(read));
    await read({ binary: true });
  }
  assert.equal(String(gunzipSync(await q.get(name, { binary: true }))), "a report");
  await q.publish(name, ZIPPED);
  const [message] = await q.fetch(name);
  assert.throws(() => message.text(), NEEDS_BINARY);
});

nodeTest("a replacement character and a byte order mark are text", async ({ q, name }) => {
  const text = "\ufeff\ufffd🥨\0";
  await q.set(name + text, text);
  await q.setFields(name, { [text]: text });
  assert.deepEqual([await q.get(name + text), await q.getHash(name)], [text, { [text]: text }]);
});

nodeTest("names that are not UTF-8 stay different, and are not sent back changed", async ({ q, name }) => {
  const names = [Buffer.of(0xfe), Buffer.of(0xff)];
  await q.setFields(name, new Map(names.map((field, index) => [field, index])));
  await assert.rejects(q.getHash(name), NEEDS_BINARY);
  const fields = await q.getHash(name, { binary: true });
  assert.deepEqual(Object.values(fields).map(String).sort(), ["0", "1"]);
  await assert.rejects(q.setFields(name, fields), /not UTF-8/);

  for (const it of names) await q.publish(name, "", { name: it, key: it, tenant: it, headers: { it } });
  const seen = [];
  const note = (job) => void seen.push([job.name, job.key, job.tenant, job.headers.it]);
  for await (const job of q.jobs(name)) note(job);
  const tenants = (await Array.fromAsync(q.tenants(name))).map(({ tenant }) => tenant);
  await q.worker(name, note).runUntilEmpty();
  assert.equal(new Set(tenants).size, 2);
  assert.deepEqual(
    seen.sort(),
    tenants.flatMap((it) => Array(2).fill(Array(4).fill(it))),
  );
  await assert.rejects(q.pauseTopic(name, { tenant: tenants[0] }), /not UTF-8/);
});

nodeTest("half of a surrogate pair is sent nowhere", async ({ name, open, proxy }) => {
  const via = await proxy();
  const q = await open(via.url);
  const withOption = (option) => () => q.publish(name, "", { [option]: HALF });
  for (const call of [
    ...["get", "delete", "getPrefix", "lock", "members", "fetch", "invalidate", "schedules"].map(
      (method) => () => q[method](name + HALF),
    ),
    ...["set", "getField", "campaign", "join", "publish", "findJob"].map(
      (method) => () => q[method](name, HALF),
    ),
    ...["name", "id", "unique", "key", "tenant"].map(withOption),
    () => q.setMany({ [HALF]: "" }),
    () => q.setFields(name, { [HALF]: "" }),
    () => q.getOrCompute(name, () => HALF),
    () => q.rateLimit(HALF, 1, { per: 1000 }),
    () => q.lock(name, { owner: HALF }),
    () => q.fetch(name, { group: HALF }),
    () => q.publish(name, "", { headers: { [HALF]: "" } }),
    () => q.publish(name, "", { headers: { a: HALF } }),
    () => q.publishMany(name, [HALF]),
    () => q.job(name, 1).signal(HALF),
    () => q.call("ECHO", [HALF]),
    () => new Transaction().set(HALF, ""),
    () => new Client(`quorate://user:${HALF}@127.0.0.1:1`),
  ]) {
    await assert.rejects(async () => call(), /half of a surrogate pair/, String(call));
  }
  assert(!via.sent.includes(Buffer.from(HALF).toString("latin1")));
});

nodeTest("a CA file may have any encoding of Windows", async ({ open }) => {
  const { url, caFile } = await startCluster(server(), { isSecure: true });
  const pem = `\ufeff${readFileSync(caFile, "utf8").replaceAll("\n", "\r\n")}`;
  const wide = Buffer.from(pem, "utf16le");
  const copy = `${temporaryDirectory()}/ca.pem`;
  for (const ca of [Buffer.from(pem), wide, Buffer.from(wide).swap16()]) {
    writeFileSync(copy, ca);
    for (const options of [{ ca }, { caFile: copy }]) await open(url, options);
  }
  await open(url, { ca: pem });
  for (const ca of [wide.subarray(2), String(wide)]) await assert.rejects(open(url, { ca }), /UTF-16/);
});
