// A counter and locks with ioredis.

import { Redis } from "ioredis";
import { UNLOCK, ca, password, sentinels, serve, username } from "./shop.mjs";

const security = ca && {
  username,
  password,
  sentinelUsername: username,
  sentinelPassword: password,
  tls: { ca },
  sentinelTLS: { ca },
  enableTLSForSentinelMode: true,
};
const client = new Redis({ name: "quorate", sentinels, ...security });
client.on("error", (error) => console.error(String(error)));

await serve({
  count: () => client.incr("shop:count"),
  lock: async (name, owner, seconds) => (await client.set(name, owner, "EX", seconds, "NX")) === "OK",
  unlock: (name, owner) => client.eval(UNLOCK, 1, name, owner),
});
