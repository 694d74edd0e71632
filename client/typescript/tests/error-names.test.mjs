// Errors keep their names in a bundle, whose classes have other names.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { test } from "node:test";
import * as quorate from "quorate";

/** Loads a module as a minifier leaves it: each class is named Xn. */
function loadRenamed(path) {
  const url = new URL(path, import.meta.url);
  const source = readFileSync(url, "utf8").replace(/^class (\w+)/gm, "const $1 = class Xn");
  assert.match(source, /class Xn/);
  const exports = {};
  new Function("exports", "require", source)(exports, createRequire(url));
  return exports;
}

test("each error keeps its name when its class is renamed", () => {
  const renamed = { ...loadRenamed("../dist/errors.js"), ...loadRenamed("../dist/worker/errors.js") };
  const names = Object.keys(quorate).filter((name) => quorate[name].prototype instanceof Error);
  assert(names.includes("InDoubtError"));
  for (const name of names) {
    const error = new renamed[name](1);
    assert.deepEqual([error.name, error.constructor.name], [name, name]);
  }
});

test("the subclass of an application has its own name", () => {
  class PaymentError extends quorate.InDoubtError {}
  assert.equal(new PaymentError("why").name, "PaymentError");
});
