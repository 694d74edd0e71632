// The scenario of a support engineer who lists finished jobs, opens their pages, and uses the inbox.

import assert from "node:assert/strict";
import { answer, follow, inspect, lists, MARKUP, open, sees, until, visit } from "./pages.js";
import { Client, times } from "./support.js";

const inUrl = (page, name) => new URLSearchParams(new URL(page.url()).hash.slice(1)).get(name);

async function finish(client, topic, body, options = "") {
  const [id] = await client.ask(`PUB ${topic} ${body}`);
  await client.askAll(`FETCH ${topic}`);
  assert.equal(await client.askWords(`ACK ${topic} ${id} ${options}`.trim().split(" ")), ":1");
  return id;
}

async function submit(page, form, fields) {
  for (const [field, text] of Object.entries(fields)) await page.fill(`#${form}-${field}`, text);
  await page.keyboard.press("Enter");
}

async function aJobHasItsOwnPage(page, client) {
  const body = `{"n":12345678901234567890,"2":[1.10,{}],"a":"{,:}${MARKUP}"}`;
  const [, id] = await client.ask("QSET plans HISTORY 1000 604800000", `PUB plans '${body}' NAME plan:7`);
  const deliver = async (...commands) => {
    await client.askAll("FETCH plans WORKER web-1");
    for (const command of commands) await client.askAll(command);
  };
  await deliver(`NACK plans ${id} REASON "no answer"`);
  await visit(page, `topic=plans&id=${id}`);
  await follow(page, "Full page");
  await deliver(`QSTEP plans ${id}@2 charge json:450`, `QWAIT plans ${id}@2 INBOX "${MARKUP}"`);
  await client.ask(`SET plans{plans}:progress:${id} json:0.50`);
  await sees(page, "#job", /waiting.*waits for a message.*Progress.*0\.50/s);
  const indented = `{\n  "n": 12345678901234567890,\n  "2": [\n    1.10,\n    {}\n  ],\n  "a": "{,:}${MARKUP}"\n}`;
  assert.equal(await page.textContent("#job .body"), indented);
  assert.deepEqual(await page.locator("#topic button:visible").allInnerTexts(), ["Send message", "Remove"]);
  await inspect(page, "inbox");

  await answer(page, "Send message", "null");
  await sees(page, "#outcome", "Nothing was sent");
  const loseResponse = async (route) => {
    await route.fetch();
    await route.abort();
  };
  await page.route(/page\/action/, loseResponse, { times: 1 });
  for (const outcome of ["outcome is unknown", "already has this message", "message was sent"]) {
    await answer(page, "Send message", "98765432109876543210");
    await sees(page, "#outcome", outcome);
  }
  await sees(page, "#job", "2 unread messages");
  await deliver(
    `QWAIT plans ${id}@3 INBOX "${MARKUP}"`,
    `QWAIT plans ${id}@3 SIGNAL approval TIMEOUT 0`,
    `ACK plans ${id} RESULT 'json:"declined ${MARKUP}"' HISTORY`,
  );
  await page.reload();
  assert.equal(await page.textContent("#job .result"), `"declined ${MARKUP}"`);
  const states = ["published", "failed", "done", "unread", "read", "received", "timed out", "done"];
  assert.deepEqual(await page.locator(".timeline .badge").allInnerTexts(), states);
  await sees(page, ".timeline .waiting", /onerror.*98765432109876543210/);
  assert.equal(await page.locator(".timeline li.bad").count(), 1);
  assert.doesNotMatch(await page.innerText("#job"), /attempt \d/);
  await inspect(page, "job");
}

