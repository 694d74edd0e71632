import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { after, test } from "node:test";
import { setImmediate, setTimeout } from "node:timers/promises";
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import { InDoubtError, UnavailableError } from "quorate";
import { startNode } from "quorate/testing";

process.env.QUORATE_URL = (await startNode()).url;
const { app, q, reports, web } = await import("./app.js");
after(() => web.close());

const exporter = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();

async function order(text: string): Promise<string> {
  const response = await web.inject().post("/reports").body({ text });
  return `/reports/${response.json<{ id: number }>().id}`;
}

async function get(path: string): Promise<unknown> {
  return (await web.inject(path)).json();
}

void test("a report has progress, a result and one trace", async () => {
  const path = await order("one two three");
  assert.deepEqual(await get(path), { state: "ready", progress: null, reason: null });
  await app.runUntilEmpty(q);
  assert.deepEqual(await get(path), { state: "done", progress: { step: "counting" }, result: { words: 3 } });
  const [sent, handled] = exporter.getFinishedSpans();
  assert.equal(handled.parentSpanContext?.spanId, sent.spanContext().spanId);
});

void test("an empty text is rejected", async () => {
  const path = await order(" ");
  await app.runUntilEmpty(q);
  assert.deepEqual(await get(path), { state: "dead", progress: null, reason: "the text is empty" });
});

void test("a repeated request gets the first job with its result", async () => {
  const post = async (): Promise<number> => {
    const request = web.inject().post("/reports").headers({ "idempotency-key": "once" });
    return (await request.body({ text: "one" })).json<{ id: number }>().id;
  };
  const id = await post();
  await app.runUntilEmpty(q);
  assert.deepEqual([await post(), (await q.findJob("reports", "once"))?.id], [id, id]);
  assert.deepEqual(await get(`/reports/${id}`), {
    state: "done",
    progress: { step: "counting" },
    result: { words: 1 },
  });
});

void test("a report can be cancelled", async () => {
  const path = await order("never mind");
  assert.deepEqual((await web.inject().delete(path)).json(), { cancelled: true });
  await app.runUntilEmpty(q);
  assert.deepEqual(await get(path), { state: "gone", progress: null, reason: null });
});

void test("a caller whose wait ends learns where to ask", async (t) => {
  const job = await reports.submit({ text: "late" });
  const impatient = { id: job.id, result: () => job.result({ timeout: 50 }) };
  t.mock.method(reports, "submit", () => Promise.resolve(impatient));
  const response = await web.inject().post("/reports?wait=true").body({ text: "late" });
  assert.equal(response.statusCode, 504);
  assert.deepEqual(response.json(), { detail: `ask /reports/${job.id} later` });
  assert(await job.cancel());
});

void test("a text may have 8 MiB", async () => {
  const path = await order("a".repeat(8_000_000));
  assert.deepEqual((await web.inject().delete(path)).json(), { cancelled: true });
  const text = "a".repeat(9_000_000);
  assert.equal((await web.inject().post("/reports").body({ text })).statusCode, 413);
});

for (const Outage of [UnavailableError, InDoubtError])
  void test(`${Outage.name} is reported without the addresses of nodes`, async (t) => {
    t.mock.method(reports, "submit", () => Promise.reject(new Outage("db1:7411")));
    const response = await web.inject().post("/reports").body({ text: "one" });
    assert.equal(response.statusCode, 503);
    assert.deepEqual(response.json(), { detail: "the cluster does not answer" });
  });

void test("wrong requests are refused", async () => {
  assert.equal((await web.inject().post("/reports").body({})).statusCode, 400);
  assert.equal((await web.inject("/reports/abc")).statusCode, 404);
});

void test(
  "the service answers a caller that waits, and has its rate and schedule",
  { timeout: 120_000 },
  async (t) => {
    const service = spawn(process.execPath, ["dist/main.js"], { env: { ...process.env, PORT: "0" } });
    t.after(() => service.kill("SIGKILL"));
    const url = `${String(await once(service.stdout, "data")).split("\n")[0]}/reports?wait=true`;
    const headers = { "content-type": "application/json" };
    for (const [text, answer] of Object.entries({
      "a b": { words: 2 },
      "": { reason: "the text is empty" },
    })) {
      const response = await fetch(url, { method: "POST", headers, body: JSON.stringify({ text }) });
      assert.deepEqual(await response.json(), answer);
    }
    assert.deepEqual(((await q.call("QINFO", ["reports"])) as { rate: number[] }).rate, [10, 1000]);
    while ((await q.schedules("reports")).length === 0) await setTimeout(20);
    service.kill("SIGTERM");
    assert.deepEqual(await once(service, "exit"), [0, null]);
  },
);

// This test is the last one, because it closes the service.
void test("a service that closes answers its caller, and ends the connection", async (t) => {
  const url = await web.listen({ host: "127.0.0.1", port: 0 });
  t.after(() => web.server.closeAllConnections());
  const waiting = new Promise<(report: unknown) => void>((resolve) => {
    t.mock.method(reports, "submit", () => Promise.resolve({ result: () => new Promise(resolve) }));
  });
  const headers = { "content-type": "application/json" };
  const answer = fetch(`${url}/reports?wait=true`, { method: "POST", headers, body: '{"text": "one"}' });
  const finish = await waiting;
  const closed = web.close();
  while (web.server.listening) await setImmediate();
  finish({ words: 1 });
  const response = await answer;
  assert.deepEqual(await response.json(), { words: 1 });
  assert.equal(response.headers.get("connection"), "close");
  await closed;
});
