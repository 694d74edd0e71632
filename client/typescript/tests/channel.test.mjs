// Sessions and retries against a scripted node, for replies that a real one rarely gives.

import assert from "node:assert/strict";
import { test } from "node:test";
import { crc32 } from "node:zlib";
import { UnavailableError } from "quorate";
import { Brake } from "../dist/protocol/brake.js";
import { Channel } from "../dist/protocol/channel.js";
import { CODES } from "../dist/protocol/frames.js";
import { Request } from "../dist/protocol/request.js";
import { requestFor } from "../dist/protocol/routing.js";
import { parseUrl } from "../dist/protocol/url.js";

const u32 = (value) => Buffer.from(Uint32Array.of(value).buffer);

/** A text is an error: its code, and perhaps a sentence. */
function encoded(reply) {
  if (Array.isArray(reply)) return Buffer.concat([Buffer.of(5), u32(reply.length), ...reply.map(encoded)]);
  if (typeof reply !== "string") {
    return Buffer.concat([Buffer.of(2), Buffer.from(BigInt64Array.of(BigInt(reply)).buffer)]);
  }
  const [, code, text] = /^(\w+) ?(.*)/.exec(reply);
  return Buffer.concat([Buffer.of(4, CODES.indexOf(code)), u32(text.length), Buffer.from(text)]);
}

function errorFields(fields) {
  const texts = Object.entries(fields).flat();
  const encode = (text) => [Buffer.of(3), u32(text.length), Buffer.from(text)];
  return Buffer.concat([Buffer.of(6), u32(texts.length / 2), ...texts.flatMap(encode)]);
}

/** An error such as "ERR cause=sessions_full text" gets a frame with fields. */
function frameOf(id, reply) {
  const fields = /^(?<code>\w+) cause=(?<cause>\w+) (?<text>.*)/.exec(reply)?.groups;
  const [kind, body] = fields ? [5, errorFields(fields)] : [2, encoded(reply)];
  const frame = Buffer.concat([
    Buffer.of(0xb5, 1, kind, 0),
    u32(body.length),
    u32(id),
    Buffer.alloc(12),
    body,
  ]);
  frame.writeUInt32LE(crc32(frame), 20);
  return frame;
}

const CUT_OFF = "LOADING cause=no_leader not ready: this node reaches no leader of shard 0";
const NO_SESSION = "LOADING not ready: this node has no session in shard 0";
const LOST = "CLUSTERDOWN cause=no_leader shard 3 has no leader";

/** The host, the wire and the clock of a channel that has sent one write in session 64. */
class Script {
  backlog = 0;
  time = 100_000;
  alarms = [];
  deferred = [];
  sent = [];
  hosts = [];
  /** Further connections, on which the client asks whether a node serves it. */
  probes = [];
  isConnected = false;

  constructor() {
    this.channel = new Channel(
      parseUrl("quorate://a,b?prefer=first"),
      this,
      { onPush() {}, onDisconnect() {} },
      new Brake(),
    );
    this.first = this.submit("INCR n");
    this.accept();
    this.answer("SESSION OPEN 0", [64, 1]);
  }

  now() {
    return this.time;
  }

  defer(callback) {
    this.deferred.push(callback);
  }

  alarm(callback) {
    const alarm = { callback, at: Infinity };
    this.alarms.push(alarm);
    return { set: (at) => (alarm.at = Math.min(alarm.at, at)), clear: () => (alarm.at = Infinity) };
  }

  dial({ host }, turn, receiver) {
    if (this.isConnected) {
      const probe = { host, receiver, written: "", write: (data) => (probe.written += data), close() {} };
      this.probes.push(probe);
      return probe;
    }
    this.isConnected = true;
    this.hosts.push(host);
    this.receiver = receiver;
    return this;
  }

  close() {
    this.isConnected = false;
    this.sent = [];
  }

  write(data) {
    for (let at = 0; at < data.length;) {
      const [start, end, words] = [at, at + 24 + data.readUInt32LE(at + 4), []];
      const session = data[at + 3] ? [24, 32, 40].map((field) => data.readBigUInt64LE(start + field)) : [];
      for (at += 28 + 8 * session.length; at < end; at += 4 + data.readUInt32LE(at)) {
        words.push(data.toString("utf8", at + 4, at + 4 + data.readUInt32LE(at)));
      }
      this.sent.push({ id: data.readUInt32LE(start + 8), session: session.join(), line: words.join(" ") });
    }
  }

