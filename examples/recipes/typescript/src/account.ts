// An endless workflow: an account takes deposits for ever, and continues as a new job.

import { defineTask, JobGoneError, Postpone, UnavailableError } from "quorate";
import { app, q } from "./app.js";
import { services } from "./services.js";

const DEPOSITS_PER_JOB = 100;
const RECENT_IDS = 1000;
const keep = 7 * 86_400_000;

export type Deposit = { account: string; id: string; cents: number };
type Account = { name: string; generation: number; cents: number; recent_ids: string[]; backlog: Deposit[] };

const accounts = defineTask<Account, number, Deposit>("{bank}accounts", { keep });
export const deposits = defineTask<Deposit, void>("{bank}deposits", { keep });

app.handler(accounts, async (job) => {
  const account = job.data;
  const count = Math.max(DEPOSITS_PER_JOB, account.backlog.length);
  for (let n = 0; n < count; n++) {
    const deposit = account.backlog.shift() ?? (await job.receive(`deposit ${n}`));
    if (!deposit || account.recent_ids.includes(deposit.id)) continue;
    account.recent_ids.push(deposit.id);
    account.cents += deposit.cents;
    const key = `${account.name}:${deposit.id}`;
    await job.step(`notify ${n}`, () => services.notify(account.name, account.cents, key));
  }

  for (let n = 0; ; n++) {
    const deposit = await job.receive(`rest ${n}`, { orClose: true });
    if (deposit === null) break;
    if (!account.recent_ids.includes(deposit.id)) account.backlog.push(deposit);
  }

  account.generation++;
  account.recent_ids = account.recent_ids.slice(-RECENT_IDS);
  job.transaction.submit(accounts, account, { name: `${account.name}:${account.generation}` });
  job.transaction.set(`{bank}generation:${account.name}`, account.generation);
  return account.cents;
});

export async function send(deposit: Deposit, timeout = 60_000): Promise<void> {
  for (;;) {
    const generation = Number((await q.get(`{bank}generation:${deposit.account}`)) ?? 0);
    const name = `${deposit.account}:${generation}`;
    if (generation === 0) {
      const empty = { name: deposit.account, generation, cents: 0, recent_ids: [], backlog: [] };
      await q.task(accounts).submit(empty, { name });
    }
    const handle = await q.task(accounts).findJob(name);
    if (!handle) throw new Error(`the job ${name} was removed`);
    try {
      await handle.send(deposit, { id: deposit.id });
      return;
    } catch (error) {
      if (!(error instanceof JobGoneError)) throw error;
      await handle.result({ timeout }); // The result commits together with the successor.
    }
  }
}

app.handler(deposits, (job) =>
  send(job.data, 1000).catch((error) => {
    throw error instanceof UnavailableError ? new Postpone(1000) : error; // The account's job may need this slot.
  }),
);
