// Uses ioredis as a user with the prefix `app:`. Arguments: the URL and the CA file.

const assert = require("node:assert/strict");
const { once } = require("node:events");
const { readFileSync } = require("node:fs");
const Redis = require("ioredis");

const [url, caFile] = process.argv.slice(2);
const tls = { ca: readFileSync(caFile) };

async function main() {
  const redis = new Redis(url, { tls });
  assert.equal(await redis.acl("WHOAMI"), "app");
  assert.equal(await redis.set("app:n", 1), "OK");
  assert.deepEqual(await redis.multi().incr("app:n").get("app:n").exec(), [[null, 2], [null, "2"]]);
  await assert.rejects(redis.get("other:n"), /NOPERM/);

  // ioredis only reports the error of its SELECT, and then sends the commands.
  const misplaced = redis.duplicate({ db: 16 }).on("error", () => {});
  await assert.rejects(misplaced.del("app:n"), /no database is selected/);
  misplaced.disconnect();
  assert.equal(await redis.get("app:n"), "2");

  const subscriber = redis.duplicate();
  await subscriber.subscribe("app:news");
  const message = once(subscriber, "message");
  await redis.publish("app:news", "hello");
  assert.deepEqual(await message, ["app:news", "hello"]);
  await Promise.all([redis.quit(), subscriber.quit()]);

  const wrong = new Redis(url.replace("@", "x@"), { tls, retryStrategy: null });
  const [error] = await once(wrong, "error");
  assert.match(error.message, /WRONGPASS/);
  wrong.on("error", () => {}).disconnect();
  console.log("all checks passed");
}

main();
