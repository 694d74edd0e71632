// The compiler must accept this file, and so refuse each line below a ts-expect-error.
// installation.mjs compiles it with the packed package.

import { App, type Client, defineTask, type Health, type TaskJob, Transaction } from "quorate";
import { z } from "zod";

declare const q: Client;
const Day = z.iso.date().transform((text) => new Date(text));
const orders = defineTask("orders", {
  keep: 1,
  body: z.object({ due: Day }),
  result: Day,
  message: z.enum(["cancel"]),
});
const plain = defineTask<{ count: number }, string, boolean>("plain", { keep: 1 });
const due = "2030-01-01";

const handle = await q.task(orders).submit({ due });
export const result: Date = await handle.result();
await handle.send("cancel");
new Transaction().submit(orders, { due }).send(plain, 1, true);

async function fulfil(job: TaskJob<{ due: Date }, "cancel">): Promise<string> {
  const day: Date = await job.step("day", () => due, { returns: Day });
  const child = await job.spawn("child", plain, { count: day.getDay() });
  // @ts-expect-error: a step must return the input of its schema.
  await job.step("wrong", () => 1, { returns: Day });
  // @ts-expect-error: the body of a child lacks a field.
  await job.spawn("wrong", plain, {});
  // @ts-expect-error: one of many bodies is wrong.
  await job.spawnMany("wrong", orders, [{ due }, { due: 1 }]);
  // @ts-expect-error: a receive can time out.
  (await job.receive("news", { timeout: 1 })) satisfies "cancel";
  return await child.result();
}
q.task(orders).worker(fulfil).schedule("daily", { every: 1, body: { due } });

// @ts-expect-error: keep is required.
defineTask("orders", {});
// @ts-expect-error: a sender passes the input of the schema.
await q.task(orders).submit({ due: new Date() });
// @ts-expect-error: a plain type is checked too.
await q.task(plain).submit({ count: "1" });
// @ts-expect-error: the handler returns another type.
q.task(plain).worker((job) => job.data.count);
// @ts-expect-error: the handler returns nothing.
q.task(orders).worker(async () => {});
// @ts-expect-error: the handler belongs to another task.
q.task(plain).worker(fulfil);
// @ts-expect-error: the result is not "any".
(await handle.result()) satisfies string;
// @ts-expect-error: the task has no such message.
await handle.send("pause");
// @ts-expect-error: the body in a transaction lacks a field.
new Transaction().submit(plain, {});
// @ts-expect-error: the message in a transaction is wrong.
new Transaction().send(plain, 1, "yes");

const app = new App().handler(orders, fulfil, { concurrency: 2 });
app.handler(plain, async (job) => (await job.client.get("key")) ?? job.data.count.toFixed());
app.schedule(orders, "daily", { every: 1, body: { due } });
await app.run(q, { only: [orders, plain, "topic"], healthAddress: process.env.HEALTH });
export const health: Health = await app.health();
// @ts-expect-error: the handler belongs to another task.
app.handler(plain, fulfil);
// @ts-expect-error: the handler returns another type.
app.handler(plain, (job) => job.data.count);
// @ts-expect-error: the handler may return nothing.
app.handler(plain, (job) => job.name ?? undefined);
// @ts-expect-error: not every job comes from a schedule.
app.handler(plain, (job) => job.scheduledAt.toISOString());
// @ts-expect-error: the body of a schedule lacks a field.
app.schedule(plain, "daily", { every: 1, body: {} });
// @ts-expect-error: a schedule needs a body.
app.schedule(plain, "daily", { every: 1 });
// @ts-expect-error: a child cannot be merged with another job.
app.handler(plain, async (job) => (await job.spawn("child", plain, job.data, { unique: "7" })).name);

export function wrap(job: TaskJob, client: Client): void {
  job.client = client;
  job.scheduledAt = new Date();
}
