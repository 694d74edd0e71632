// Uses the status page in Chromium. A test in tests/processes starts the nodes, and passes the name of a
// scenario and a JSON description of the nodes.

import assert from "node:assert/strict";
import { findProblems } from "./attention.js";
import { readFinishedJobs } from "./finished.js";
import { answerQuestions } from "./history.js";
import { steerJobs } from "./jobs.js";
import { browser, MARKUP, open, rowOf, sees, until, visit } from "./pages.js";
import { loseTheLogin } from "./logins.js";
import { checkScopes } from "./scopes.js";
import { pasteShownText } from "./shown_text.js";
import { Client, repeat, times } from "./support.js";

const [scenario, description] = process.argv.slice(2);
const { nodes, password } = JSON.parse(description);

async function aQueueGrows(page, client) {
  await client.ask(...times(250, (n) => `PUB a:${n} SECRET-BODY`), ...times(300, () => "PUB zz:growing SECRET-BODY"));
  await until(async () => assert.equal((await rowOf(page, "topics", "zz:growing")).Ready, "300"));
  assert.equal(await page.locator("#topics tbody tr").count(), 200);
  await sees(page, "#topics tbody tr:first-child", "zz:growing");
  await sees(page, "#topics", "This list may be incomplete");
  const producer = await Client.connect(nodes[0].client);
  repeat(100, () => producer.ask("PUB zz:growing SECRET-BODY"));
  await until(async () => {
    const row = await rowOf(page, "topics", "zz:growing");
    assert(Number(row.Messages) > 300 && Number(row["In/s"]) > 0 && row["Done/s"] === "0", JSON.stringify(row));
    assert.match(row["Oldest ready"], /^\d+ s$/);
  });
}

async function ownersWaitForEachOther(page) {
  const [first, second] = [await Client.connect(nodes[0].client), await Client.connect(nodes[1].client)];
  const [token] = await first.ask("LOCK {l}a OWNER ann TTL 600000", "LOCK {l}b OWNER bob TTL 600000");
  const [id] = await second.ask("CLIENT ID");
  first.send("LOCK {l}a OWNER bob WAIT 600000");
  second.send("LOCK {l}b OWNER cid WAIT 600000");
  await sees(page, "#waits tr", /cid.*bob.*→ waits for \{l\}a/);
  const wait = await rowOf(page, "waits", "cid");
  assert.deepEqual([wait.From, wait["For lock"]], [`node 2, client ${id}`, "{l}b"]);
  const lock = await rowOf(page, "locks", "{l}a");
  assert.deepEqual([lock.Owner, lock["Fencing token"], lock.Waiters], ["ann", token, "1"]);
}

async function aLockLeadsToItsJobAndWorker(page) {
  const worker = await Client.connect(nodes[1].client);
  const [, id] = await worker.ask(`QSERVE reserve "${MARKUP.slice(0, 28)}" 1`, "PUB reserve SECRET-BODY");
  await worker.askAll("FETCH reserve LEASE 600000");
  await worker.ask(`LOCK stock OWNER job-${id}-${"0".repeat(32)} TTL 600000`);
  await sees(page, "#workers tr", /onerror.*full.*reserve/);
  assert.match((await rowOf(page, "locks", "stock")).Owner, /^job \d+\s*of\s*reserve\s*on\s*<img/);
  assert.equal(await page.locator("main img").count(), 0);
  await page.click(`#locks a:has-text('job ${id}')`);
  await sees(page, "#topic-name", "reserve");
  await page.goBack();
  await worker.ask(`ACK reserve ${id}`);
  worker.socket.end();
  await sees(page, "#workers", "No worker is connected");
}

async function namesStayText(page, client) {
  const odd = `"odd:${MARKUP}\\xff\\xe2\\x80\\xae\\n"`;
  await client.ask(`PUB ${odd} SECRET-BODY`, `LOCK ${odd} OWNER ${odd} TTL 600000`);
  // By keyboard alone.
  await page.keyboard.press("/");
  await page.keyboard.type("odd:");
  const shown = `odd:${MARKUP}\\xff\\u{202e}\\u{a}`;
  await until(async () => assert.equal(await page.locator("#topics tbody tr").count(), 1));
  assert.equal((await rowOf(page, "topics", "odd:")).Topic, shown);
  const lock = await rowOf(page, "locks", "odd:");
  assert.deepEqual([lock.Lock, lock.Owner], [shown, shown]);
  await sees(page, "#waits", "No request waits");
  assert.equal(await page.locator("main img, main script").count(), 0);
  await page.keyboard.press("Tab");
  assert.equal(await page.evaluate(() => document.activeElement.id), "topics");
  await page.fill("#filter", "*grow*");
  await until(async () => assert.equal(await page.locator("#topics tbody tr .name").innerText(), "zz:growing"));
  await page.fill("#filter", "");
}

async function itFitsAPhoneInTheDark(url) {
  const { page, faults } = await open(url, { viewport: { width: 360, height: 740 }, colorScheme: "dark" });
  await sees(page, "#locks", "odd:");
  const look = await page.evaluate(() => [
    document.documentElement.scrollWidth,
    getComputedStyle(document.body).backgroundColor,
  ]);
  assert.deepEqual([look, faults], [[360, "rgb(14, 18, 25)"], []]);
  await page.close();
}

async function contentIsHidden(page) {
  await page.click("#topics a:has-text('zz:growing')");
  await page.click("#jobs a");
  await sees(page, "#job", "11 bytes · hidden");
  await sees(page, "#limited", "--page-access full");
  assert.equal(await page.locator("[data-action]").count(), 0);
  await page.getByRole("link", { name: "Find jobs" }).click();
  await sees(page, "#finder-limited", "--page-access full");
  assert(await page.isDisabled("#finder-name"));
  await page.getByRole("link", { name: "Cluster" }).click();
}

