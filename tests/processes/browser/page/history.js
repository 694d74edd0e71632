// The scenario of a support engineer who must say what has happened to a job, and revive it.

import assert from "node:assert/strict";
import { answer, follow, inspect, MARKUP, open, press, rowOf, sees, until, visit } from "./pages.js";
import { Client, times } from "./support.js";

const [ORDERS, LABELS] = ["{shop}orders", "{shop}labels"];
const openJob = (page, topic, id) => visit(page, `topic=${encodeURIComponent(topic)}&id=${id}`);

async function search(page, fields, states) {
  for (const name of ["name", "tenant", "key", "contains", "topics"]) {
    await page.fill(`#finder-${name}`, fields[name] ?? "");
  }
  await Promise.all([page.waitForResponse(/page\/search/), page.keyboard.press("Enter")]);
  await sees(page, "#finder-notes", /Found|newest|Not available/);
  const badges = page.locator("#hits .badge:visible");
  await until(async () => assert.deepEqual((await badges.allInnerTexts()).sort(), states));
}

/** Makes a dead parent with a dead child for each name. Returns its id, and then theirs. */
async function deadPipeline(client, reason, ...names) {
  const [parent] = await client.ask(`PUB ${ORDERS} x TENANT zeta`);
  await client.askAll(`FETCH ${ORDERS}`);
  const ids = [parent];
  for (const name of names) {
    ids.push(await client.deadLetter(LABELS, `x PARENT ${ORDERS} ${parent}@1 ${name}`, "no printer"));
  }
  await client.ask(`QSTEP ${ORDERS} ${parent}@1 caught error:x`, `NACK ${ORDERS} ${parent} DEAD REASON "${reason}"`);
  return ids;
}

async function aFinishedJobIsFound(page, client) {
  await client.ask(`QSET ${ORDERS} HISTORY 1000 604800000`);
  const body = `'{"shop": "B\\u00e4ckerei"}'`;
  const [id] = await client.ask(`PUB ${ORDERS} ${body} NAME "order:17${MARKUP}" TENANT acme KEY cart-9`);
  await client.askAll(`FETCH ${ORDERS} WORKER "${MARKUP}"`);
  await client.ask(`NACK ${ORDERS} ${id} REASON "TimeoutError: ${MARKUP}\\n  File pay.py, line 7"`);
  await openJob(page, ORDERS, id);
  await sees(page, ".timeline", "TimeoutError");
  await client.askAll(`FETCH ${ORDERS} WORKER web-2:4711`);
  await client.ask(`QSTEP ${ORDERS} ${id}@2 charge json:450`, `ACK ${ORDERS} ${id}`);
  await client.deadLetter("mail", "receipt TENANT acme", "Bäckerei has no mailbox");
  await client.ask("PUB bills x TENANT acme KEY cart-9 DELAY 3600000", "PUB bills x TENANT other");
  await follow(page, "Find jobs");
  await page.waitForSelector("#finder-name:focus");
  await search(page, { tenant: " acme " }, ["dead", "delayed", "done"]);
  await sees(page, "#finder-history", /not kept in bills, mail.*QSET bills HISTORY/);
  await inspect(page, "search");
  await search(page, { contains: "bäckerei" }, ["dead", "done"]);
  await search(page, { key: "cart-9", topics: "b*" }, ["delayed"]);
  await search(page, { name: `order:17${MARKUP}` }, ["done"]);
  await follow(page, `${ORDERS} ${id}`);
  await sees(page, "#job", /order:17.*not stored.*failed attempt 1.*onerror.*TimeoutError.*charge.*450.*attempt 2.*web-2:4711/s);
  const shown = Date.parse(`${await page.textContent("#job time")}+09:00`);
  assert(Math.abs(shown - Date.now()) < 600_000, "the time is that of the viewer's zone");
  await openJob(page, ORDERS, id);
  await sees(page, "#job", "Full page");
  await page.click("#job summary");
  await client.ask(`QSET ${ORDERS} HISTORY 2000 604800000`);
  await sees(page, "#history", /2 events.*up to 2,000, each for 7 days/);
  assert(await page.isVisible("#job details pre"));
  await sees(page, "#run-times", /s to \d/);
  await inspect(page, "finished");
  await openJob(page, "bills", 7);
  await sees(page, "#job", /no job with this id.*keeps no history.*with their bodies/s);
}

async function aWaitingJobIsSignalled(page, client) {
  const [id] = await client.ask("PUB approvals x");
  await client.askAll("FETCH approvals");
  await client.ask(`QWAIT approvals ${id}@1 SIGNAL "${MARKUP}\\xff"`);
  await openJob(page, "approvals", id);
  await answer(page, "Send signal", "yes");
  await sees(page, "#outcome", "not JSON");
  await inspect(page, "waiting");
  await answer(page, "Send signal", "[12345678901234567890,1e+2]");
  await sees(page, "#job .badge", "ready");
  assert.match(await client.askAll(`QSTEPS approvals ${id}`), /json:\[12345678901234567890,1e\+2]/);
  await client.askAll("FETCH approvals");
  await client.ask(`QWAIT approvals ${id}@2 SLEEP pause 3600000`);
  await answer(page, "End sleep", true);
  await sees(page, "#outcome", "has ended");
}

async function oneRetryRevivesPipelines(page, client) {
  const [parent, , gone] = await deadPipeline(client, "a child has failed", "dead", "gone", "caught");
  await client.ask(`QREMOVE ${LABELS} ${gone}`);
  await openJob(page, ORDERS, parent);
  await sees(page, "#job", /dead runs again.*gone is gone, so it is published again.*caught stays failed/s);
  await inspect(page, "pipeline");
  await press(page, `Retry: job ${parent}`);
  await sees(page, "#outcome", "In total, 3 jobs");
  assert.match(await answer(page, "Remove with children", true), /unfinished and dead children/);
  await sees(page, "#outcome", `was removed from “${ORDERS}”. In total, 3 jobs`);
  await sees(page, "#job", "are from the history");

  for (let order = 0; order < 30; order++) await deadPipeline(client, `order ${order} has no label`, "label");
  await visit(page, `topic=${encodeURIComponent(ORDERS)}`);
  await until(async () => assert.equal((await rowOf(page, "tenants", "zeta"))["Dead letters"], "30"));
  await page.click("#tenants a:has(.badge)");
  assert.equal((await rowOf(page, "reasons", "order <id> has no label")).Jobs, "30");
  await page.click("#reasons a");
  await sees(page, "#search-actions", "only the reason");
  await inspect(page, "dead");
  assert.match(await answer(page, "Retry all", true), /^Retry 30 dead jobs.*failed children run again/);
  await sees(page, "#outcome", /Retried 30 of 30 jobs.*In total, 60 jobs changed/);
}

async function aSearchSaysThatItHasStopped(page, client) {
  await client.ask(...times(1001, () => "PUB backlog x"));
  await follow(page, "Find jobs");
  await search(page, { topics: "backlog" }, times(100, () => "ready"));
  await sees(page, "#finder-notes", /newest 100 jobs.*stopped early in backlog/s);
}

export async function answerQuestions(node) {
  const client = await Client.connect(node.client);
  const { page, faults } = await open(`http://127.0.0.1:${node.admin}/`, { timezoneId: "Asia/Tokyo" });
  await aFinishedJobIsFound(page, client);
  await aWaitingJobIsSignalled(page, client);
  await oneRetryRevivesPipelines(page, client);
  await aSearchSaysThatItHasStopped(page, client);
  assert.deepEqual(faults, []);
}
