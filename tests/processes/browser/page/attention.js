// The scenario of an operator who must find a few problems among many topics, on a node with several shards.

import assert from "node:assert/strict";
import { randomBytes, randomInt } from "node:crypto";
import { inspect, MARKUP, open, rowOf, sees, until } from "./pages.js";
import { Client, times } from "./support.js";

const HOUR_MS = 3_600_000;

const randomName = () => randomBytes(randomInt(6, 20)).toString("hex");
const rowNames = (page) => page.locator("#topics tbody tr").evaluateAll((rows) => rows.map((row) => row.dataset.key));
const summaryLink = (page, text) => page.locator("#verdict a", { hasText: text });
const delayedJobs = (topic, count) => times(count, () => `PUB ${topic} x DELAY ${HOUR_MS}`);

/** Returns the names of topics that have jobs or dead letters, but no problem. */
async function createHealthyTopics(client) {
  const names = times(8, randomName);
  const [busy, delayed, sleeping, paused, limited, tenant, ordered, handled] = names;
  await client.ask(...delayedJobs(delayed, 150), `PUB ${paused} x`, `QPAUSE ${paused}`, `PUB ${busy} x`);
  await client.ask(`QSET ${limited} MAXLEASED 1`, `QSET ${tenant} TENANT acme MAXLEASED 1`);
  await client.ask(...times(2, () => [`PUB ${limited} x`, `PUB ${tenant} x TENANT acme`, `PUB ${ordered} x KEY k`]).flat());
  await client.deadLetter(handled, "x", "reason");
  const [id] = await client.ask(`PUB ${sleeping} x`);
  for (const topic of [busy, sleeping, limited, tenant, ordered, `${handled}.dlq`]) {
    await client.askAll(`FETCH ${topic} LEASE ${HOUR_MS}`);
  }
  await client.askAll(`QWAIT ${sleeping} ${id}@1 SLEEP pause ${HOUR_MS}`);
  return names;
}

async function createProblems(client) {
  const [late, grouped, failing, shared] = times(4, randomName);
  const stuck = `{app}${randomName()}${MARKUP}`;
  await client.ask(`GROUPADD ${grouped} audit`, `PUB ${grouped} x`, `PUB ${late} x`, `PUB ${late} x`, `PUB "${stuck}" x`);
  for (const topic of [late, grouped]) await client.askAll(`FETCH ${topic} LEASE ${HOUR_MS}`);
  await client.deadLetter(failing, "x", "the bank is closed");
  for (const topic of [`{${shared}}a`, `{${shared}}b`]) {
    await client.ask(`QSET ${topic} DLQ {${shared}}failed`);
    await client.deadLetter(topic, "x", "the mailbox is full");
  }
  return { stuck, late, grouped, failing, shared: `{${shared}}failed` };
}

async function problemsComeFirst(page, { stuck, late, grouped, failing, shared }) {
  for (const topic of [stuck, late, grouped]) await sees(page, "#verdict", topic);
  const names = (await rowNames(page)).filter((name) => !name.includes("\n"));
  assert.deepEqual(new Set(names.slice(0, 4)), new Set([stuck, late, grouped, "reserve"]));
  assert.deepEqual(new Set(names.slice(4, 6)), new Set([failing, shared]));
  assert(!names.includes(`${failing}.dlq`));
  for (const [topic, problem] of [[stuck, "no worker"], [grouped, "no worker"], [late, "late"], [failing, "dead letters"]]) {
    assert.equal((await rowOf(page, "topics", topic)).State, problem);
  }
  assert.equal((await rowOf(page, "topics", failing))["Dead letters"], "1");
  await sees(page, "#verdict", "3 dead letters in");
  assert.equal(await page.locator("#verdict .problems a", { hasNotText: /stock|nightly|^client |^job |web-1|reserve/ }).count(), 5);
  assert.match(await page.innerText("#verdict .problems li:first-child"), /for the lock “stock”/);
  assert.match(await page.title(), /^(Needs attention|Warning)/);
}

