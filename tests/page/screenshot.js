// Makes the screenshot of the manual, with a small shop's work on a new `quorate-server dev`:
//
//   node tests/page/screenshot.js DIRECTORY [FIRST_PORT] [SECONDS]

import { setTimeout as pause } from "node:timers/promises";
import { Client, launchBrowser, repeat, times } from "./support.js";

const [directory, firstPort = "7411", seconds = "90"] = process.argv.slice(2);
const connect = (node) => Client.connect(Number(firstPort) + 10 * (node - 1));
const wave = (periodMs) => 1 + 0.5 * Math.sin(Date.now() / periodMs);

/** Subscribes to a topic, and answers each message after `workMs`. */
async function work(node, topic, group, workMs, answer = (id) => `ACK ${topic} ${id} GROUP ${group}`) {
  const client = await connect(node);
  client.send(`SUB ${topic} GROUP ${group} PREFETCH 4`);
  repeat(0, async () => {
    const [kind, , id] = (await client.line()).split(" ");
    if (kind.endsWith("message")) setTimeout(() => client.send(answer(id)), workMs).unref();
  });
}

const browser = await launchBrowser();
const [shop, second, third] = [await connect(1), await connect(2), await connect(3)];
await shop.ask("GROUPADD orders billing", "GROUPADD orders shipping", "GROUPDEL orders default");
await work(2, "orders", "billing", 5);
await work(3, "orders", "shipping", 20);
await work(1, "thumbnails", "default", 300);
await work(2, "emails", "default", 30, (id) => (Math.random() < 0.002 ? `NACK emails ${id} DEAD` : `ACK emails ${id}`));
repeat(50, () =>
  shop.ask(
    ...times(Math.round(200 * wave(7000)), (n) => `GET product:${n % 50}`),
    ...times(Math.round(40 * wave(4000)), (n) => `SET cart:${n} 1`),
    ...["orders", "orders", "orders", "emails", "emails", "thumbnails"].map((topic) => `PUB ${topic} x`),
  ),
);
await second.ask("LOCK scheduler OWNER cron-1 TTL 300000", "LOCK stock:berlin OWNER import-7 TTL 300000");
await pause((seconds - 10) * 1000);
await third.ask("LOCK invoice:1042 OWNER billing-2 TTL 30000");
third.send("LOCK stock:berlin OWNER billing-2 WAIT 60000");
await pause(3000);
(await connect(1)).send("LOCK invoice:1042 OWNER export-1 WAIT 60000");

for (const [file, width, colorScheme] of [["status-page", 1240, "light"], ["dark", 1240, "dark"], ["phone", 390, "light"]]) {
  const page = await browser.newPage({ viewport: { width, height: 800 }, colorScheme, deviceScaleFactor: 1.5 });
  await page.goto(`http://127.0.0.1:${Number(firstPort) + 2}/`);
  // The rates need a second response.
  for (let polls = 0; polls < 2; polls++) await page.waitForResponse(/page\/data/);
  await pause(200);
  await page.screenshot({ path: `${directory}/${file}.png`, fullPage: true });
}
await browser.close();
