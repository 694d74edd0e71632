// Each action with several groups, with children, and on several shards. Commands check what it has
// reached.

import assert from "node:assert/strict";
import { answer, follow, inspect, lists, open, press, sees, until, visit } from "./pages.js";
import { Client, times } from "./support.js";

const show = (page, place) => visit(page, String(new URLSearchParams(place)));

/** Returns the state of a job in each group that has it. */
async function statesOf(client, topic, id) {
  const reply = await client.askAll(`QGET ${topic} ${id}`);
  return Object.fromEntries([...reply.matchAll(/group: (\w+).*?state: (\w+)/gs)].map((match) => match.slice(1)));
}

async function expectStates(client, topic, ids, expected) {
  for (const id of ids) assert.deepEqual(await statesOf(client, topic, id), expected, `${topic} ${id}`);
}

/** Publishes jobs to a new topic, and brings them into a state in each group. Returns their first ids. */
async function jobsIn(client, topic, states, amount = 1, options = "") {
  await client.ask(...Object.keys(states).map((group) => `GROUPADD ${topic} ${group}`));
  if (!states.default) await client.ask(`GROUPDEL ${topic} default`);
  const ids = await client.ask(...times(amount, () => `PUB ${topic} x ${options}`));
  for (const [group, state] of Object.entries(states)) {
    if (state === "ready") continue;
    await client.askAll(`FETCH ${topic} GROUP ${group} COUNT ${amount} LEASE 600000`);
    const how = state === "dead" ? "DEAD" : "DELAY 3600000";
    await client.ask(...ids.map((id) => `NACK ${topic} ${id} GROUP ${group} ${how} REASON ${group}-failed`));
  }
  await expectStates(client, topic, ids.slice(0, 1), states);
  return ids;
}

async function oneJobIsRetriedInOneGroup(page, client, tag) {
  for (const [name, place, button] of [
    ["open", (id) => ({ state: "dead", group: "billing", id }), "#job button:has-text('Retry')"],
    ["row", () => ({ state: "dead" }), "#jobs tr:has-text('billing') button"],
    ["whole", (id) => ({ state: "dead", id }), "#job button:has-text('Retry in billing')"],
    ["page", (job) => ({ job }), "#job button:has-text('Retry in billing')"],
  ]) {
    const topic = `${tag}${name}`;
    const [id] = await jobsIn(client, topic, { billing: "dead", audit: "dead", mail: "delayed" });
    await show(page, { topic, ...place(id) });
    await sees(page, "#topic-name", topic);
    await page.locator(button).waitFor();
    if (name === "whole") await inspect(page, "groups");
    await page.click(button);
    await sees(page, "#outcome", `Job ${id} in the group “billing” of “${topic}” is ready again.`);
    await expectStates(client, topic, [id], { billing: "ready", audit: "dead", mail: "delayed" });
  }
  const topic = `${tag}shared`;
  const [id] = await jobsIn(client, topic, { billing: "delayed", audit: "delayed", mail: "dead" });
  await show(page, { topic, state: "delayed" });
  await lists(page, [id]);
  await press(page, `Retry in audit: job ${id}`);
  await sees(page, "#outcome", `in the group “audit” of “${topic}”`);
  await expectStates(client, topic, [id], { billing: "delayed", audit: "ready", mail: "dead" });
}

/** Presses a button for all jobs of a list, and checks that its question and its report name the same place. */
async function actOnAll(page, place, verb, jobs, where) {
  await show(page, place);
  await until(async () => {
    const { search } = JSON.parse(await page.locator("#search-actions button").last().getAttribute("data-action"));
    assert.deepEqual(search, place);
  });
  const question = await answer(page, `${verb} all`, true);
  assert(question.startsWith(`${verb} ${jobs} ${where} “${place.topic}”?`), question);
  const amount = parseInt(jobs, 10);
  await sees(page, "#outcome.good", `${amount} of ${amount} jobs ${where} “${place.topic}”.`);
}