  settle() {
    while (this.deferred.length > 0) this.deferred.shift()();
  }

  submit(line, timeout = Infinity) {
    const request = Object.assign(requestFor(line.split(" ")), { deadline: this.time + timeout });
    this.channel.submit(request);
    this.settle();
    return request;
  }

  /** Returns the session, the sequence number and the lowest one of the request. */
  answer(start, reply) {
    const index = this.sent.findIndex(({ line }) => line.startsWith(start));
    assert(index >= 0, `${start} was not sent`);
    const [{ id, session }] = this.sent.splice(index, 1);
    this.receiver.wireReceived(frameOf(id, reply));
    this.settle();
    return session;
  }

  /** The nodes a and b answer these commands for a while, each after 200 ms. */
  play(duration, own, other) {
    for (let time = 0; time < duration; time += 200) {
      this.advance(200);
      for (const sent of [...this.sent]) {
        const reply = own[sent.line.split(" ")[0]];
        if (this.sent.includes(sent) && reply) this.answer(sent.line, reply);
      }
      for (const probe of this.probes.splice(0)) {
        const replies = probe.host === "a" ? own : other;
        probe.receiver.wireOpened();
        probe.receiver.wireReceived(frameOf(0, replies.READY));
        if (!probe.written.includes("OPEN")) continue;
        assert(probe.written.endsWith("3"));
        probe.receiver.wireReceived(frameOf(0, replies.SESSION ?? LOST));
      }
    }
  }

  accept() {
    this.receiver.wireOpened();
    for (const start of ["CLIENT LEVEL 9", "CLIENT SETINFO", "CLIENT CAUSES ON", "CLIENT REMOVALS ON"])
      this.answer(start, 1);
  }

  advance(duration) {
    this.time += duration;
    for (const alarm of this.alarms.filter(({ at }) => at <= this.time)) {
      alarm.at = Infinity;
      alarm.callback();
    }
    this.settle();
  }

  reconnect() {
    this.receiver.wireFailed(new UnavailableError("cut"));
    this.advance(500);
    this.accept();
  }
}

function scripted(title, body) {
  test(title, () => body(new Script()));
}

scripted("after the end of a session, only sent writes are in doubt", (node) => {
  node.reconnect();
  const later = node.submit("INCR later");
  node.answer("SESSION RESUME 64", "ERR");
  assert.equal(node.first.error.name, "InDoubtError");
  node.answer("SESSION OPEN 0", [2n ** 60n + 1n, 1]);
  assert.deepEqual([node.answer("INCR later", 1), later.reply, node.sent], [`${2n ** 60n + 1n},2,2`, 1, []]);
});

scripted("after INDOUBT, the session is resumed and the write keeps its number", (node) => {
  node.answer("INCR", "INDOUBT");
  node.advance(500);
  node.answer("SESSION RESUME 64", 64);
  assert.deepEqual([node.answer("INCR", 1), node.first.reply], ["64,1,1", 1]);
});

scripted("a refusal does not hide an earlier attempt", (node) => {
  node.reconnect();
  node.answer("SESSION RESUME 64", 64);
  const fresh = node.submit("SET k v");
  node.answer("INCR", "OOM");
  node.answer("SET", "OOM");
  assert.deepEqual([node.first.error.name, fresh.error.name], ["InDoubtError", "RefusedError"]);
});

scripted("a command that is unsafe to repeat is in doubt after a lost connection", (node) => {
  const request = node.submit("PUBLISH channel text");
  node.reconnect();
  assert.deepEqual(
    [request.error.name, node.sent.map(({ line }) => line)],
    ["InDoubtError", ["SESSION RESUME 64"]],
  );
});

scripted("writes wait for a place in a full shard", (node) => {
  node.reconnect();
  node.answer("SESSION RESUME 64", "ERR");
  const [impatient, patient] = [node.submit("INCR a", 4000), node.submit("INCR b")];
  for (let round = 0; round < 10; round++) {
    node.answer(
      "SESSION OPEN 0",
      "ERR cause=sessions_full 16384 client sessions are open, which is the limit",
    );
    assert.deepEqual(node.sent, []);
    node.advance(500);
  }
  assert.match(String(impatient.error), /^UnavailableError.*16384 client sessions/);
  node.answer("SESSION OPEN 0", [128, 1]);
  assert.deepEqual([node.answer("INCR b", 1), patient.reply, node.sent], ["128,2,2", 1, []]);
});