async function theSummaryLinksToJobs(page, { stuck, late, grouped, failing, shared }) {
  for (const [topic, selector, text] of [
    [stuck, "#jobs", "waits for a worker"],
    [late, "#jobs", "waits for a worker"],
    [grouped, "#states", "only group audit"],
    [failing, "#jobs", "the bank is closed"],
    [shared, "#jobs", "the mailbox is full"],
  ]) {
    await summaryLink(page, topic).click();
    await sees(page, "#topic-name", topic);
    await sees(page, selector, text);
    await page.goBack();
  }
}

async function theSummaryLinksToTables(page) {
  await page.route(/page\/data/, async (route) => {
    const json = await (await route.fetch()).json();
    json.status.capacity_warnings = times(6, (shard) => `shard ${shard} does not fit on this node`);
    const text = [{ text: "Shard 0 does not fit.", is_name: false, place: { section: "usage", row: null } }];
    json.problems.push({ kind: "waiting_replica", text, advice: [], topics: [] });
    json.status.spread_advice = "node 1 holds 4 of 4 shards; after `quorate member spread`, none does";
    await route.fulfill({ json });
  });
  for (const [text, id] of [
    ["Shard 0 does not fit", "usage"],
    ["Node 1 holds 4", "nodes"],
    ["“stock”", "waits"],
    ["“nightly”", "schedules"],
  ]) {
    await summaryLink(page, text).click();
    await until(async () => {
      assert.equal(await page.evaluate(() => document.activeElement.id), id);
      const { y } = await page.locator(`#${id}`).boundingBox();
      assert(y >= 0 && y < page.viewportSize().height, `${id} is at ${y}`);
    });
  }
  await sees(page, "#usage", "Shard 5 does not fit");
  await sees(page, "#verdict", /Needs attention.*after “quorate member spread”/);
  await inspect(page, "warnings");
  await page.unrouteAll({ behavior: "ignoreErrors" });
  await summaryLink(page, "Node 1 holds 4").waitFor({ state: "detached" });
}

async function theFilterHidesOnlyRows(page) {
  await page.fill("#filter", "stock");
  await sees(page, "#workers", "No worker matches the filter");
  await sees(page, "#verdict", /on the worker “web-1” has held.*restart its worker/);
  await sees(page, "#verdict", "3 dead letters in");
  assert.doesNotMatch(await page.innerText("#verdict"), /LOCKFORCE/);
  for (const [text, id] of [["web-1", "workers"], ["stock", "waits"]]) {
    await page.fill("#filter", "nothing");
    await sees(page, `#${id}`, "the filter");
    await summaryLink(page, text).click();
    const isMarked = (row) => row.getAnimations().length > 0;
    await until(async () => assert(await page.locator(`#${id} tr[data-key="${text}"]`).evaluate(isMarked)));
  }
  await page.fill("#filter", "web-");
  await sees(page, "#topics", "No topic matches the filter");
  assert.equal(await page.locator("#workers tbody tr").count(), 1);
  await page.fill("#filter", "");
}

async function failuresLinkToTheirDeadLetters(page, client) {
  for (let job = 0; job < 8; job++) await client.deadLetter("rejected", "x", "the card was declined");
  for (const selector of ["#verdict li:has-text('keep failing') a", "#topics a:has-text('failing')"]) {
    await page.click(selector);
    await sees(page, "#jobs", "the card was declined");
    await page.goBack();
  }
}

async function noTableScrollsSidewaysOnAPhone(page) {
  await page.setViewportSize({ width: 360, height: 740 });
  const tooWide = (tables) => tables.filter((table) => table.scrollWidth > table.clientWidth).map(({ id }) => id);
  assert.deepEqual(await page.locator(".rows").evaluateAll(tooWide), []);
  await inspect(page, "attention");
}

