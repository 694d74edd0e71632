// A reporter for `node --test` that writes a line of JSON for each test at the top of a file.

import { basename } from "node:path";
import { inspect } from "node:util";

export default async function* report(events) {
  let failures = [];
  for await (const { type, data } of events) {
    if (type === "test:fail") failures.push(`${data.name}\n${inspect(data.details.error.cause ?? data.details.error)}`);
    if ((type !== "test:pass" && type !== "test:fail") || data.nesting > 0 || data.skip) continue;
    // Node.js reports a file as a test if its process fails, or if it has no test.
    const isFile = basename(data.name) === basename(data.file ?? data.name);
    if (isFile && type === "test:pass") continue;
    const failure = type === "test:fail" ? failures.join("\n") : null;
    const name = `${basename(data.file ?? "")}: ${data.name}`;
    const seconds = data.details.duration_ms / 1000;
    yield `${JSON.stringify({ name, test: isFile ? null : data.name, seconds, failure })}\n`;
    failures = [];
  }
}
