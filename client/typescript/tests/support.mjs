// What the tests with a node share. Each test file has a node of its own.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import * as net from "node:net";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { connect } from "quorate";
import { environment, poll, start, startCluster } from "./nodes.mjs";

export const PACKAGE = fileURLToPath(new URL("..", import.meta.url));

export function server() {
  assert(process.env.QUORATE_SERVER, "set QUORATE_SERVER to the path of the program quorate-server");
  return process.env.QUORATE_SERVER;
}

/** Returns the code blocks of the README and of examples.md, in one language. */
export function examples(language) {
  const text = ["README.md", "examples.md"]
    .map((name) => readFileSync(`${PACKAGE}/${name}`, "utf8"))
    .join("");
  return [...text.matchAll(new RegExp(`^\`\`\`${language}\n(.*?)^\`\`\``, "gms"))].map((match) => match[1]);
}

let shared;

/** The body gets a client `q`, a `name` of its own, and helpers that end with the test. */
export function nodeTest(title, body) {
  test(title, { timeout: 120_000 }, async (t) => {
    const { url, ports } = await (shared ??= startCluster(server()));
    const name = title.replace(/\W+/g, "-");
    const warnings = [];
    const cleanups = [];
    t.after(() => Promise.all(cleanups.map((cleanup) => cleanup())));
    const open = async (to = url, options = {}) => {
      const client = await connect(to, { onWarning: (...warning) => warnings.push(warning), ...options });
      cleanups.push(() => client.close());
      return client;
    };
    const q = await open();
    await body({
      t,
      q,
      url,
      name,
      warnings,
      open,
      proxy: () => startProxy(t, ports[0]),
      stored: async (topic = name) => (await q.call("QINFO", [topic]))?.messages ?? 0,
      untilLock: (holding, waiting) =>
        poll(`${holding} holders and ${waiting} waiters`, async () => {
          const info = await q.call("LOCKINFO", [name]);
          return info.holding === holding && info.waiting === waiting;
        }),
      program: (source) => {
        const prelude = `import * as quorate from "quorate"; const q = await quorate.connect(), name = "${name}";`;
        const env = { ...environment, QUORATE_URL: url };
        const child = start(process.execPath, ["--input-type=module", "-e", prelude + source], {
          cwd: PACKAGE,
          env,
        });
        t.after(() => child.kill("SIGKILL"));
        return child;
      },
    });
  });
}

/**
 * `mode` is "pass", "slow" (1 MB/s), "drop-reply" (once, and the connection ends), "deaf" (what the node
 * sends goes to `dropped`) or "silent".
 */
async function startProxy(t, port) {
  const sockets = new Set();
  const proxy = {
    mode: "pass",
    sent: "",
    dropped: "",
    packets: [],
    cut: () => sockets.forEach((socket) => socket.destroy()),
  };
  const listener = net.createServer((client) => {
    const node = net.connect(port, "127.0.0.1");
    for (const [socket, other] of [
      [client, node],
      [node, client],
    ]) {
      sockets.add(
        socket
          .setNoDelay()
          .on("error", () => {})
          .on("close", () => other.destroySoon()),
      );
    }
    client.on("data", (data) => {
      proxy.sent += data.toString("latin1");
      proxy.packets.push(data.toString("latin1"));
      if (proxy.mode !== "silent") node.write(data);
    });
    node.on("data", (data) => {
      if (proxy.mode === "pass" || proxy.mode === "slow") client.write(data);
      if (proxy.mode === "deaf") proxy.dropped += data.toString("latin1");
      if (proxy.mode === "slow") {
        node.pause();
        setTimeout(() => node.resume(), data.length / 1000);
      }
      // The reply to a PING has the correlation id 0.
      if (proxy.mode !== "drop-reply" || data.readUInt32LE(8) === 0) return;
      proxy.mode = "pass";
      proxy.cut();
    });
  });
  await once(listener.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    proxy.cut();
    listener.close();
  });
  return Object.assign(proxy, { url: `quorate://127.0.0.1:${listener.address().port}` });
}

export async function aborted(signal) {
  await poll("a signal aborts", () => signal.aborted);
  return signal.reason;
}
