// Real nodes and other processes, for the tests and the benchmark.

import { execFile, spawn } from "node:child_process";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

// It is long because the machine may be busy.
const PATIENCE_MS = 60_000;

const children = new Set();
const directories = [];
process.on("exit", () => {
  for (const child of children) child.kill(child.endSignal);
  for (const directory of directories) rmSync(directory, { recursive: true, force: true, maxRetries: 10 });
});
for (const signal of ["SIGINT", "SIGTERM"]) process.once(signal, () => process.exit(1));

// The programs of Quorate would take these variables as their settings.
export const environment = Object.fromEntries(
  Object.entries(process.env).filter(([name]) => !/^(QUORATE_|NODE_TEST_)/.test(name)),
);

/** Returns the first result of `probe` that is true. */
export async function poll(what, probe) {
  for (const until = Date.now() + PATIENCE_MS; Date.now() < until; await sleep(20)) {
    const result = await probe();
    if (result) return result;
  }
  throw new Error(`waited ${PATIENCE_MS} ms in vain for: ${what}`);
}

export function temporaryDirectory() {
  directories.push(mkdtempSync(join(tmpdir(), "quorate-")));
  return directories.at(-1);
}

/** Starts a program that ends with this process at the latest. `line()` returns its next line. */
export function start(program, args, { endSignal = "SIGKILL", ...options } = {}) {
  const child = spawn(program, args, { env: environment, stdio: ["pipe", "pipe", "inherit"], ...options });
  children.add(Object.assign(child, { endSignal }));
  child.ended = once(child, "exit").finally(() => children.delete(child));
  const lines = child.stdout && createInterface({ input: child.stdout })[Symbol.asyncIterator]();
  child.line = async () => (await lines.next()).value;
  return child;
}

export function run(program, args, options = {}) {
  return promisify(execFile)(program, args, { env: environment, ...options }).catch((error) => {
    throw new Error(`${error.message}\n${error.stdout}`);
  });
}

async function reserve(port) {
  // The UDP port of the same number keeps other test processes away until this one ends.
  const reservation = createSocket("udp4").unref();
  try {
    await once(reservation.bind(port, "127.0.0.1"), "listening");
    const server = createServer().listen(port, "127.0.0.1");
    await once(server, "listening");
    await once(server.close(), "close");
    return true;
  } catch {
    reservation.close();
    return false;
  }
}

/** Returns a port that is free, as are those at the offsets. */
export function freePort(offsets = [0]) {
  return poll("a free port", async () => {
    const port = 28_000 + Math.floor(Math.random() * 970);
    return (await Promise.all(offsets.map((offset) => reserve(port + offset)))).every(Boolean) && port;
  });
}

/** Sends a line of text without a client library. Returns the reply, or nothing. */
export async function ask(port, line) {
  const socket = connect(port, "127.0.0.1");
  try {
    socket.write(`${line}\r\n`);
    return String(await once(socket, "data")).trim();
  } catch {
    return "";
  } finally {
    socket.destroy();
  }
}

export function untilReady(ports) {
  return Promise.all(
    ports.map((port) => poll(`the node at ${port}`, async () => (await ask(port, "READY")) === "+OK")),
  );
}

/** A secure cluster has the admin `ops`, and needs the program `quorate` beside the server. */
export async function startCluster(server, { size = 1, shards = 1, isSecure = false, settings = [] } = {}) {
  const directory = temporaryDirectory();
  const ports = [];
  while (ports.length < size) ports.push(await freePort([0, 1, 2]));
  const members = ports.map((port, index) => `${index + 1}=127.0.0.1:${port + 1}`);
  const flags = [`--initial-cluster=${members}`, `--shards=${shards}`];
  // A single node with a secret then needs no --create-cluster.
  if (isSecure && size === 1) flags.push("--initial-quorum=majority");
  const nodes = [];
  const secret = `--secret-file=${directory}/keys/secret`;
  if (isSecure) await run(server, ["init", `${directory}/keys`, "--nodes=localhost"]);
  for (const [index, port] of ports.entries()) {
    const own = [
      `--node-id=${index + 1}`,
      `--data-dir=${directory}/${index + 1}`,
      `--listen=127.0.0.1:${port}`,
    ];
    own.push(`--peer-listen=127.0.0.1:${port + 1}`, `--admin-listen=127.0.0.1:${port + 2}`);
    nodes.push({ args: [...flags, ...own, ...(isSecure ? [secret] : [])] });
  }
  const restart = async (newSettings = []) => {
    for (const node of nodes) {
      node.child?.ref();
      node.child?.kill("SIGKILL");
      await node.child?.ended;
      (node.child = start(server, [...node.args, ...newSettings], { stdio: "ignore" })).unref();
    }
    await untilReady(ports);
  };
  await restart(settings);
  const kill = (index) => nodes[index].child.kill("SIGKILL");
  if (!isSecure)
    return { ports, restart, kill, url: `quorate://${ports.map((port) => `127.0.0.1:${port}`)}` };
  const addUser = async (user, rights) => {
    const words = [`--server=127.0.0.1:${ports[0]}`, secret, "user", "add", user, rights];
    const add = () => run(join(dirname(server), "quorate"), words).catch(() => ({ stdout: "" }));
    const [login] = await poll("a user", async () =>
      new RegExp(`(?<=//)${user}:[^@]+@`).exec((await add()).stdout),
    );
    return `quorates://${login}localhost:${ports[0]}`;
  };
  return { ports, addUser, url: await addUser("ops", "--admin"), caFile: `${directory}/keys/ca.pem` };
}