scripted("another refusal of a session ends the write but not the session", (node) => {
  node.reconnect();
  node.answer("SESSION RESUME 64", "OOM");
  assert.equal(node.first.error.name, "InDoubtError");
  const write = node.submit("INCR n");
  node.answer("SESSION RESUME 64", "ERR");
  node.answer("SESSION OPEN 0", "ERR no client session IDs are left");
  assert.deepEqual([write.error.message, node.sent], ["ERR no client session IDs are left", []]);
});

scripted("a session is closed only when all its writes are answered", (node) => {
  node.channel.closeSessions();
  node.answer("INCR", 1);
  assert.deepEqual(node.sent, []);
  node.channel.closeSessions();
  assert.equal(node.answer("SESSION CLOSE 64", "ERR"), "");
  node.submit("INCR n");
  node.answer("SESSION OPEN 0", [128, 1]);
  assert.equal(node.answer("INCR", 2), "128,1,1");
});

scripted("writes wait while the oldest one fills the window", (node) => {
  for (let count = 0; count < 1023; count++) {
    node.submit("SET k v");
    node.answer("SET", 1);
  }
  node.submit("SET last v");
  assert.deepEqual(
    node.sent.map(({ line }) => line),
    ["INCR n"],
  );
  node.answer("INCR", 1);
  assert.equal(node.answer("SET last", 1), "64,1025,1025");
});

scripted("a node without a leader is left although it answers", (node) => {
  for (let round = 0; round < 7; round++) {
    node.answer("INCR", "CLUSTERDOWN");
    node.advance(500);
  }
  assert.deepEqual([node.hosts, node.first.maybeApplied], [["a", "b"], false]);
});

scripted("a blocked event loop is no silence of the node", (node) => {
  node.advance(100_000);
  node.advance(100_000);
  node.answer("PING", 1);
  node.advance(1500);
  assert.deepEqual(node.hosts, ["a"]);
  for (let step = 0; step < 6; step++) node.advance(500);
  assert.deepEqual(node.hosts, ["a", "b"]);
});

scripted("an abandoned wait is cancelled, and what it has got is given back", (node) => {
  const events = [];
  const request = node.submit("LOCK a OWNER me WAIT 9000");
  request.undo = request.onSettled = (event) => events.push(event);
  node.channel.abandon(request, new UnavailableError("left"));
  node.answer(`CANCEL ${node.sent.at(-2).id}`, 1);
  node.answer("LOCK", 7);
  assert.deepEqual(events, [7, true]);
});

scripted("after a freeze, no write is sent before the session is resumed", (node) => {
  node.answer("INCR", 1);
  node.time += 70_000;
  const write = node.submit("INCR later");
  node.reconnect();
  node.answer("SESSION RESUME 64", "ERR");
  node.answer("SESSION OPEN 0", [128, 1]);
  node.answer("INCR later", 1);
  assert.equal(write.reply, 1);
});

for (const [line, seconds] of [
  ["GETV k AFTER 1 WAIT 30000", 3],
  ["FETCH t BLOCK 30000", 6],
]) {
  scripted(`${line} leaves a node that is cut off for ${seconds} s`, (node) => {
    node.submit(line);
    node.play(seconds * 1000, { READY: CUT_OFF }, { READY: 1 });
    assert.deepEqual(node.hosts, ["a"]);
    node.play(600, { READY: CUT_OFF }, { READY: 1 });
    assert.deepEqual(node.hosts, ["a", "b"]);
  });
}

scripted("a node is kept while no other one serves", (node) => {
  for (const READY of [1, NO_SESSION, CUT_OFF]) {
    const replies = { INCR: LOST, SESSION: LOST, READY };
    node.play(20_000, replies, replies);
    assert.deepEqual(node.hosts, ["a"]);
  }
});

