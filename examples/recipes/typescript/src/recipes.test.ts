// Tests the recipes with a real node, and waits for no timer. Build client/typescript, and then run
// `npm ci && npm test`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Reject, Transaction } from "quorate";
import { startNode } from "quorate/testing";
import type { Deposit } from "./account.js";
import { services } from "./services.js";

process.env.QUORATE_URL = (await startNode()).url;
const { app, q } = await import("./app.js");
const { trips } = await import("./saga.js");
const { subscriptions } = await import("./subscription.js");
const { articles, review } = await import("./approval.js");
const { deposits, send } = await import("./account.js");
const { imports } = await import("./imports.js");

const day = new Date("2027-05-01");

void test("a trip is booked", async () => {
  const trip = await trips.submit({ day });
  await app.runUntilEmpty(q);
  assert.deepEqual(await trip.result(), ["car on 2027-05-01", "hotel on 2027-05-01", "flight on 2027-05-01"]);
});

void test("a failed trip is compensated in reverse order", async (t) => {
  const book = t.mock.method(services, "book").mock;
  const cancel = t.mock.method(services, "cancel").mock;
  book.mockImplementationOnce(() => {
    throw new Reject("no room is free");
  }, 1);
  const trip = await trips.submit({ day });
  await app.runUntilEmpty(q);
  const [car, hotel] = book.calls.map((call) => call.arguments[2]);
  const cancelled = cancel.calls.map((call) => call.arguments[0]);
  assert.deepEqual([await trip.result(), cancelled], [null, [hotel, car]]);
});

void test("a new price counts from the next month, and a cancellation refunds", async (t) => {
  const charge = t.mock.method(services, "charge").mock;
  const refund = t.mock.method(services, "refund").mock;
  const handle = await subscriptions.submit({ customer: "ada", cents: 990, months: 12 });
  await handle.send({ cents: 1250 });
  await handle.timeOutReceive();
  await app.runUntilEmpty(q);
  await handle.send("cancel");
  await app.runUntilEmpty(q);
  const charged = charge.calls.map((call) => call.arguments[1]);
  const refunded = refund.calls.map((call) => call.arguments[0]);
  assert.deepEqual(charged, [990, 1250]);
  assert.deepEqual([await handle.result(), refunded], ["cancelled", [charge.calls[1].result]]);
});

void test("a subscription ends after its months", async () => {
  const handle = await subscriptions.submit({ customer: "ada", cents: 500, months: 1 });
  await handle.timeOutReceive();
  await app.runUntilEmpty(q);
  assert.equal(await handle.result(), "ended");
});

void test("a draft is revised until it is approved", async () => {
  const article = await articles.submit("tea", { name: "article:7" });
  assert(await review("article:7", 1, { approved: false, feedback: "Shorter." }));
  assert(!(await review("article:7", 1, { approved: true })));
  await app.runUntilEmpty(q);
  assert.equal((await article.info())?.waitsFor, "inbox");
  assert(await review("article:7", 2, { approved: true }));
  await app.runUntilEmpty(q);
  assert.equal(await article.result(), "A text about tea. Shorter.");
});

void test("a draft without a review is not published", async (t) => {
  const publish = t.mock.method(services, "publish").mock;
  const article = await articles.submit("tea");
  await article.timeOutReceive();
  await app.runUntilEmpty(q);
  assert.deepEqual([await article.result(), publish.callCount()], [null, 0]);
});

void test("an account counts each deposit once while its jobs follow each other", async (t) => {
  const notify = t.mock.method(services, "notify", (_: string, cents: number) => {
    if (cents > 1000) void app.stop();
  }).mock;
  const deposit = (n: number, cents = 1): Deposit => ({ account: "savings", id: String(n), cents });
  const running = app.run(q, { concurrency: 2 });
  const sender = async (): Promise<void> => {
    for (let n = 0; n < 220; n++) await send(deposit(n));
  };
  await Promise.all([sender(), sender()]);
  await q.commit(new Transaction().submit(deposits, deposit(0)).submit(deposits, deposit(220, 1000)));
  await running;
  assert.deepEqual([notify.callCount(), notify.calls.at(-1)?.arguments[1]], [221, 1220]);
});

void test("an import is marked as failed when its job has died, and as done after a retry", async (t) => {
  const setStatus = t.mock.method(services, "setStatus").mock;
  t.mock.method(services, "load").mock.mockImplementationOnce(() => {
    throw new Reject("a bad row");
  });
  const handle = await imports.submit("rows.csv");
  await app.runUntilEmpty(q, { throwErrors: false });
  assert.equal(await handle.state(), "dead");
  await handle.retry();
  await app.runUntilEmpty(q);
  const statuses = setStatus.calls.map((call) => call.arguments[1]);
  assert.deepEqual([await handle.result(), statuses], [3, ["failed", "done"]]);
});
