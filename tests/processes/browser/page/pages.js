// Opens and reads pages for the scenarios.

import assert from "node:assert/strict";
import { launchBrowser } from "./support.js";

const { SCREENSHOTS } = process.env;

export const MARKUP = "<img src=x onerror=alert(1)><script>alert(2)</script>";

export const browser = await launchBrowser();

/** Opens a page. `faults` collects script errors, violations of the policy and foreign requests. */
export async function open(url, options = {}) {
  const page = await (await browser.newContext(options)).newPage();
  page.setDefaultTimeout(60_000);
  const faults = [];
  page.on("pageerror", (error) => faults.push(error.message));
  page.on("dialog", (dialog) => /confirm|prompt/.test(dialog.type()) || faults.push(`dialog ${dialog.message()}`));
  page.on("console", (message) => /Content Security|Trusted/.test(message.text()) && faults.push(message.text()));
  page.on("request", (request) => {
    const method = request.url().includes("/page/action?") ? "POST" : "GET";
    if (request.method() !== method || !request.url().startsWith(url)) faults.push(request.url());
  });
  page.on("requestfailed", (request) => console.error(request.url(), request.failure().errorText));
  await page.goto(url);
  return { page, faults };
}

export const sees = (page, selector, text) => page.locator(selector, { hasText: text }).first().waitFor();
export const press = (page, name) => page.getByRole("button", { name }).last().click();
export const follow = (page, name) => page.getByRole("link", { name }).first().click();
export const visit = (page, fragment) => page.evaluate((hash) => (location.hash = hash), fragment);

/** Presses a button, and returns its question. `reply` is false to dismiss it, or the text for a prompt. */
export async function answer(page, name, reply) {
  const close = (dialog) => (reply ? dialog.accept(String(reply)) : dialog.dismiss());
  const [dialog] = await Promise.all([
    page.waitForEvent("dialog").then(async (dialog) => (await close(dialog), dialog)),
    press(page, name),
  ]);
  return dialog.message();
}

/**
 * Checks that the page fits a phone, and that no text has become markup. With the variable SCREENSHOTS, it saves
 * pictures of the page in this directory.
 */
export async function inspect(page, name) {
  for (const width of [360, 1280]) {
    await page.setViewportSize({ width, height: 900 });
    if (SCREENSHOTS) await page.screenshot({ path: `${SCREENSHOTS}/${name}-${width}.png`, fullPage: true });
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width, name);
  }
  assert.equal(await page.locator("main img, main script").count(), 0);
}

export const lists = (page, ids) =>
  until(async () => assert.deepEqual(await page.locator("#jobs td:first-child a").allInnerTexts(), ids));

/** Returns the texts of the first row that has `text`, by the titles of their columns. */
export async function rowOf(page, id, text) {
  await sees(page, `#${id} tbody tr`, text);
  const rows = await page.locator(`#${id} table`).evaluate((table) =>
    [...table.rows].map((row) => [...row.cells].map((cell) => cell.textContent.trim())),
  );
  const cells = rows.slice(1).find((row) => row.join(" ").includes(text));
  return Object.fromEntries(rows[0].map((title, at) => [title, cells[at]]));
}

export async function until(check) {
  const deadline = Date.now() + 60_000;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}