scripted("a cut-off node is left while a shard is lost", (node) => {
  const replies = { INCR: LOST, SESSION: LOST, READY: NO_SESSION };
  node.play(12_000, replies, replies);
  node.play(2400, { ...replies, READY: CUT_OFF }, replies);
  assert.deepEqual(node.hosts, ["a", "b"]);
});

scripted("a node is left if only another one reaches a shard", (node) => {
  node.play(4400, { INCR: LOST, SESSION: LOST, READY: 1 }, { SESSION: [67, 5], READY: 1 });
  assert.deepEqual(node.hosts, ["a", "b"]);
});

scripted("a node is kept if it reaches a shard just after another one", (node) => {
  const other = { SESSION: [67, 5], READY: 1 };
  node.play(2600, { INCR: LOST, READY: 1 }, other);
  node.play(1200, { INCR: 1, READY: 1 }, other);
  node.answer("SESSION OPEN 3", [131, 5]);
  node.answer("SESSION CLOSE 131", 1);
  assert.deepEqual(node.hosts, ["a"]);
});

scripted("calls for a lost shard leave room for other calls", (node) => {
  for (let count = 0; count < 2000; count++) node.submit("GET lost");
  const renewal = Object.assign(new Request(["RENEW"], "read"), { isUrgent: true });
  node.channel.submit(renewal);
  node.settle();
  assert(renewal.isSent);
  const replies = { GET: LOST, RENEW: 1, READY: 1, SESSION: LOST };
  node.play(3000, replies, replies);
  for (let step = 0; step < 20; step++) node.advance(50);
  assert(node.submit("TTL healthy").isSent);
});

scripted("calls with short time limits leave a node that refuses them all", (node) => {
  const hostsAfter = (replies) => {
    for (const reply of replies) {
      node.submit("GET k", 500);
      node.advance(700);
      node.answer("GET", reply);
    }
    node.submit("TTL k");
    node.advance(200);
    return node.hosts;
  };
  node.answer("INCR", 1);
  const refusals = Array(5).fill("CLUSTERDOWN");
  assert.deepEqual(hostsAfter([...refusals, 1, ...refusals]), ["a"]);
  assert.deepEqual(hostsAfter(["CLUSTERDOWN"]), ["a", "b"]);
});

scripted("a slow upload is no silence of the node", (node) => {
  const write = node.submit(`SET k ${"v".repeat(200_000)}`);
  for (let step = 0; step < 20; step++) node.advance(500);
  node.answer("SET", 1);
  assert.deepEqual([node.hosts, write.reply], [["a"], 1]);
});

function startWait(script, name) {
  const request = Request.waiting(["LOCK", name], "WAIT", 600_000);
  script.channel.submit(request);
  script.settle();
  return request;
}

test("a wait goes on after the session of its node has ended", () => {
  const script = new Script();
  const request = startWait(script, "a");
  script.answer(
    "LOCK",
    "ERR cause=node_session_ended the session of this connection's node has ended; reconnect and retry",
  );
  script.advance(500);
  script.answer("LOCK", 7);
  assert.equal(request.reply, 7);
});

test("a crowd is resent in batches and in order, but a renewal at once", () => {
  const script = new Script();
  const names = Array.from({ length: 400 }, (_, number) => String(number));
  for (const name of names) startWait(script, name);
  const renewal = Object.assign(new Request(["RENEW"], "read"), { isUrgent: true });
  script.channel.submit(renewal);
  const sent = () => script.sent.flatMap(({ line }) => /^LOCK (\d+)/.exec(line)?.[1] ?? []);
  const refuseAll = () => {
    for (const command of [...Array(400).fill("LOCK"), "RENEW"]) script.answer(command, "TRYAGAIN");
    script.advance(500);
  };
  for (const fault of [() => script.reconnect(), refuseAll]) {
    fault();
    assert.deepEqual([sent(), renewal.isSent], [names.slice(0, 64), true]);
    script.advance(200);
    assert.deepEqual(sent(), names);
  }
});

test("a full disk ends only a request that asks for it", () => {
  const script = new Script();
  const commit = Object.assign(script.submit("SET k v"), { reportsFullDisk: true });
  for (const command of ["INCR", "SET"])
    script.answer(command, "BUSY cause=disk_full shard 0 rejects writes: the disk of node 1 is full");
  assert.deepEqual([script.first.isDone, commit.error.code], [false, "BUSY"]);
});
