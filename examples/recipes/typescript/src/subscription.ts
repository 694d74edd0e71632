// A subscription: charges each month, takes changes of price, and refunds a cancelled month.

import { defineTask } from "quorate";
import { app, q } from "./app.js";
import { services } from "./services.js";

const MONTH = 30 * 86_400_000;

type Subscription = { customer: string; cents: number; months: number };
type Change = { cents: number } | "cancel";

const task = defineTask<Subscription, string, Change>("subscriptions", { keep: MONTH });
export const subscriptions = q.task(task);

app.handler(task, async (job) => {
  let { cents } = job.data;
  const start = await job.step("start", Date.now);
  for (let month = 1; month <= job.data.months; month++) {
    const key = job.idempotencyKey(`charge ${month}`);
    const payment = await job.step(`charge ${month}`, () => services.charge(job.data.customer, cents, key));
    for (let n = 0; ; n++) {
      // The month ends at a fixed time, so a change of price does not make it longer.
      const timeout = start + month * MONTH - Date.now();
      const change = await job.receive(`change ${month}.${n}`, { timeout });
      if (change === null) break;
      if (change === "cancel") {
        await job.step("refund", () => services.refund(payment, job.idempotencyKey("refund")));
        return "cancelled";
      }
      cents = change.cents;
    }
  }
  return "ended";
});
