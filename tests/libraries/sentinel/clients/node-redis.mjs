// A counter and locks with node-redis.

import { createSentinel } from "redis";
import { UNLOCK, ca, password, sentinels, serve, username } from "./shop.mjs";

const security = ca && { username, password, socket: { tls: true, ca } };
const client = createSentinel({
  name: "quorate",
  sentinelRootNodes: sentinels,
  nodeClientOptions: security,
  sentinelClientOptions: security,
});
client.on("error", (error) => console.error(String(error)));
await client.connect();

await serve({
  count: () => client.incr("shop:count"),
  lock: async (name, owner, seconds) => {
    const expiration = { type: "EX", value: Number(seconds) };
    return (await client.set(name, owner, { condition: "NX", expiration })) === "OK";
  },
  unlock: (name, owner) => client.eval(UNLOCK, { keys: [name], arguments: [owner] }),
});
