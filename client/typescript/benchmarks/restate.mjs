// Three nodes of Restate with one service, for durable-steps.mjs.

import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { Agent, request } from "node:http";
import { createServer } from "node:http2";
import { createRequire } from "node:module";
import { networkInterfaces } from "node:os";
import { resolve } from "node:path";
import { text } from "node:stream/consumers";
import { freePort, poll, start, temporaryDirectory } from "../tests/nodes.mjs";
import { median } from "./support.mjs";

// Restate keeps a request open while it repeats a handler that fails.
const REPLY_TIMEOUT_MS = 60_000;
const TRIAL_JOBS = 15;

const requireFrom = (modules) => createRequire(resolve(modules, "package.json"));

/** Loopback must be the only network, so that Restate's check for updates reaches nobody. */
export function checkRequirements() {
  if (Object.keys(networkInterfaces()).join() === "lo") return;
  throw new Error("run this with only loopback: unshare -rn sh -c 'ip link set lo up && node …'");
}

/** Returns the path and the version of the server. The package's own command is only a wrapper. */
function findServer(modules) {
  const name = `@restatedev/restate-server-${process.platform}-${process.arch}`;
  try {
    const program = requireFrom(modules).resolve(`${name}/bin/restate-server`);
    return { program, version: JSON.parse(readFileSync(resolve(program, "../../package.json"))).version };
  } catch (cause) {
    throw new Error(`Restate is not in ${modules}: install it as durable-steps.mjs says`, { cause });
  }
}

/** The settings follow Restate's guide to clusters. By default, its log servers sync each write. */
export async function startRestate(modules, partitions) {
  const [{ program, version }, directory, nodes] = [findServer(modules), temporaryDirectory(), []];
  while (nodes.length < 3) {
    const port = await freePort([0, 1, 2]);
    nodes.push({ peer: port, admin: port + 1, ingress: port + 2 });
  }
  for (const [index, { peer, admin, ingress }] of nodes.entries()) {
    const settings = `
      node-name = "n${index + 1}"
      base-dir = ${JSON.stringify(directory)}
      listen-mode = "tcp"
      bind-address = "127.0.0.1:${peer}"
      advertised-address = "http://127.0.0.1:${peer}"
      auto-provision = ${index === 0}
      default-replication = 2
      default-num-partitions = ${partitions}
      default-journal-retention = "0s"
      disable-telemetry = true
      log-filter = "restate=error"
      metadata-client.addresses = ${JSON.stringify(nodes.map(({ peer }) => `http://127.0.0.1:${peer}`))}
      admin.bind-address = "127.0.0.1:${admin}"
      ingress.bind-address = "127.0.0.1:${ingress}"
    `;
    writeFileSync(`${directory}/${index}.toml`, settings);
    const args = ["--no-logo", `--config-file=${directory}/${index}.toml`];
    start(program, args, { stdio: ["ignore", "inherit", "inherit"] }).unref();
  }
  return { nodes, version };
}

/** Serves `handler` over HTTP/2, with which Restate needs no new request for each step. */
export function serveForRestate(modules, port, handler) {
  process.env.RESTATE_LOGGING = "ERROR";
  const restate = requireFrom(modules)("@restatedev/restate-sdk");
  const services = [restate.service({ name: "jobs", handlers: { run: handler } })];
  createServer(restate.createEndpointHandler({ services })).listen(port, "127.0.0.1");
}

/** Uses `node:http`, because `fetch` takes more of the CPU time that the servers need. */
async function post(agent, port, path, body) {
  const headers = { "content-type": "application/json", accept: "application/json" };
  const sent = request({ agent, host: "127.0.0.1", port, path, method: "POST", headers });
  sent.on("timeout", () => sent.destroy(new Error(`Restate does not answer ${path}`)));
  const [response] = await once(sent.end(JSON.stringify(body)), "response");
  const reply = await text(response);
  if (response.statusCode >= 300) throw new Error(`Restate answers ${response.statusCode}: ${reply}`);
  return JSON.parse(reply);
}

/** Quorate's callers are on the leader. Those of Restate get the node that is quickest. */
async function findQuickestIngress(agent, nodes) {
  const times = nodes.map(() => []);
  for (let round = 0; round < TRIAL_JOBS; round++) {
    for (const [index, { ingress }] of nodes.entries()) {
      const begunAt = performance.now();
      await post(agent, ingress, "/jobs/run", 0);
      times[index].push(performance.now() - begunAt);
    }
  }
  const medians = times.map(median);
  return nodes[medians.indexOf(Math.min(...medians))].ingress;
}

/** Registers the handlers at `port`, and waits until each node completes a job. */
export async function connectToRestate({ nodes }, port) {
  const agent = new Agent({ keepAlive: true, timeout: REPLY_TIMEOUT_MS });
  const insist = async (what, probe) => {
    let cause;
    const attempt = () => probe().catch((error) => void (cause = error));
    return poll(what, attempt).catch((error) => Promise.reject(Object.assign(error, { cause })));
  };
  const { admin } = nodes[0];
  await insist("the handlers", () => post(agent, admin, "/deployments", { uri: `http://127.0.0.1:${port}` }));
  for (const { ingress } of nodes) await insist("a job", () => post(agent, ingress, "/jobs/run", 0));
  const ingress = await findQuickestIngress(agent, nodes);
  return { call: (number) => post(agent, ingress, "/jobs/run", number), close: () => agent.destroy() };
}