async function nodesDie(page) {
  // Selected text must not keep an answer from changing.
  await page.dblclick("#stop h2", { position: { x: 10, y: 10 } });
  process.kill(nodes[2].pid, "SIGKILL");
  await sees(page, "#verdict", "Node 3 does not answer");
  await sees(page, "#stop", "Do not stop node 1");
  assert.equal((await rowOf(page, "nodes", `:${nodes[2].client}`)).State, "does not answer");
  process.kill(nodes[1].pid, "SIGKILL");
  await sees(page, "#verdict", "The cluster is down");
  await sees(page, "#topics", "Not available");
  process.kill(nodes[0].pid, "SIGKILL");
  await sees(page, "#offline", "This node does not answer");
}

async function openCluster() {
  const url = `http://127.0.0.1:${nodes[0].admin}/`;
  const [client, load] = [await Client.connect(nodes[0].client), await Client.connect(nodes[0].client)];
  repeat(10, () => load.ask(...times(10, (n) => `SET key:${n} SECRET-VALUE`), ...times(10, (n) => `GET key:${n}`)));
  const { page, faults } = await open(url);
  await sees(page, "#verdict", "The cluster is healthy");
  await sees(page, "#stop", "Node 1 can be stopped");
  await sees(page, "figure", /^Commands.*peak [1-9]/);
  await sees(page, "figure", /^Latency.*peak [\d.]+ m?s/);
  await aQueueGrows(page, client);
  await ownersWaitForEachOther(page);
  await aLockLeadsToItsJobAndWorker(page);
  await namesStayText(page, client);
  await itFitsAPhoneInTheDark(url);
  assert.doesNotMatch(await (await fetch(`${url}page/data`)).text(), /SECRET/);
  await contentIsHidden(page);
  await nodesDie(page);
  assert.deepEqual([faults, await page.context().cookies()], [[], []]);
}

/** The user `app` has several patterns, some of which overlap, and may not send MGET and LOCKWAITS. */
async function securedCluster() {
  const url = `https://localhost:${nodes[0].admin}/`;
  const [holder, waiter] = [await Client.connect(nodes[0].client), await Client.connect(nodes[0].client)];
  await holder.ask(`AUTH app ${password}`, "PUB app:jobs x", "LOCK app:db OWNER ann TTL 600000");
  await holder.ask("PUB exact x", "PUB app:jobs{app:jobs}:ticks:daily 1 DELAY 600000");
  await waiter.ask(`AUTH app ${password}`);
  waiter.send("LOCK app:db OWNER bob WAIT 600000");
  const { page, faults } = await open(url, { ignoreHTTPSErrors: true, httpCredentials: { username: "app", password } });
  await sees(page, "#identity", "user app");
  const listed = (...names) =>
    until(async () => assert.deepEqual(await page.locator("#topics .name").allInnerTexts(), names));
  await listed("app:jobs", "exact", "shared:news");
  assert.equal((await rowOf(page, "schedules", "daily")).Rule, "its key is not readable");
  await page.fill("#filter", "*s");
  await listed("app:jobs", "shared:news");
  await page.fill("#filter", "other");
  await sees(page, "#topics", "it may use app:*");
  await page.fill("#filter", "");
  assert.equal((await rowOf(page, "topics", "app:jobs")).Messages, "1");
  assert.match((await rowOf(page, "waits", "app/bob"))["Held by"], /^app\/ann/);
  await holder.ask(...times(25, (n) => `LOCK app:a${n} OWNER ann TTL 600000`));
  await sees(page, "#waits", "This list may be incomplete");
  assert.equal((await rowOf(page, "locks", "app:db")).Waiters, "–");
  assert.doesNotMatch(await page.locator("body").innerText(), /foreign/);
  await page.click("#topics a:has-text('shared:news')");
  await sees(page, "#read-only", "no permission");
  assert.equal(await page.locator("[data-action]").count(), 0);
  await page.goBack();
  await page.click("#topics a:has-text('app:jobs')");
  await page.click("text=Pause topic");
  await sees(page, "#groups", "paused");
  await visit(page, "topic=exact&job=7");
  await sees(page, "#job", /ResultNot available.*ProgressNot available/);
  assert.doesNotMatch(await page.innerText("#job"), /SECRET/);
  assert.deepEqual(faults, []);
}

/** The verdict of each node must come to contain its `text`. */
async function verdicts() {
  const check = async ({ admin, text }) => sees((await open(`http://127.0.0.1:${admin}/`)).page, "#verdict", text);
  await Promise.all(nodes.map(check));
}

async function zones() {
  const { page, faults } = await open(`http://127.0.0.1:${nodes[0].admin}/`);
  await sees(page, "#verdict", "The loss of a zone stops no shard.");
  await sees(page, "#verdict", "The leader zone is north.");
  assert.equal((await rowOf(page, "nodes", "this")).Zone, "east");
  assert.equal((await rowOf(page, "nodes", "this"))["Round trip"], "–");
  await until(async () => assert.match((await rowOf(page, "nodes", "west"))["Round trip"], /^[\d.]+ ms$/));
  assert.deepEqual(faults, []);
}

try {
  const ofOneNode = {
    attention: findProblems,
    jobs: steerJobs,
    scopes: checkScopes,
    history: answerQuestions,
    finished: readFinishedJobs,
    shown: pasteShownText,
    logins: (node) => loseTheLogin(node, password),
  };
  await { open: openCluster, secured: securedCluster, verdicts, zones, ...ofOneNode }[scenario](nodes[0]);
  console.log("all checks passed");
} finally {
  await browser.close();
}
