// Compares the client's CPU time for submitting and running a task with that for a job with the same
// options, in turn.
//
//   node benchmarks/task-cpu.mjs ../../target/release/quorate-server

import { randomUUID } from "node:crypto";
import { parseArgs } from "node:util";
import { connect, defineTask } from "quorate";
import { z } from "zod";
import { startCluster } from "../tests/nodes.mjs";
import { median, printRow } from "./support.mjs";

const JOBS = 500;
const WARM_UP_ROUNDS = 3;
const keep = 3_600_000;
const body = { item: "book", cents: 1250 };
const Order = z.object({ item: z.string(), cents: z.number() });

const options = { rounds: { type: "string", default: "21" } };
const { values, positionals } = parseArgs({ options, allowPositionals: true });
if (positionals.length !== 1) throw new Error("give the path of quorate-server");
const q = await connect((await startCluster(positionals[0])).url, { strict: true, exactValues: true });
await q.configureTopic("job", { dedup: keep, history: [2 ** 26, keep], onExpiry: "dead" });

const KINDS = {
  job: {
    submit: (data, { name }) => q.submit("job", data, { name, json: true }),
    worker: (handler, rest) => q.worker("job", handler, { ...rest, json: true, resultsInHistory: true }),
  },
  task: q.task(defineTask("task", { keep })),
  "task with Zod": q.task(defineTask("zod", { keep, body: Order, result: Order })),
};

async function microsOf(kind) {
  const before = process.cpuUsage();
  await Promise.all(Array.from({ length: JOBS }, () => kind.submit(body, { name: randomUUID() })));
  await kind.worker((job) => job.data, { concurrency: 100 }).runUntilEmpty();
  const { user, system } = process.cpuUsage(before);
  return (user + system) / JOBS;
}

const titles = Object.keys(KINDS);
const rounds = [];
for (let round = -WARM_UP_ROUNDS; round < Number(values.rounds); round++) {
  const micros = {};
  for (const title of round % 2 ? titles : titles.toReversed()) micros[title] = await microsOf(KINDS[title]);
  if (round >= 0) rounds.push(micros);
}
printRow("", "CPU in µs", "ratio");
for (const title of titles)
  printRow(title, median(rounds.map((it) => it[title])), median(rounds.map((it) => it[title] / it.job)));
await q.close();
