// The scenario of a viewer whose user is removed, and who then changes the user. It answers the browser's login
// dialogs itself, so that it sees each of them.

import assert from "node:assert/strict";
import { browser, follow, sees } from "./pages.js";
import { Client } from "./support.js";

export async function loseTheLogin(node, password) {
  const page = await (await browser.newContext({ ignoreHTTPSErrors: true })).newPage();
  page.setDefaultTimeout(60_000);
  const [session, users, dialogs] = [await page.context().newCDPSession(page), ["ann", "admin", "bob"], []];
  // A navigation cancels the polls of the page before.
  const proceed = ({ requestId }) => session.send("Fetch.continueRequest", { requestId }).catch(() => {});
  session.on("Fetch.requestPaused", proceed);
  session.on("Fetch.authRequired", ({ requestId, request }) => {
    dialogs.push(new URL(request.url).pathname);
    const authChallengeResponse = { response: "ProvideCredentials", username: users.shift(), password };
    session.send("Fetch.continueWithAuth", { requestId, authChallengeResponse });
  });
  await session.send("Fetch.enable", { handleAuthRequests: true });
  await page.goto(`https://localhost:${node.admin}/`);
  await sees(page, "#identity", "user ann");
  const admin = await Client.connect(node.client);
  await admin.ask(`AUTH admin ${password}`, "ACL DELUSER ann", `ACL SETUSER bob on >${password} ~* +@all`);
  await sees(page, "#offline", "the user or the password is wrong");
  await follow(page, "Log in");
  await sees(page, "#identity", "user admin");
  await follow(page, "Change user");
  await sees(page, "#identity", "user bob");
  assert.deepEqual(dialogs, ["/", "/login", "/login"]);
}
