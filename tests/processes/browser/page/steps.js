// The scenario of an operator who wants to know where a job with steps stands.

import assert from "node:assert/strict";
import { follow, MARKUP, sees, visit } from "./pages.js";

export async function stepsLeadToChildrenAndBack(page, client) {
  const [id] = await client.ask("PUB {flow}orders x");
  await client.askAll("FETCH {flow}orders");
  const delivery = `{flow}orders ${id}@1`;
  const [, child] = await client.ask(
    `QSTEP ${delivery} "${MARKUP}" 'json:"${MARKUP}"'`,
    `PUB {flow}labels x PARENT ${delivery} label`,
    `QWAIT ${delivery} CHILDREN label`,
  );
  await visit(page, `topic=${encodeURIComponent("{flow}orders")}&state=delayed&id=${id}`);
  await sees(page, "#jobs", "waits for its children");
  await sees(page, "#job", `"${MARKUP}"`);
  await sees(page, "#job", /awaited\s+label\s+child/);
  assert.equal(await page.locator("main img, main script").count(), 0);
  await follow(page, /^label$/);
  await sees(page, "#job h3", `Job ${child}`);
  await client.askAll("FETCH {flow}labels");
  await follow(page, `{flow}orders ${id}`);
  await client.ask(`NACK {flow}labels ${child} DEAD REASON "no printer"`);
  await sees(page, "#job", /failed\s+label.*no printer/);
}