async function allJobsOfAListAreRetried(page, client, tag) {
  const topic = `${tag}delays`;
  const states = { billing: "delayed", audit: "delayed", tax: "delayed", mail: "dead" };
  const ids = await jobsIn(client, topic, states, 3);
  await actOnAll(page, { topic, state: "delayed", group: "billing" }, "Retry", "3 delayed jobs", "in the group “billing” of");
  await expectStates(client, topic, ids, { ...states, billing: "ready" });
  const withReason = "3 delayed jobs with the reason “tax-failed”";
  await actOnAll(page, { topic, state: "delayed", reason: "tax-failed" }, "Retry", withReason, "in the group “tax” of");
  await expectStates(client, topic, ids, { ...states, billing: "ready", tax: "ready" });

  const both = `${tag}both`;
  const others = await jobsIn(client, both, { audit: "delayed", billing: "delayed", mail: "dead" }, 2);
  const where = "in the groups “audit” (2) and “billing” (2) of";
  await actOnAll(page, { topic: both, state: "delayed" }, "Retry", "4 delayed jobs", where);
  await expectStates(client, both, others, { audit: "ready", billing: "ready", mail: "dead" });
}

async function removalsReachTheGroupsThatTheyName(page, client, tag) {
  const topic = `${tag}removals`;
  const states = { billing: "dead", audit: "ready", mail: "dead" };
  const kept = await jobsIn(client, topic, states, 2, "TENANT kept");
  await client.askAll(`FETCH ${topic} GROUP audit COUNT 2 LEASE 600000`);
  const ids = await jobsIn(client, topic, states, 2, "TENANT acme");
  const place = { topic, state: "dead", group: "billing", tenant: "acme" };
  await actOnAll(page, place, "Remove", "2 dead jobs of the tenant “acme”", "from the group “billing” of");
  await expectStates(client, topic, ids, { audit: "ready", mail: "dead" });
  // A job that has returned has an id for one group only.
  await client.ask(`QRETRY ${topic} ${ids.join(" ")}`);
  const ofMail = "2 ready jobs of the group “mail”";
  await actOnAll(page, { topic, state: "ready", group: "mail" }, "Remove", ofMail, "from all groups of");
  await expectStates(client, topic, ids, {});
  await expectStates(client, topic, kept, { ...states, audit: "leased" });

  await show(page, { topic: `${topic}.dlq`, id: kept[0] });
  await sees(page, "#states [aria-current]", "Dead");
  assert.match(await answer(page, "Remove from all groups", true), /from the groups “billing” and “mail” of/);
  await sees(page, "#outcome", "was removed");
  await expectStates(client, topic, [kept[0]], { audit: "leased" });
  await show(page, { topic, job: kept[1] });
  await sees(page, "#job h3", kept[1]);
  assert.match(await answer(page, "Remove from all groups", true), /from the groups “audit”, “billing”, and “mail”/);
  await sees(page, "#job .badge", "removed");
  await expectStates(client, topic, [kept[1]], {});
}

async function pausesNameTheirGroups(page, client, tag) {
  const topic = `${tag}pauses`;
  const [id] = await jobsIn(client, topic, { billing: "ready", audit: "ready" }, 1, "TENANT acme");
  const waits = async () => (await client.askAll(`QGET ${topic} ${id}`)).match(/(?<=waits_for: )\w+/g).slice(0, 2);
  await show(page, { topic, group: "billing" });
  await press(page, "Pause in all groups: tenant “acme”");
  await sees(page, "#outcome", "The tenant “acme” in all groups is paused.");
  assert.deepEqual(await waits(), ["tenant_pause", "tenant_pause"]);
  await inspect(page, "tenant-pause");
  await press(page, "Pause topic");
  await sees(page, "#outcome", "with all its groups is paused");
  assert.deepEqual(await waits(), ["pause", "pause"]);
  await press(page, "Resume: group “billing”");
  await sees(page, "#outcome", "was resumed. Its paused tenants stay paused.");
  await press(page, "Resume in all groups: tenant “acme”");
  await sees(page, "#outcome", "The group “audit” stays paused.");
  assert.deepEqual(await waits(), ["worker", "pause"]);
}

