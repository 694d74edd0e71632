// The scenario of a support engineer who copies text from a job into the search, and walks through the hits.

import assert from "node:assert/strict";
import { follow, inspect, open, sees, until, visit } from "./pages.js";
import { Client, times } from "./support.js";

/** Copies the text of an element with the keyboard, and searches for it. */
async function paste(page, selector, field) {
  await page.locator(selector).first().evaluate((shown) => getSelection().selectAllChildren(shown));
  await page.keyboard.press("Control+C");
  await follow(page, "Find jobs");
  await page.waitForSelector("#finder-name:focus");
  await page.focus(`#finder-${field}`);
  await page.keyboard.press("Control+V");
  await page.keyboard.press("Enter");
  await sees(page, "#finder-notes", "Found");
  assert.match(await page.innerText("#finder-notes"), /Found 1 job/, await page.inputValue(`#finder-${field}`));
}

async function copiedTextFindsItsJob(page, client) {
  const name = "CORP\\nancy 山田\u3000太郎 9\u00a0€ Donau\u00adschiff 👩\u200d💻";
  const body = JSON.stringify({ to: name, lines: [1, { price: "1\u202f299" }] });
  const reason = `Fehler für ${name}\r\n\tin Zeile 7\u202e`;
  const id = await client.deadLetter("mail", `${JSON.stringify(body)} NAME ${JSON.stringify(name)}`, reason);
  const fields = { "pre.body": "contains", "pre:has-text('Fehler')": "contains", ".name:has-text('CORP')": "name" };
  for (const [selector, field] of Object.entries(fields)) {
    await visit(page, `topic=mail&job=${id}`);
    await sees(page, "#job pre", "Fehler");
    await paste(page, `#job ${selector}`, field);
  }
  assert.equal(await page.textContent("#hits .name:has-text('CORP')"), name);
}

const isWhole = (shown) => shown.scrollWidth <= shown.clientWidth + 1 && shown.getBoundingClientRect().right <= 360;

async function aPhoneShowsTheReason(page, client) {
  await client.deadLetter("sms", "x", `GatewayError: ${"the number is not reachable, ".repeat(4)}`);
  await page.setViewportSize({ width: 360, height: 740 });
  for (const [place, lists] of [["search=1&topics=sms", ["#hits"]], ["topic=sms&state=dead", ["#jobs", "#reasons"]]]) {
    await visit(page, place);
    for (const list of lists) {
      const reason = page.locator(`${list} .preview`, { hasText: "GatewayError" });
      assert(await reason.evaluate(isWhole), list);
    }
  }
  await inspect(page, "reason");
}

async function goingBackFindsThePlace(page, client) {
  const ids = await client.ask(...times(100, () => "PUB many x"));
  await visit(page, "search=1&topics=many");
  const hit = page.getByRole("link", { name: `many ${ids[20]}`, exact: true });
  await hit.evaluate((opener) => opener.scrollIntoView({ block: "center" }));
  const { y } = await hit.boundingBox();
  await hit.click();
  await sees(page, "#job", ids[20]);
  await page.goBack();
  await until(async () => {
    assert(await hit.evaluate((opener) => opener === document.activeElement));
    assert(Math.abs((await hit.boundingBox()).y - y) < 2);
  });
}

export async function pasteShownText(node) {
  const client = await Client.connect(node.client);
  const { page, faults } = await open(`http://127.0.0.1:${node.admin}/`);
  await copiedTextFindsItsJob(page, client);
  await aPhoneShowsTheReason(page, client);
  await goingBackFindsThePlace(page, client);
  assert.deepEqual(faults, []);
}
