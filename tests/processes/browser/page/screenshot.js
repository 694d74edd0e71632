// Makes the screenshots of the manual, with a small shop's work on a new `quorate-server dev`:
//
//   node tests/processes/browser/page/screenshot.js DIRECTORY [FIRST_PORT] [SECONDS]

import { setTimeout as pause } from "node:timers/promises";
import { Client, launchBrowser, repeat, times } from "./support.js";

const [directory, firstPort = "7411", seconds = "90"] = process.argv.slice(2);
const connect = (node) => Client.connect(Number(firstPort) + 10 * (node - 1));
const wave = (periodMs) => 1 + 0.5 * Math.sin(Date.now() / periodMs);

/** Subscribes to a topic, and answers each message after `workMs`. */
async function work(node, name, topic, group, workMs) {
  const client = await connect(node);
  await client.ask(`QSERVE ${topic} ${name} 4 GROUP ${group}`);
  client.send(`SUB ${topic} GROUP ${group} PREFETCH 4`);
  repeat(0, async () => {
    const [kind, , id] = (await client.line()).split(" ");
    if (kind.endsWith("message")) setTimeout(() => client.send(`ACK ${topic} ${id} GROUP ${group}`), workMs).unref();
  });
}

const browser = await launchBrowser();
const [shop, second, third] = [await connect(1), await connect(2), await connect(3)];
await shop.ask("GROUPADD orders billing", "GROUPADD orders shipping", "GROUPDEL orders default");
const TRACEBACK = `Traceback (most recent call last):
  File "/srv/shop/mail.py", line 41, in send_email
    deliver(render(job.data))
  File "/srv/shop/mail.py", line 23, in deliver
    smtp.send_message(message)`;
for (const [name, error] of [
  ["ann", "TimeoutError: the mail server did not answer in 10 s"],
  ["bob", "SMTPDataError: (452, 'Mailbox is full')"],
  ["cid", "TimeoutError: the mail server did not answer in 10 s"],
  ["dee", "SMTPServerDisconnected: Connection unexpectedly closed"],
]) {
  const body = JSON.stringify({ to: `${name}@example.com`, template: "receipt" });
  await shop.deadLetter("emails", `'${body}' TENANT ${name === "bob" ? "acme" : "zeta"}`, `${error}\n${TRACEBACK}`);
}
await shop.ask("QSET payments HISTORY 100000 604800000", "QSET receipts HISTORY 100000 604800000");
for (const [topic, order] of [["payments", 16], ["receipts", 16], ["payments", 17]]) {
  const [id] = await shop.ask(`PUB ${topic} '{"order":${order},"total":450}' NAME order:${order} TENANT acme`);
  await shop.askAll(`FETCH ${topic}`);
  await shop.ask(`ACK ${topic} ${id}`);
}
await shop.ask(`PUB receipts '{"order":17,"total":450}' NAME order:17 TENANT acme DELAY 3600000`);
await shop.ask("QSET orders:{eu} HISTORY 100000 604800000");
const ORDER = JSON.stringify({ customer: "ann", items: [{ sku: "lamp", count: 2 }], total: "89.90" });
const [order] = await shop.ask(`PUB orders:{eu} '${ORDER}' NAME order:18 TENANT zeta`);
const job = `orders:{eu} ${order}`;
async function deliver(...commands) {
  await shop.askAll("FETCH orders:{eu} WORKER web-2:4711");
  for (const command of commands) await pause(150).then(() => shop.askAll(command));
  await pause(2000);
}
await deliver(`QSTEP ${job}@1 reserve 'json:{"shelf":"B4"}'`, `NACK ${job} REASON "TimeoutError: the bank did not answer"`);
await deliver(`QSTEP ${job}@2 charge 'json:"pay_8143"'`, `QWAIT ${job}@2 INBOX address`);
await shop.ask(`QSIGNAL ${job} request-52 'json:{"city":"Lyon"}' INBOX`);
await deliver(`QWAIT ${job}@3 INBOX address`);
const [label] = await shop.ask(`PUB labels:{eu} x PARENT ${job}@3 label`, `QWAIT ${job}@3 CHILDREN label`);
await shop.askAll("FETCH labels:{eu}");
await shop.ask(`ACK labels:{eu} ${label} RESULT 'json:"LX-2291"'`, `SET orders:{eu}:progress:${order} 'json:"shipped"'`);
await deliver(`ACK ${job} RESULT 'json:{"payment":"pay_8143","parcel":"LX-2291"}' HISTORY`);
const schedule = { rule: { cron: "0 3 * * *", timezone: "UTC" }, next: new Date().setUTCHours(27, 0, 0, 0) };
await shop.ask(`SET emails{emails}:schedule:digest '${JSON.stringify(schedule)}'`, "QSET emails RATE 100 1000");
await work(3, "cron-1:88", "emails{emails}:ticks:digest", "default", 0);
await work(2, "billing-1:412", "orders", "billing", 5);
await work(3, "shipping-1:507", "orders", "shipping", 20);
await work(1, "media-1:96", "thumbnails", "default", 300);
await work(2, "mail-1:233", "emails", "default", 30);
repeat(50, () =>
  shop.ask(
    ...times(Math.round(200 * wave(7000)), (n) => `GET product:${n % 50}`),
    ...times(Math.round(40 * wave(4000)), (n) => `SET cart:${n} 1`),
    ...["orders", "orders", "orders", "emails", "emails", "thumbnails"].map((topic) => `PUB ${topic} x`),
  ),
);
await shop.ask("PUB invoices x", "PUB invoices x");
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
  const graphs = await page.locator("#graphs").boundingBox();
  const clip = { x: 0, y: 0, width, height: graphs.y + graphs.height + 16 };
  await page.screenshot({ path: `${directory}/${file}.png`, fullPage: true, clip });
  await page.click("#topics a:has-text('dead letters')");
  await page.locator("#jobs td:first-child a").nth(1).click();
  await page.waitForSelector("#job .reason");
  await page.screenshot({ path: `${directory}/${file}-jobs.png`, fullPage: true });
  await page.evaluate(() => (location.hash = "search=1&tenant=acme"));
  await page.waitForSelector("#hits a");
  await page.setViewportSize({ width, height: 300 });
  await page.screenshot({ path: `${directory}/${file}-search.png`, fullPage: true });
  await page.evaluate((id) => (location.hash = `topic=orders:{eu}&job=${id}`), order);
  await page.waitForSelector("#job .result");
  await page.screenshot({ path: `${directory}/${file}-job.png`, fullPage: true });
}
await browser.close();
