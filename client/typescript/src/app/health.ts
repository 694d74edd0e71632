// The health of an app, and the HTTP server for its probes.
//
// The server has a thread of its own, so that it answers while a handler blocks the event loop.

import { once } from "node:events";
import { Worker as Thread } from "node:worker_threads";
import { text } from "../arguments.js";
import { messageOf, UsageError } from "../errors.js";
import { now } from "../io/time.js";

// Kubernetes gives a probe one second.
export const READY_WITHIN_MS = 800;
const LOOP_ANSWERS_WITHIN_MS = READY_WITHIN_MS + 100;
const BLOCKED_MAX_MS = 10_000;
const CLIENT_TIMEOUT_MS = 5000;

/** What `App.health` has found. */
export interface Health {
  /** False if the process should be restarted. An outage or a long job leaves it true. */
  readonly alive: boolean;
  /** True if the app is alive, has set up its topics, reaches the cluster, and is not stopping. */
  readonly ready: boolean;
  /** Why the app is not ready, or null. */
  readonly reason: string | null;
}

// This is text, because a bundler would leave a file out, and would add its own helpers to a function.
const THREAD_SOURCE = `
const { createServer } = require("node:http");
const { parentPort, workerData: { host, port, blockedAt } } = require("node:worker_threads");
const questions = new Map();
let lastQuestion = 0;
let fault = null;

parentPort.on("message", ({ question, reason }) => {
  if (question) questions.get(question)?.(reason);
  else fault = reason;
});

function whyNotAlive() {
  const limit = Atomics.load(blockedAt, 0);
  const isBlocked = limit > 0n && process.hrtime.bigint() / 1000000n > limit;
  return isBlocked ? "the event loop is blocked beyond the time limit of a job" : fault;
}

function whyNotReady() {
  const question = ++lastQuestion;
  return new Promise((resolve) => {
    questions.set(question, resolve);
    setTimeout(resolve, ${LOOP_ANSWERS_WITHIN_MS}, "the event loop is not responding");
    parentPort.postMessage(question);
  }).finally(() => questions.delete(question));
}

async function answerTo({ method, url }) {
  const path = url.split("?")[0];
  if (path !== "/livez" && path !== "/readyz") return [404, "use /livez or /readyz"];
  if (!["GET", "HEAD", "OPTIONS"].includes(method)) return [405, "use GET or HEAD"];
  const reason = whyNotAlive() ?? (path === "/readyz" ? await whyNotReady() : null);
  return reason ? [503, reason] : [200, "ok"];
}

const server = createServer(async (request, response) => {
  const [status, text] = await answerTo(request);
  const headers = { "Content-Type": "text/plain; charset=utf-8", Allow: "GET, HEAD, OPTIONS", Connection: "close" };
  response.writeHead(status, headers).end(text + "\\n");
});
server.setTimeout(${CLIENT_TIMEOUT_MS}).listen({ host, port }, () => {
  // A connection that cannot be accepted must not end the app.
  server.on("error", () => {});
  parentPort.postMessage(0);
});`;

export class ProbeServer {
  readonly #address: string;
  readonly #endpoint: { host: string | undefined; port: number };
  /** When the event loop counts as blocked, in milliseconds of `hrtime`, or 0. The thread reads it. */
  readonly #blockedAt = new BigInt64Array(new SharedArrayBuffer(BigInt64Array.BYTES_PER_ELEMENT));
  readonly #clockOffsetMs = Number(process.hrtime.bigint() / 1_000_000n) - now();
  readonly #deadlines = new Map<object, number>();
  #earliest = Infinity;
  #thread: Thread | undefined;

  constructor(address: string) {
    const parts = /^(?:\[(.+)\]|([^:/]*)):(\d{1,5})$/.exec(text("healthAddress", address));
    this.#address = JSON.stringify(address);
    if (!parts || Number(parts[3]) > 65_535)
      throw new UsageError(`healthAddress must be like ":8080" or "127.0.0.1:8080", not ${this.#address}`);
    this.#endpoint = { host: parts[1] || parts[2] || undefined, port: Number(parts[3]) };
  }

  async listen(health: () => Promise<Health>, onError: (error: unknown) => void): Promise<void> {
    const workerData = { ...this.#endpoint, blockedAt: this.#blockedAt };
    // With the flags and the NODE_OPTIONS of this process, the thread would preload the application's modules.
    const thread = (this.#thread = new Thread(THREAD_SOURCE, {
      eval: true,
      execArgv: [],
      env: {},
      workerData,
    }));
    thread.on("message", (question: number) => {
      if (question) health().then(({ reason }) => thread.postMessage({ question, reason }), onError);
    });
    await once(thread, "message").catch((error) => {
      throw new UsageError(`cannot listen on the healthAddress ${this.#address}: ${messageOf(error)}`);
    });
    thread.on("error", onError);
  }

  /** Takes the reason why the app is not alive, or null. */
  noteFault(reason: string | null): void {
    this.#thread?.postMessage({ reason });
  }

  /** A timer ends a job at its deadline, so only a blocked event loop lets one pass. Infinity removes it. */
  noteDeadline(job: object, deadline: number): void {
    const wasEarliest = this.#deadlines.get(job) === this.#earliest;
    if (deadline === Infinity) this.#deadlines.delete(job);
    else this.#deadlines.set(job, deadline);
    if (!wasEarliest && deadline >= this.#earliest) return;
    this.#earliest = Infinity;
    for (const each of this.#deadlines.values()) this.#earliest = Math.min(this.#earliest, each);
    const blockedAt = Math.ceil(this.#earliest + this.#clockOffsetMs + BLOCKED_MAX_MS);
    Atomics.store(this.#blockedAt, 0, blockedAt === Infinity ? 0n : BigInt(blockedAt));
  }

  async close(): Promise<void> {
    await this.#thread?.terminate();
  }
}
