// Frames, URLs, routing and the times of schedules. These tests need no node.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { inspect } from "node:util";
import { Client, RefusedError, VERSION } from "quorate";
import * as frames from "../dist/protocol/frames.js";
import * as routing from "../dist/protocol/routing.js";
import { parseUrl } from "../dist/protocol/url.js";
import { makeRule, nextTime } from "../dist/rules.js";

const read = (path) => readFileSync(new URL(`../../../${path}`, import.meta.url), "utf8");
// JSON.parse would round the integers of 64 bits.
const vectors = JSON.parse(read("tests/data/frames.json").replace(/(?<=[ [])-?\d{17,}/g, '{"big": "$&"}'));

function expected(vector) {
  if (typeof vector === "string") return Buffer.from(vector);
  if (Array.isArray(vector)) return vector.map(expected);
  if (vector?.map) return Object.fromEntries(vector.map.map(([name, value]) => [name, expected(value)]));
  if (vector?.hex !== undefined) return Buffer.from(vector.hex, "hex");
  if (vector?.big) return BigInt(vector.big);
  return vector?.error?.join(" ") ?? vector?.status ?? vector;
}

function readAll(bytes, step) {
  const [reader, found] = [new frames.FrameReader(), []];
  for (let at = 0; at < bytes.length; at += step) {
    const part = Buffer.from(bytes.subarray(at, at + step));
    reader.push(part);
    // A socket reuses its buffer.
    part.fill(0xff);
    for (let frame; (frame = reader.next());) found.push(frame);
  }
  return found;
}

test("requests match the vectors", () => {
  const writer = new frames.FrameWriter();
  // This client never sets the flag AFTER.
  for (const vector of vectors.frames.filter(({ kind, after }) => kind === "request" && !after)) {
    const stamp = vector.session && { ...vector.session, session: vector.session.client };
    const words = vector.args.map((word) => (typeof word === "string" ? word : expected(word)));
    writer.add(expected(vector.correlation), words, stamp, vector.opcode, vector.database);
    assert.equal(writer.take().toString("hex"), vector.hex, vector.name);
  }
});

test("replies match the vectors, however their bytes are split", () => {
  const replies = vectors.frames.filter(({ kind }) => kind !== "request");
  const kinds = { reply: frames.REPLY, push: frames.PUSH, goodbye: frames.GOODBYE };
  const wanted = replies.map((one) => [kinds[one.kind], one.correlation ?? 0, expected(one.reply)]);
  for (const step of [1, 2, 23, 24, 25, 100, 1e6]) {
    const found = readAll(Buffer.from(replies.map(({ hex }) => hex).join(""), "hex"), step);
    const plain = (reply) => (reply instanceof RefusedError ? reply.message : reply);
    assert.deepEqual(
      found.map(({ kind, correlation, reply }) => [kind, correlation, plain(reply)]),
      wanted,
    );
  }
});

test("invalid frames are refused", () => {
  const damaged = Buffer.from(vectors.frames.at(-1).hex, "hex");
  damaged[damaged.length - 1] ^= 1;
  for (const bytes of [damaged, ...vectors.refused.map(expected)]) {
    assert.throws(() => readAll(bytes, 1e6), frames.FrameError, bytes.toString("hex"));
  }
});

test("error codes and commands match the manual", () => {
  const tables = read("docs/protocol.md").split("| opcode | command |")[1].split("| code | word |");
  const row = /\| (\d+) \| `(\w+)` \|(?: (.*) \|)?/g;
  const [commands, codes] = tables.map((table) => [...table.matchAll(row)]);
  assert(commands.length > 100 && codes.length >= 20);
  for (const [, number, code] of codes) assert.equal(frames.CODES[number], code);
  for (const [, , command, advice] of commands) {
    if (routing.READS.has(command)) assert.match(advice, /^(read-only|safe)$/, command);
    if (routing.WRITES.has(command)) assert.notEqual(advice, "read-only", command);
  }
});

test("the version is that of the release", () => {
  assert(read("Cargo.toml").includes(`\nversion = "${VERSION}"\n`));
  assert.equal(JSON.parse(read("client/typescript/package.json")).version, VERSION);
  assert(read("client/typescript/README.md").includes(`quorate-${VERSION}.tgz`));
});

test("each host of a URL has its own port or the default", () => {
  for (const [text, isTls, addresses] of [
    ["quorates://a,b:7421,10.0.0.3/", true, "a:7411 b:7421 10.0.0.3:7411"],
    ["quorate://a,b/3?prefer=leader", false, "a:7411 b:7411"],
    ["quorate://[::1],[fe80::2]:9", false, "[::1]:7411 [fe80::2]:9"],
    ["\ufeff QUORATES://node_1.example, b:1\r\n", true, "node_1.example:7411 b:1"],
    ["redis://a/0", false, "a:6379"],
  ]) {
    const url = parseUrl(text);
    assert.deepEqual([url.isTls, url.addresses.map(({ label }) => label).join(" ")], [isTls, addresses]);
  }
});

test("a login is decoded and never shown", () => {
  const login = (text) => parseUrl(text).login.map((part) => part.toString("latin1"));
  assert.deepEqual(login("quorate://:word@a"), ["default", "word"]);
  assert.deepEqual(login("quorate://a%3Ab:%40%ff+@a"), ["a:b", "@\xff+"]);
  assert.deepEqual(login("quorate://app:a@b/c:d?e#,100%@a"), ["app", "a@b/c:d?e#,100%"]);
  assert.equal(inspect(new Client("quorates://app:hunter2@a")), "Client {}");
});

test("the error for a URL names the fault and never the password", () => {
  for (const [text, fault] of [
    ["", "must begin with"],
    ["app:hunter2@a", "must begin with"],
    ["quorate://", "number 1 has no host"],
    ["quorate://app:hunter2", "number 1 has a port"],
    ["quorate://hunter2@a", "without a password"],
    ["quorate://app:hunter2@a,", "number 2 has no host"],
    ["quorate://app:hunter2@a:65536", "has a port"],
    ["quorate://app:hunter2@::1", "needs brackets"],
    ["quorate://app:hunter2@[::1", "has no host"],
    ["quorate://a?password=hunter2", "no options"],
    ["quorate://a?prefer=leader&password=hunter2", "no options"],
    ["quorate://a?prefer=hunter2", "leader or first"],
    ["quorate://a/1?prefer", "leader or first"],
  ]) {
    const isRight = (error) => error.message.includes(fault) && !inspect(error).includes("hunter2");
    assert.throws(() => new Client(text), isRight, text);
  }
});

test("slots agree with Redis Cluster", () => {
  assert.deepEqual(
    ["123456789", "foo", "a{foo}{b}"].map((name) => routing.shardOf(name, 16_384)),
    [0x31c3, 12182, 12182],
  );
  for (const name of ["{}{a}", "}{a"]) assert.equal(String(routing.tagOf(name)), name);
});

test("a command is sent again only if that is safe", () => {
  for (const [line, resend, wait = 0] of [
    ["get k", "read"],
    ["INCR k", "session"],
    ["LOCK OWNER", "never"],
    ["LOCK a SHARED OWNER WAIT wait 500", "repeat", 500],
    ["UNLOCK a", "never"],
    ["UNLOCK a TOKEN 5", "session"],
    ["FETCH t DETACHED", "session"],
    ["FETCH t BLOCK 2000", "read", 2000],
    ["NACK t 1", "never"],
    ["NACK t 1@1", "session"],
    ["PUBLISH channel text", "never"],
    ["NEWER k", "never"],
  ]) {
    const request = routing.requestFor(line.split(" "));
    assert.deepEqual([request.resend, request.wait], [resend, wait], line);
  }
});

test("cron times are those of the Python client, also around daylight saving time", () => {
  for (const [cron, ...times] of [
    ["30 2 * * *", "2026-03-28T02:30+01:00", "2026-03-29T03:00+02:00", "2026-03-30T02:30+02:00"],
    ["30 2 * * *", "2026-10-24T02:30+02:00", "2026-10-25T02:30+02:00", "2026-10-26T02:30+01:00"],
    ["30 2 * * *", "2026-10-25T02:10+01:00", "2026-10-26T02:30+01:00"],
    ["30 * * * *", "2026-10-25T02:30+02:00", "2026-10-25T02:30+01:00", "2026-10-25T03:30+01:00"],
    ["*/30 2 * * *", "2026-03-28T02:30+01:00", "2026-03-30T02:00+02:00"],
    ["0 0 */2 * 1", "2026-10-01T00:00+02:00", "2026-10-05T00:00+02:00", "2026-10-19T00:00+02:00"],
    ["0 0 1 * 1", "2026-09-30T00:00+02:00", "2026-10-01T00:00+02:00", "2026-10-05T00:00+02:00"],
    ["5/30 0 29 2 *", "2026-01-01T00:00+01:00", "2028-02-29T00:05+01:00", "2028-02-29T00:35+01:00"],
  ]) {
    const rule = makeRule({ cron, timezone: "Europe/Berlin" });
    const parsed = times.map(Date.parse);
    assert.deepEqual(
      parsed.slice(0, -1).map((time) => nextTime(rule, time)),
      parsed.slice(1),
      cron,
    );
  }
});

test("equal rules are stored alike, and a wrong one is refused at once", () => {
  for (const cron of ["@daily", " 0  0 * * *\n"]) {
    assert.deepEqual(makeRule({ cron }), { cron: "0 0 * * *", timezone: "UTC" });
  }
  for (const [options, message] of [
    [{ cron: "61 * * * *" }, /minute/],
    [{ cron: "0 0 30 2 *" }, /no next run/],
    [{ cron: "0 0 ? * *" }, /not supported/],
    [{ cron: "0 0 3 * * *" }, /five fields/],
    [{ cron: "* * * * *", timezone: "Mars" }, /time zone/],
    [{ every: 1000, timezone: "Europe/Berlin" }, /use cron/],
    [{}, /either/],
  ]) {
    assert.throws(() => makeRule(options), { name: "UsageError", message });
  }
});

test("imports run one way, also those of types", () => {
  const done = new Set();
  const visit = (file, path) => {
    assert.ok(!path.includes(file), [...path, file].join(" imports "));
    if (done.has(file)) return;
    for (const [, name] of read(`client/typescript/src/${file}`).matchAll(/from "(\..*)\.js"/g))
      visit(join(dirname(file), `${name}.ts`), [...path, file]);
    done.add(file);
  };
  const files = readdirSync(new URL("../src", import.meta.url), { recursive: true });
  for (const file of files.filter((name) => name.endsWith(".ts"))) visit(file, []);
  assert.ok(done.has(join("app", "worker.ts")));
});

// A client connects only at its first call.
test("a password leaves the machine only with TLS or on request", () => {
  for (const hosts of ["db.invalid", "127.0.0.1,192.0.2.1", "[2001:db8::1]", "localhost.invalid"]) {
    assert.throws(() => new Client(`quorate://app:word@${hosts}`), /^UsageError: .*plain text.*\?tls=off/);
    new Client(`quorate://app:word@${hosts}/1?tls=off&prefer=leader`);
    new Client(`quorates://app:word@${hosts}`);
    new Client(`quorate://${hosts}`);
  }
  new Client("redis://app:word@LocalHost,127.0.0.2,[::1]");
  assert.throws(() => new Client("quorates://localhost?tls=off"), /asks for TLS/);
});
