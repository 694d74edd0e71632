// The shop of README.md.

import { deepStrictEqual } from "node:assert";
import { Client, defineTask, Reject } from "../../../client/typescript/dist/index.js";

const order = { number: 2n ** 62n + 1n, note: "<grüß 😀>", due: "2027-05-01T08:30:00Z" };
const keep = 86_400_000;

const q = new Client();
const orders = q.task(defineTask("{shop}orders", { keep }));
const payments = defineTask("{shop}payments", { keep });
const fees = defineTask("{shop}fees", { keep });
const reports = defineTask("{shop}reports", { keep });

async function pay(job, what) {
  await job.step(what, async () => {
    const reply = await fetch(`${process.env.BANK_URL}/${what}/${job.idempotencyKey(what)}`, { method: "POST" });
    if (!reply.ok) throw new Reject("the bank has failed");
  });
}

async function fulfil(job) {
  await pay(job, "deposit");
  const { by } = await job.receive("approval");
  const payment = await job.spawn("payment", payments, job.data);
  return { order: await payment.result(), by };
}

async function charge(job) {
  await job.spawn("fee", fees, 1);
  await pay(job, "charge");
  return job.data;
}

const payFee = (job) => pay(job, "fee");
const report = (job) => void job.transaction.increment(`{shop}reported:${job.data}`);

const commands = {
  orders: () => orders.worker(fulfil).run(),
  payments: () => q.task(payments).worker(charge).run(),
  fees: () => q.task(fees).worker(payFee).run(),
  reports() {
    const worker = q.task(reports).worker(report);
    worker.schedule("often", { every: 200, body: "often" });
    worker.schedule("rare", { cron: "30 3 29 FEB *", timezone: "Asia/Kathmandu", body: "rare" });
    return worker.run();
  },
  submit: async (name) => (await orders.submit(order, { name })).duplicate,
  approve: async (name) => (await orders.findJob(name)).send({ by: "Zoë" }, { id: "request" }),
  retry: async (name) => (await orders.findJob(name)).retry(),
  async check(name) {
    deepStrictEqual(await (await orders.findJob(name)).result(), { order, by: "Zoë" });
    return true;
  },
};
console.log(JSON.stringify(await commands[process.argv[2]](process.argv[3])));
await q.close();
