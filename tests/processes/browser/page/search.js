// The scenario of a support engineer who finds jobs among many, and steers tenants.

import assert from "node:assert/strict";
import { answer, follow, lists, MARKUP, press, rowOf, sees, until, visit } from "./pages.js";
import { times } from "./support.js";

async function search(page, fields) {
  for (const [name, value] of Object.entries(fields)) await page.fill(`#search-${name}`, value);
  await page.keyboard.press("Enter");
}

export async function deadLettersAreFoundAndRetriedTogether(page, client) {
  const ids = [];
  for (let order = 1000; order < 1300; order++) {
    const reason = order % 10 ? `Timeout\nline ${order}` : order % 20 ? "Timeout again" : `KeyError: ${MARKUP}`;
    ids.push(await client.deadLetter("shop", `Order-${order} KEY o${order} TENANT t${order % 3}`, reason));
  }
  await visit(page, "");
  await page.fill("#filter", "shop");
  await sees(page, "#verdict", /30\d dead letters in “shop”/);
  assert.equal((await rowOf(page, "topics", "shop"))["Dead letters"], "300");
  await visit(page, "topic=shop&state=dead");
  assert.deepEqual(await rowOf(page, "reasons", "Timeout"), { Jobs: "270", "First line": "Timeout" });
  assert.equal((await rowOf(page, "reasons", MARKUP)).Jobs, "15");
  for (const fields of [{ contains: " order-1277 " }, { contains: "", key: "o1277" }, { key: "", contains: "LINE 1277" }]) {
    await search(page, fields);
    await lists(page, [ids[277]]);
  }
  const row = await rowOf(page, "jobs", "Order-1277");
  assert.deepEqual([row.Tenant, row.Key], ["t2", "o1277"]);
  await search(page, { tenant: "t1" });
  await sees(page, "#jobs", "No dead job matches");
  await follow(page, "Clear");
  await page.getByRole("link", { name: "Timeout", exact: true }).click();
  await sees(page, "#search-actions", "only the reason");
  await page.fill("#search-tenant", "t0");
  await press(page, "Remove all");
  await until(async () => assert.equal((await rowOf(page, "reasons", "Timeout")).Jobs, "90"));
  const question = "Remove 90 dead jobs of the tenant “t0” and with the reason “Timeout” from “shop”?";
  assert.equal(await answer(page, "Remove all", false), `${question} This cannot be undone.`);
  await search(page, { tenant: "" });
  await until(async () => assert.equal((await rowOf(page, "reasons", "Timeout")).Jobs, "270"));
  assert.equal(await answer(page, "Retry all", true), "Retry 270 dead jobs with the reason “Timeout” in “shop”?");
  await sees(page, "#outcome", "Retried 270 of 270 jobs in “shop”.");
  await follow(page, "Clear");
  await follow(page, /^KeyError/);
  await sees(page, "#search-actions", MARKUP);
  assert.equal(await page.locator("main img, main script").count(), 0);
  await answer(page, "Remove all", true);
  await sees(page, "#outcome", "Removed 15 of 15 jobs from “shop”.");
  assert.match(await client.askAll("QINFO shop.dlq"), /messages: 15\b/);
  assert.match(await client.askAll("QINFO shop"), /messages: 270\b/);
  await visit(page, "topic=shpo");
  await sees(page, "#groups", "This topic is unknown");
}

export async function tenantsSayWhyTheyWait(page, client) {
  const tenant = `${MARKUP}*\\xff`;
  await client.ask(`PUB exports x TENANT "${tenant}"`, "QSET exports TENANT * MAXLEASED 1 RATE 5 60000");
  await client.ask(...times(3, () => "PUB exports x TENANT acme"));
  await visit(page, "topic=exports");
  await press(page, `Pause: tenant “${tenant}”`);
  await sees(page, "#tenants .badge", "paused");
  assert.equal((await client.askAll("FETCH exports COUNT 9 LEASE 600000 FULL")).match(/tenant/g).length, 1);
  await until(async () => {
    const { Tenant, Ready, Leased, Limits } = await rowOf(page, "tenants", "acme");
    assert.deepEqual([Tenant, Ready, Leased, Limits], ["acme at concurrency limit", "2", "1", "5 in 1 min · 1 at a time"]);
  });
  await sees(page, "#jobs tr", /waits for a running job of its tenant.*acme/);
  await page.setViewportSize({ width: 360, height: 740 });
  assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360);
  await page.setViewportSize({ width: 1280, height: 720 });
  await follow(page, tenant);
  await until(async () => assert.equal(await page.locator("#jobs tbody tr").count(), 1));
  await sees(page, "#jobs", "waits for the end of its tenant’s pause");
  assert.equal(await page.inputValue("#search-tenant"), tenant);
  await press(page, "Resume: tenant");
  await sees(page, "#jobs", "waits for a worker");
}
