// Hooks, and the traces that are built on them.

import assert from "node:assert/strict";
import { once } from "node:events";
import { context, propagation, SpanKind, SpanStatusCode } from "@opentelemetry/api";
import { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } from "@opentelemetry/sdk-trace-node";
import { Reject, Transaction } from "quorate";
import { instrument } from "quorate/opentelemetry";
import { nodeTest } from "./support.mjs";

const exporter = new InMemorySpanExporter();
new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] }).register();
const spans = (name) => exporter.getFinishedSpans().filter((span) => span.name === name);

nodeTest("hooks nest around each message and each handler", async ({ q, name }) => {
  for (const mark of "ab") {
    q.addHook({
      async publish(message, next) {
        await q.get(name);
        message.headers.path = (message.headers.path ?? "") + mark;
        await next();
      },
      handle: async (job, next) => `${mark}(${await next()})`,
    });
  }
  const handle = await q.withLock(name, (fence) =>
    q.submit(name, "first", { headers: { path: "1" }, fence }),
  );
  const transaction = new Transaction().publish(name, "HEADER", { headers: { path: "2" } });
  await q.commit(transaction);
  await q.commit(transaction);
  await q.publishMany(name, ["", ""]);
  const paths = [];
  const handler = (job) => {
    if (paths.push(job.headers.path) === 1) job.transaction.publish(name, "", { headers: { path: "3" } });
    return job.text();
  };
  await q.worker(name, handler).runUntilEmpty();
  assert.deepEqual([paths, await handle.result()], [["1ab", "2ab", "2ab", "ab", "ab", "3ab"], "a(b(first))"]);
});

nodeTest("a hook that refuses one message stops its transaction", async ({ q, name, stored }) => {
  assert.throws(() => q.addHook({ onPublish() {} }), TypeError);
  q.addHook({
    publish({ body }, next) {
      if (body === "bad") throw new Reject("not allowed");
      if (body !== "forgotten") return next().catch(() => {});
    },
  });
  await assert.rejects(q.publishMany(name, ["good", "bad"]), /not allowed/);
  await assert.rejects(q.publish(name, "forgotten"), /without calling next/);
  await assert.rejects(q.publish(name, "", { priority: 99 }), { name: "RefusedError" });
  assert.equal(await stored(), 0);
  const handle = await q.submit(name, "good");
  await q.worker(name, (job) => void job.transaction.publish(name, "bad")).runUntilEmpty();
  await assert.rejects(handle.result(), { reason: "not allowed" });
});

nodeTest("one trace spans a caller, its job and the next job", async ({ q, open }) => {
  await instrument(instrument(await open())).submit("one", "");
  await instrument(q)
    .worker("one", (job) => void job.transaction.publish("two", ""))
    .runUntilEmpty();
  await q.worker("two", () => Promise.reject(new Reject("no"))).runUntilEmpty();
  const chain = ["send one", "process one", "send two", "process two"].flatMap(spans);
  assert.deepEqual(
    chain.map((span) => SpanKind[span.kind]),
    ["PRODUCER", "CONSUMER", "PRODUCER", "CONSUMER"],
  );
  assert.deepEqual(
    chain.slice(1).map((span) => span.parentSpanContext.spanId),
    chain.slice(0, 3).map((span) => span.spanContext().spanId),
  );
  assert.deepEqual(chain[3].status, { code: SpanStatusCode.ERROR, message: "Reject: no" });
});

nodeTest("a span shows how the job has ended", async ({ q }) => {
  const handlers = {
    JobLostError: (job) => once(job.signal, "abort"),
    FencedError: (job) => void job.transaction.fence({ name: job.topic, token: 1 }),
    Reject: () => Buffer.alloc(9 << 20),
  };
  instrument(q);
  for (const [kind, handler] of Object.entries(handlers)) {
    await q.submit(kind, "");
    await q.worker(kind, handler, { timeLimit: kind === "JobLostError" ? 50 : undefined }).runUntilEmpty();
    const [{ status, attributes }] = spans(`process ${kind}`);
    assert.deepEqual([status.code, attributes["error.type"]], [SpanStatusCode.ERROR, kind]);
  }
});

nodeTest("a trace gives way to the limit of headers", async ({ q, name }) => {
  const names = async (headers) =>
    Object.keys((await q.job(name, await q.publish(name, "", { headers })).info()).headers);
  const entry = { value: "x".repeat(4080) };
  const large = propagation.setBaggage(context.active(), propagation.createBaggage({ a: entry, b: entry }));
  instrument(q);
  assert.deepEqual(await context.with(large, names), ["traceparent"]);
  const full = { own: "x".repeat(8150) };
  assert.deepEqual(await names(full), ["own"]);
  await q.commit(new Transaction().publish(name, "", { headers: full }));
});
