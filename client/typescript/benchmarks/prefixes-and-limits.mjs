// Measures the client's CPU time for a call of rateLimit, and for one change among 5,000 followed keys.
//
//   node benchmarks/prefixes-and-limits.mjs ../../target/release/quorate-server

import { connect } from "quorate";
import { startCluster } from "../tests/nodes.mjs";
import { median, printRow } from "./support.mjs";

const KEYS = 5000;
const ROUNDS = 3;

const q = await connect((await startCluster(process.argv[2])).url);

/** Prints the median of the rounds, after one that warms up. */
async function measure(title, calls, callers, call) {
  const times = [];
  for (let round = 0; round <= ROUNDS; round++) {
    const start = process.cpuUsage();
    const loop = async () => {
      for (let done = 0; done < calls / callers; done++) await call();
    };
    await Promise.all(Array.from({ length: callers }, loop));
    const { user, system } = process.cpuUsage(start);
    times.push((user + system) / calls);
  }
  printRow(title, callers, median(times.slice(1)));
}

printRow("", "callers", "µs of CPU");
for (const [calls, callers] of [
  [200, 1],
  [3000, 100],
]) {
  await measure("increment", calls, callers, () => q.increment("counter"));
  await measure("rateLimit, allowed", calls, callers, () => q.rateLimit("wide", 1e6, { per: 1000 }));
  await measure("rateLimit, refused", calls, callers, () => q.rateLimit("narrow", 1, { per: 3_600_000 }));
}

await q.setMany(Array.from({ length: KEYS }, (_, number) => [`config/${number}`, "x".repeat(100)]));
let writes = 0;
const write = () => q.set(`config/${(++writes * 37) % KEYS}`, writes);
await measure("set alone", 200, 1, write);
const views = q.followPrefix("config/");
await views.next();
const change = async () => (await Promise.all([views.next(), write()]))[0].value;
await measure("set, changed", 200, 1, async () => (await change()).changed);
await measure("set, values", 200, 1, async () => (await change()).values);
await q.close();