/** A parent that has a dead and an open child. It is dead in the group audit. */
async function family(client, topic, end) {
  const [parent] = await jobsIn(client, topic, { default: "ready", audit: "dead" });
  const [children, delivery] = [`${topic}-children`, `${topic} ${parent}@1`];
  await client.askAll(`FETCH ${topic} LEASE 600000`);
  const dead = await client.deadLetter(children, `x PARENT ${delivery} first`, "no printer");
  const [running] = await client.ask(`PUB ${children} x PARENT ${delivery} second`);
  await client.ask(end === "dead" ? `NACK ${delivery} DEAD` : `QWAIT ${delivery} CHILDREN second`);
  const childStates = async () => [await statesOf(client, children, dead), await statesOf(client, children, running)];
  return { parent, childStates: async () => (await childStates()).map((states) => states.default) };
}

async function childrenChangeOnlyIfThatIsSaid(page, client, tag) {
  let topic = `${tag}retried`;
  let { parent, childStates } = await family(client, topic, "dead");
  await show(page, { topic, state: "dead", group: "audit" });
  await press(page, `Retry: job ${parent} in group “audit”`);
  await sees(page, "#outcome", "is ready again");
  assert.deepEqual(await childStates(), ["dead", "ready"]);
  await show(page, { topic, state: "dead" });
  await sees(page, "#jobs", "default");
  assert.match(await answer(page, `Retry: job ${parent}`, true), /Its failed children run again too/);
  await sees(page, "#outcome", "In total, 2 jobs changed.");
  assert.deepEqual(await childStates(), ["ready", "ready"]);
  await show(page, { topic: `${topic}-children` });
  await sees(page, "#states", "Ready 2");
  assert.match(await answer(page, "Remove all", false), /The parent of 2 jobs sees the removal as a failed child/);

  for (const [name, button, text, expected, shown] of [
    ["alone", "Remove from all", /not removed: 1 unfinished, 1 failed/, ["dead", "ready"], /was open\s+second/],
    ["together", "Remove with children", /unfinished and dead children/, [undefined, undefined], /removed\s+second/],
  ]) {
    topic = `${tag}${name}`;
    ({ parent, childStates } = await family(client, topic, "waiting"));
    await show(page, { topic, job: parent });
    await sees(page, "#job", /awaited\s+second/);
    assert.match(await answer(page, button, true), text);
    await sees(page, "#outcome", name === "alone" ? text : "In total, 3 jobs changed.");
    await sees(page, "#job", shown);
    assert.deepEqual(await childStates(), expected);
  }
}

async function waitingJobsAreOnlyWoken(page, client, tag) {
  const topic = `${tag}approvals`;
  const ids = await jobsIn(client, topic, { default: "ready", audit: "delayed" }, 3);
  await client.askAll(`FETCH ${topic} COUNT 3`);
  await client.ask(...ids.map((id) => `QWAIT ${topic} ${id}@1 SIGNAL approval`));
  await show(page, { topic, job: ids[0] });
  const value = JSON.stringify("ü".repeat(35_000));
  await answer(page, "Send signal", value);
  await sees(page, "#outcome", "was sent");
  await answer(page, "Send message", value);
  await sees(page, "#outcome", "The message was sent");
  assert.equal((await client.askAll(`QSTEPS ${topic} ${ids[0]} MAXBODY 0`)).match(/size: 70007/g).length, 2);
  await expectStates(client, topic, [ids[0]], { default: "ready", audit: "delayed" });
  await answer(page, "Send message", JSON.stringify("x".repeat(1_100_000)));
  await sees(page, "#outcome.bad", /Nothing was changed: \w/);

  await show(page, { topic, state: "delayed", group: "default" });
  await lists(page, ids.slice(1));
  const warning = /only wakes 2 jobs waiting for a signal.*waits again/;
  assert.match(await answer(page, "Retry all", true), warning);
  await sees(page, "#outcome.warning", warning);
  await expectStates(client, topic, ids, { default: "ready", audit: "delayed" });
}