async function largeValuesAreExplained(page, client) {
  const id = await finish(client, "plans", "[".repeat(2000) + "]".repeat(2000), `RESULT ${"x".repeat(65_537)} HISTORY`);
  await visit(page, `topic=plans&job=${id}`);
  await sees(page, "#job", "too large for the history, which keeps up to 64 KiB");
  assert((await page.textContent("#job .body")).length < 200_000);
  await client.askWords(["SET", `plans{plans}:result:${id}`, `bytes:${"x".repeat(70_000)}`]);
  await sees(page, "#job", /Result 70,000 bytes · only the first/);
  await follow(page, "plans");
  await follow(page, /^Finished/);
  await sees(page, "#jobs", /result too large.*plan:7.*1 unread.*result "declined/s);
  assert.equal(await page.locator("#jobs tbody tr").count(), 2);
  await inspect(page, "finished-tab");
}

/** Returns the ids of 110 finished jobs, the newest first. */
async function theTabHasPages(page, client) {
  const [, ...ids] = await client.ask("QSET many HISTORY 1000 604800000", ...times(110, () => "PUB many x"));
  await client.ask(...ids.map((id) => `QREMOVE many ${id}`));
  ids.reverse();
  await visit(page, "topic=many&state=finished");
  await lists(page, ids.slice(0, 25));
  for (const [label, from] of [["Next", 25], ["Next", 50], ["Previous", 25]]) {
    await follow(page, label);
    await lists(page, ids.slice(from, from + 25));
  }
  return ids;
}

async function aRangeSelectsJobs(page, client, older) {
  const newest = await finish(client, "many", "x");
  const { finished } = await (await fetch(new URL("page/jobs?topic=many&state=finished", page.url()))).json();
  const endedAt = new Date(finished.rows[0].ended_at).toISOString();
  await submit(page, "search", { since: endedAt });
  await lists(page, [newest]);
  await submit(page, "search", { since: "yesterday", until: endedAt });
  await lists(page, older.slice(0, 25));
  await follow(page, "Find jobs");
  await page.waitForSelector("#finder-name:focus");
  await submit(page, "finder", { topics: "many", since: "1h", until: endedAt });
  await follow(page, "Older");
  const rest = older.slice(100).map((id) => `many ${id}`);
  await until(async () => assert.deepEqual(await page.locator("#hits a").allTextContents(), rest));
}

/** In Berlin, the clocks went forward on 29 March 2026. */
async function timesAreReadAsTyped(page) {
  await page.clock.setFixedTime("2026-03-29T22:30:00Z");
  for (const [since, meant] of [
    ["Yesterday", "2026-03-28T23:00Z"],
    ["today", "2026-03-29T22:00Z"],
    ["yesterday 14:30", "2026-03-29T12:30Z"],
    ["0:15", "2026-03-29T22:15Z"],
    ["9:00 UTC", "2026-03-29T09:00Z"],
    ["1h 30m", "2026-03-29T21:00Z"],
    ["2 days ago", "2026-03-27T22:30Z"],
    [" 2026-3-2 ", "2026-03-01T23:00Z"],
    ["2026-03-02T14:30:07.5-08:00", "2026-03-02T22:30:07.500Z"],
    ["1767225600", "2026-01-01T00:00Z"],
  ]) {
    await Promise.all([page.waitForResponse(/page\/search/), submit(page, "finder", { since, until: "" })]);
    assert.equal(Number(inUrl(page, "since")), Date.parse(meant), since);
  }
  assert.equal(await page.inputValue("#finder-since"), "2026-01-01 01:00:00");
  for (const text of ["7", "2026-02-30", "03/02/2026", "24:00", "3 months", "2:30 pm", "2025-01-01"]) {
    await submit(page, "finder", { until: text });
    const message = await page.locator("#finder-until").evaluate((input) => input.validationMessage);
    assert.match(message, text === "2025-01-01" ? /must be after/ : /Enter a time/, text);
  }
}

async function aRetryWarnsOfAGoneParent(page, client) {
  const [parent] = await client.ask("PUB orders x");
  await client.askAll("FETCH orders");
  const child = await client.deadLetter("charges", `x PARENT orders ${parent}@1 charge`, "the bank is down");
  await client.ask(`QREMOVE orders ${parent} CHILDREN`);
  await visit(page, "topic=charges&state=dead");
  await sees(page, "#jobs", "parent gone");
  await sees(page, "#jobs", "no redrive: cancelled");
  await page.getByRole("button", { name: "Retry all" }).click();
  await sees(page, "#outcome", "Skipping 1 job");
  assert.match(await answer(page, "Retry: job", false), /is gone/);
  await follow(page, child);
  await sees(page, "#job", /Its parent is gone.*published.*dead last attempt/s);
  await inspect(page, "parent-gone");
  await visit(page, `topic=charges&job=${await page.locator("#job dd").last().innerText()}`);
  await page.waitForURL(new RegExp(`job=${child}$`));
  assert.match(await answer(page, "Retry: job", true), /is gone/);
  await sees(page, "#job .badge", "ready");
}

export async function readFinishedJobs(node) {
  const client = await Client.connect(node.client);
  const { page, faults } = await open(`http://127.0.0.1:${node.admin}/`, { timezoneId: "Europe/Berlin" });
  await aJobHasItsOwnPage(page, client);
  await largeValuesAreExplained(page, client);
  await aRetryWarnsOfAGoneParent(page, client);
  await aRangeSelectsJobs(page, client, await theTabHasPages(page, client));
  await timesAreReadAsTyped(page);
  assert.deepEqual(faults, []);
}
