// The scenario of an operator who finds, reads and steers jobs on a node with --page-access full.

import assert from "node:assert/strict";
import { once } from "node:events";
import http from "node:http";
import { follow, lists, MARKUP, open, press, rowOf, sees, until, visit } from "./pages.js";
import { deadLettersAreFoundAndRetriedTogether, tenantsSayWhyTheyWait } from "./search.js";
import { stepsLeadToChildrenAndBack } from "./steps.js";
import { Client, times } from "./support.js";

const REASON = `ValueError: ${MARKUP}\n  File "C:\\app.py", line 7\n\t${"long".repeat(500)}`;

const focused = (page) => page.evaluate(() => document.activeElement.ariaLabel ?? document.activeElement.textContent);
/** Makes the page poll now, as when its tab comes back. */
const poll = (page) => page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));

async function find(page, id) {
  await page.fill("#wanted-id", ` ${id} `);
  await page.keyboard.press("Enter");
  await sees(page, "#job h3", id);
}

async function aFailedJobIsRetried(page, client) {
  const id = await client.deadLetter("mail", `"${MARKUP}\\xe2\\x80\\xae" KEY ann HEADER <b> "${MARKUP}"`, REASON);
  await page.click("#topics a:has(.badge)");
  await sees(page, "#jobs", `ValueError: ${MARKUP}`);
  await follow(page, id);
  assert.equal(await page.textContent("#job .reason"), REASON);
  assert.equal(await page.textContent("#job .body"), `${MARKUP}\\u{202e}`);
  await sees(page, "#job dl", `<b>${MARKUP}`);
  assert.equal(await page.locator("main img, main script").count(), 0);
  await page.setViewportSize({ width: 360, height: 740 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360);
  await page.setViewportSize({ width: 1280, height: 720 });
  await press(page, `Retry: job ${id}`);
  await sees(page, "#outcome", "is ready again");
  await sees(page, "#job .badge", "ready");
  await sees(page, "#jobs", "No dead job");
  assert.match(await client.askAll("FETCH mail LEASE 600000"), /onerror/);
  await page.reload();
  await sees(page, "#job", /leased.*node 1, client \d+/);
  assert.equal((await rowOf(page, "groups", "default")).Consumers, "1");
}

async function refreshesKeepThePlace(page, client) {
  const ids = [];
  for (const body of ["a", "b", "c"]) ids.push(await client.deadLetter("keep", body, REASON));
  await visit(page, `topic=keep&state=dead&id=${ids[1]}`);
  await lists(page, ids);
  await page.locator("#job .reason").evaluate((reason) => {
    getSelection().setBaseAndExtent(reason.firstChild, 0, reason.firstChild, 10);
    reason.scrollTop = 40;
  });
  await page.locator("#jobs button").last().focus();
  await client.ask(`QREMOVE keep ${ids[0]} ${ids[1]}`);
  await lists(page, [ids[2]]);
  await sees(page, "#job", "This job has left the topic");
  const kept = await page.locator("#job .reason").evaluate((reason) => [String(getSelection()), reason.scrollTop]);
  assert.deepEqual([...kept, await focused(page)], ["ValueError", 40, `Retry: job ${ids[2]}`]);
  // The focus must not pass to the button of the job that takes the row.
  const next = await client.deadLetter("keep", "d", "x");
  await page.keyboard.press("Enter");
  await lists(page, [next]);
  assert.equal(await page.evaluate(() => document.activeElement.id), "jobs");
  await follow(page, next);
  await sees(page, "#job h3", next);
  await page.keyboard.press("Escape");
  await until(async () => assert.equal(await focused(page), next));

  await follow(page, "Cluster");
  await client.ask("PUB rising x");
  await poll(page);
  await page.focus("#topics a:has-text('rising')");
  await client.ask(...times(100, () => "PUB rising x"));
  await poll(page);
  await sees(page, "#topics tbody tr:first-child", "rising");
  assert.equal(await focused(page), "rising");
}

async function jobsArePagedFoundAndRemoved(page, client) {
  const topic = '"odd &#+%*\\xff\\\\\\n"';
  const ids = await client.ask(...times(60, () => `PUB ${topic} x`));
  const [binary, long] = await client.ask(
    `PUB ${topic} "\\x00\\xffA" DELAY 3600000`,
    `PUB ${topic} ${"€".repeat(2000)} DELAY 3600000`,
  );
  await poll(page);
  await follow(page, "odd &#+%*\\xff\\\\u{a}");
  for (const [label, from] of [["Ready 60", 0], ["Next", 25], ["Next", 50], ["Previous", 25], ["First", 0]]) {
    await follow(page, label);
    await lists(page, ids.slice(from, from + 25));
  }
  await follow(page, "Delayed 2");
  assert.match((await rowOf(page, "jobs", "€")).Job, /^€{53}due in \d+ min$/);
  await press(page, `Retry: job ${long}`);
  await lists(page, [binary]);
  for (const [id, text] of [["999999", "no job with this id"], ["x", "is not a message id"], [binary, "\\x00\\xffA"]]) {
    await find(page, id);
    await sees(page, "#job", text);
  }
  page.once("dialog", (dialog) => dialog.dismiss());
  await press(page, "Remove: job");
  await find(page, ids[59]);
  page.once("dialog", (dialog) => dialog.accept());
  await press(page, "Remove: job");
  await sees(page, "#outcome", "was removed");
  assert.deepEqual(await client.ask(`QREMOVE ${topic} ${ids[59]}`, `QREMOVE ${topic} ${binary}`), ["0", "1"]);
}

async function groupsArePaused(page, client) {
  await client.ask("GROUPADD orders audit", "QSET orders RATE 10 60000", "PUB orders parcel");
  await visit(page, "topic=orders");
  await sees(page, "#topic-actions", "at most 10 jobs in 1 min");
  await press(page, "Pause: group “audit”");
  await sees(page, "#groups tr", /audit.*paused/);
  assert.doesNotMatch(await client.askAll("FETCH orders GROUP audit"), /parcel/);
  assert.equal((await rowOf(page, "groups", "default")).Group, "default");
  await press(page, "Pause topic");
  await sees(page, "#groups tr", /default.*paused/);

  // Each wait appears as one of an hour.
  await page.route(/page\/data/, async (route) => {
    const text = await (await route.fetch()).text();
    await route.fulfill({ body: text.replaceAll(/"age":\d+/g, '"age":3600000') });
  });
  await follow(page, "Cluster");
  await page.fill("#filter", "orders");
  await until(async () => assert.equal(await page.locator("#topics tbody tr").count(), 3));
  await sees(page, "#topics tr", /audit.*paused.*60 min/);
  assert.equal(await page.locator("#topics .warning").count(), 0);
  assert.doesNotMatch(await page.innerText("#verdict"), /orders/);
  await follow(page, "orders");
  await press(page, "Resume topic");
  await sees(page, "#outcome", "was resumed");
  await follow(page, "Cluster");
  await sees(page, "#topics tr", /^orders.*no worker/);
  await page.unrouteAll({ behavior: "ignoreErrors" });
  assert.match(await client.askAll("FETCH orders GROUP audit"), /parcel/);
}

async function oneGroupRetries(page, client) {
  await client.ask("GROUPADD both audit");
  const id = await client.deadLetter("both", "x", "first reason");
  await client.askAll("FETCH both GROUP audit");
  await client.ask(`NACK both ${id} GROUP audit DEAD REASON second`);
  await visit(page, `topic=both&state=dead&group=audit&id=${id}`);
  await lists(page, [id]);
  await sees(page, "#job .part", /dead.*audit.*second/);
  await page.click("#jobs button");
  await sees(page, "#job .part", /ready.*audit/);
  await sees(page, "#job .part", /dead.*default.*first reason/);
}

async function schedulesAppear(page, client) {
  const value = (rule) => `'${JSON.stringify({ rule, next: Date.now() + 12_600_000 })}'`;
  await client.ask(
    `SET s:a{s:a}:schedule:often ${value({ every: 90_000 })}`,
    `SET s:{b}:schedule:nightly ${value({ cron: "0 3 * * *", timezone: "Europe/Berlin" })}`,
    "SET s:{c}:schedule:prices another-value",
    ...["s:a{s:a}:ticks:often", "s:{b}:ticks:nightly", "s:{c}:ticks:prices"].map((to) => `PUB ${to} 1 DELAY 900000`),
  );
  await page.fill("#filter", "s:");
  const names = page.locator("#topics .name");
  await until(async () => assert.deepEqual(await names.allInnerTexts(), ["s:{c}:ticks:prices"]));
  const cells = async (name) => Object.values(await rowOf(page, "schedules", name));
  assert.deepEqual(await cells("often"), ["often", "s:a", "every 90 s", "in 3 h", "0"]);
  assert.deepEqual(await cells("nightly"), ["nightly", "s:{b}", "0 3 * * * Europe/Berlin", "in 3 h", "0"]);
}

/** The other site is a server of this test, on another port of the same host. */
async function anotherSiteCannotAct(url, client) {
  const [id] = await client.ask("PUB safe x");
  const action = `${url}page/action?action=remove&topic=safe&id=${id}`;
  const html = `<iframe src="${url}"></iframe><form method="post" action="${action}"><button>Go</button></form>`;
  const site = http.createServer((_, response) => response.setHeader("Content-Type", "text/html").end(html));
  await once(site.listen(0, "127.0.0.1").unref(), "listening");
  const { page } = await open(`http://127.0.0.1:${site.address().port}/`);
  assert.deepEqual(page.frames().filter((frame) => frame.url() === url), []);
  await page.evaluate((action) => {
    const send = (mode) => fetch(action, { method: "POST", mode, headers: { "Quorate-Page": "1" } });
    return Promise.allSettled([send("cors"), send("no-cors")]);
  }, action);
  await page.click("button");
  await sees(page, "body", "only the status page of this node");
  assert.deepEqual(await client.ask(`QREMOVE safe ${id}`), ["1"]);
}

async function anActionGetsNoAnswer(page, node) {
  await visit(page, "topic=orders");
  await sees(page, "#topic-actions", "at most 10 jobs");
  process.kill(node.pid, "SIGKILL");
  await poll(page);
  await sees(page, "#offline", "This node does not answer");
  await press(page, "Pause topic");
  await sees(page, "#outcome", "The outcome is unknown");
}

export async function steerJobs(node) {
  const [url, client] = [`http://127.0.0.1:${node.admin}/`, await Client.connect(node.client)];
  await anotherSiteCannotAct(url, client);
  const { page, faults } = await open(url);
  await aFailedJobIsRetried(page, client);
  await refreshesKeepThePlace(page, client);
  await jobsArePagedFoundAndRemoved(page, client);
  await groupsArePaused(page, client);
  await schedulesAppear(page, client);
  await oneGroupRetries(page, client);
  await deadLettersAreFoundAndRetriedTogether(page, client);
  await tenantsSayWhyTheyWait(page, client);
  await stepsLeadToChildrenAndBack(page, client);
  await anActionGetsNoAnswer(page, node);
  assert.deepEqual(faults, []);
}