async function aFailedBatchIsShownInAnotherView(page, client) {
  const ids = await jobsIn(client, "batches", { default: "delayed" }, 250);
  const hasLeft = Promise.withResolvers();
  let requests = 0;
  await page.route(/page\/action/, async (route) => {
    if (++requests === 1) return route.continue();
    await hasLeft.promise;
    await route.fulfill({ json: { error: "the node is full", code: "OOM" } });
  });
  await show(page, { topic: "batches", state: "delayed" });
  await sees(page, "#states", "250");
  await answer(page, "Retry all", true);
  await sees(page, "#outcome", "Retried 200 of 250");
  await follow(page, "Cluster");
  await page.locator("#cluster").waitFor();
  hasLeft.resolve();
  await sees(page, "#outcome.bad", /Retried 200 of 250 jobs in “batches”.*the node is full/);
  const { y, height } = await page.locator("#outcome").boundingBox();
  assert(y >= 0 && y + height <= page.viewportSize().height, "the error is on the screen");
  await page.unrouteAll();
  await expectStates(client, "batches", [ids[200]], { default: "delayed" });
}

async function aHiddenRefusalIsReported(page, client) {
  const topic = "{held}orders";
  const held = await family(client, topic, "dead");
  await client.askAll(`FETCH ${topic}.dlq COUNT 9 LEASE 600000`);
  const [second] = await client.ask(`PUB ${topic} x`);
  await client.askAll(`FETCH ${topic}`);
  await client.deadLetter("{held}more", `x PARENT ${topic} ${second}@1 first`, "no printer");
  await client.ask(`NACK ${topic} ${second} DEAD`);
  await show(page, { topic, state: "dead", group: "default" });
  await lists(page, [held.parent, second]);
  await answer(page, "Retry all", true);
  await sees(page, "#outcome.warning", /Retried 1 of 2 jobs.*In total, 2 jobs changed/);
  assert.deepEqual(await held.childStates(), ["dead", "ready"]);
}

async function theHistoryShowsRemovals(page, client) {
  await client.ask(...["{h}letters", "{h}parents", "{h}parents-children"].map((to) => `QSET ${to} HISTORY 100 3600000`));
  const letter = await client.deadLetter("{h}letters", "x", "no printer");
  const { parent } = await family(client, "{h}parents", "waiting");
  await client.ask(`QREMOVE {h}letters ${letter}`, `QREMOVE {h}parents ${parent} DEADCHILDREN`);
  await show(page, { topic: "{h}letters", job: letter });
  await sees(page, "#job .part", /^removed\s+This job has left the topic/);
  await show(page, { topic: "{h}parents", job: parent });
  await sees(page, "#job", /removed\s+second/);
  await inspect(page, "removed");
}

export async function checkScopes(node) {
  const client = await Client.connect(node.client);
  const { page, faults } = await open(`http://127.0.0.1:${node.admin}/`);
  // These tags belong to different shards, and no action names the jobs of the topics "others".
  const tags = ["{a}", "{b}"];
  assert.match(await client.askAll(`RENAME ${tags.join(" ")}`), /shard/i);
  const bystanders = [];
  for (const tag of tags) bystanders.push(await jobsIn(client, `${tag}others`, { billing: "dead", audit: "delayed" }));
  for (const tag of tags) {
    await oneJobIsRetriedInOneGroup(page, client, tag);
    await allJobsOfAListAreRetried(page, client, tag);
    await removalsReachTheGroupsThatTheyName(page, client, tag);
    await pausesNameTheirGroups(page, client, tag);
    await childrenChangeOnlyIfThatIsSaid(page, client, tag);
    await waitingJobsAreOnlyWoken(page, client, tag);
  }
  for (const [at, tag] of tags.entries()) {
    await expectStates(client, `${tag}others`, bystanders[at], { billing: "dead", audit: "delayed" });
  }
  await aFailedBatchIsShownInAnotherView(page, client);
  await aHiddenRefusalIsReported(page, client);
  await theHistoryShowsRemovals(page, client);
  assert.deepEqual(faults, []);
}
