// What the programs in JavaScript share: their settings, and the requests of run.py.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";

export const sentinels = process.env.SENTINELS.split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
export const ca = process.env.CA_FILE ? readFileSync(process.env.CA_FILE) : undefined;
export const username = process.env.REDIS_USER;
export const password = process.env.REDIS_PASSWORD;

export const UNLOCK = "return redis.call('GET', KEYS[1]) == ARGV[1] and redis.call('DEL', KEYS[1]) or 0";

export async function serve(handlers) {
  for await (const line of createInterface({ input: process.stdin })) {
    const [request, ...words] = line.split(" ");
    try {
      console.log(JSON.stringify(await handlers[request](...words)));
    } catch (error) {
      console.error(String(error));
      console.log("error");
    }
  }
  process.exit();
}