async function rowsStayUnderThePointer(page, client, { late, failing }) {
  const added = randomName();
  const row = page.locator(`#topics tr[data-key="${failing}"]`);
  await page.evaluate(() => scrollTo(0, 0));
  await row.hover();
  const names = await rowNames(page);
  const { y } = await row.boundingBox();
  await client.ask(`QDEL ${late}`);
  await client.deadLetter(added, "x", "reason");
  await sees(page, "#verdict", added);
  assert.deepEqual((await rowNames(page)).slice(0, names.length), names);
  assert(Math.abs((await row.boundingBox()).y - y) < 2);
  await page.mouse.move(0, 0);
  await until(async () => {
    const first = (await rowNames(page)).slice(0, 8);
    assert(first.includes(added) && !first.includes(late), String(first));
  });
}

async function theSummaryLinksToUnnamedTopics(page, client) {
  const topics = times(30, randomName);
  for (const topic of topics) await client.deadLetter(topic, "x", "reason");
  await page.mouse.move(0, 0);
  await sees(page, "#verdict", "30 more topics");
  const more = summaryLink(page, "30 more topics");
  const key = new URLSearchParams((await more.getAttribute("href")).slice(1)).get("row");
  assert.equal((await rowOf(page, "topics", key)).State, "dead letters");
  await more.click();
  const isShown = (row) => {
    const { x, y, height } = row.getBoundingClientRect();
    return row.contains(document.elementFromPoint(x + 5, y + height / 2));
  };
  await until(async () => assert(await page.locator(`#topics tr[data-key="${key}"]`).evaluate(isShown)));
}

/** These topics are in the shard of the stuck one, and longer. */
async function addLongerTopics(client, hundreds) {
  for (let batch = 0; batch < hundreds; batch++) {
    await client.ask(...times(100, () => delayedJobs(`{app}${randomName()}`, randomInt(2, 5))).flat());
  }
}

export async function findProblems(node) {
  const client = await Client.connect(node.client);
  const waiter = await Client.connect(node.client);
  await client.ask(...times(200, (n) => `QSET ${n % 2 ? "{app}" : ""}${randomName()} HISTORY 10 ${HOUR_MS}`));
  const schedule = JSON.stringify({ rule: { every: HOUR_MS }, next: Date.now() - HOUR_MS });
  await client.ask(`SET {s}:schedule:nightly '${schedule}'`, ...delayedJobs("{s}:ticks:nightly", 1));
  const worker = await Client.connect(node.client);
  const [, job] = await worker.ask("QSERVE reserve web-1 4", "PUB reserve x");
  await worker.askAll(`FETCH reserve LEASE ${HOUR_MS}`);
  await worker.ask(`LOCK stock OWNER job-${job}-${"f".repeat(32)} TTL 600000`);
  waiter.send("LOCK stock OWNER bob WAIT 600000");
  const healthy = await createHealthyTopics(client);
  const problems = await createProblems(client);
  const { page, faults } = await open(`http://127.0.0.1:${node.admin}/`);
  await problemsComeFirst(page, problems);
  for (const topic of healthy) assert.doesNotMatch((await rowOf(page, "topics", topic)).State, /late|worker|dead/);
  await noTableScrollsSidewaysOnAPhone(page);
  await theSummaryLinksToJobs(page, problems);
  await theSummaryLinksToTables(page);
  await theFilterHidesOnlyRows(page);

  await addLongerTopics(client, 6);
  await page.mouse.move(0, 0);
  await page.reload();
  await problemsComeFirst(page, problems);
  assert.doesNotMatch(await page.innerText("#verdict"), /unchecked/);
  await rowsStayUnderThePointer(page, client, problems);
  await theSummaryLinksToUnnamedTopics(page, client);

  await addLongerTopics(client, 5);
  await sees(page, "#verdict", "the shortest may be unchecked");
  await page.fill("#filter", problems.stuck);
  await sees(page, "#verdict", /no worker in .*“\{app\}/);
  await page.fill("#filter", "rejected");
  await failuresLinkToTheirDeadLetters(page, client);
  assert.deepEqual(faults, []);
}
