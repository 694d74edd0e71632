// Uses node-redis as a user with the prefix `app:`. Arguments: the URL and the CA file.

const assert = require("node:assert/strict");
const { EventEmitter, once } = require("node:events");
const { readFileSync } = require("node:fs");
const { createClient } = require("redis");

const [url, caFile] = process.argv.slice(2);
const socket = { ca: readFileSync(caFile) };

async function check(options) {
  const redis = await createClient({ url, socket, ...options }).connect();
  assert.equal(await redis.aclWhoAmI(), "app");
  assert.equal(await redis.set("app:n", 1), "OK");
  assert.deepEqual(await redis.multi().incr("app:n").get("app:n").exec(), [2, "2"]);
  await assert.rejects(redis.get("other:n"), /NOPERM/);

  const subscriber = await redis.duplicate().connect();
  const events = new EventEmitter();
  await subscriber.subscribe("app:news", (text) => events.emit("message", text));
  const message = once(events, "message");
  await redis.publish("app:news", "hello");
  assert.deepEqual(await message, ["hello"]);
  await Promise.all([redis.close(), subscriber.close()]);

  const wrong = createClient({ url: url.replace("@", "x@"), socket: { ...socket, reconnectStrategy: false }, ...options });
  await assert.rejects(wrong.on("error", () => {}).connect(), /WRONGPASS/);
}

async function main() {
  await check({ RESP: 2 });
  await check({ RESP: 3 });
  console.log("all checks passed");
}

main();
