// Shows what takes the memory and the disk of this node, and its largest topics.

import { link } from "./routes.js";
import { element, hasFailed, line, muted, name, note, sentence, show, size, table } from "./view.js";

/** @typedef {import("./data.d.ts").Data} Data */
/** @typedef {import("./data.d.ts").Parts} Parts */

/** @type {(parts: Parts) => number} */
const total = (parts) => Object.values(parts).reduce((sum, bytes) => sum + bytes, 0);

/** @type {(parts: Parts) => string} */
const largest = (parts) => Object.entries(parts).reduce((a, b) => (b[1] > a[1] ? b : a))[0];

/** @type {(parts: Parts, kind: string) => import("./view.js").Content} */
function share(parts, kind) {
  const bytes = parts[kind];
  if (bytes === undefined) return muted("–");
  const meter = element("meter", "");
  meter.setAttribute("value", (bytes / (total(parts) || 1)).toFixed(3));
  meter.setAttribute("aria-hidden", "true");
  return line(size(bytes), meter);
}

const KINDS = "keys jobs steps names events locks log clients cache reserve unused other".split(" ");

/** @type {(data: Data) => void} */
export function showUsage({ status, largest_topics: topics }) {
  if (hasFailed(status)) {
    for (const id of ["usage", "largest"]) show(id, note("Not available."));
    return;
  }
  const { memory_usage: memory, disk_usage: disk } = status;
  const kinds = KINDS.filter((kind) => memory[kind] || disk[kind]);
  const rows = kinds.map((kind) => [kind, share(memory, kind), share(disk, kind)]);
  const limit = status.memory_limit_bytes === null ? "" : ` of ${size(status.memory_limit_bytes)}`;
  show("usage-total", `of this node: ${size(total(memory))}${limit} in memory, ${size(total(disk))} on disk`);
  const warnings = status.capacity_warnings.map((text) => element("p", "warning", sentence(text)));
  show("usage", ...warnings, table(["Kind", "#Memory", "#Disk"], rows));
  const cells = (/** @type {Parts} */ parts) => [size(total(parts)), muted(largest(parts))];
  const topicRows = topics.map((row) => [
    link({ topic: row.topic }, name(row.topic)),
    ...cells(row.memory_usage),
    ...cells(row.disk_usage),
  ]);
  const keys = topics.map((row) => row.topic);
  const titles = ["Topic", "#Memory", "Mostly", "#Disk", "Mostly"];
  const none = note("No topic is large, or your user cannot read all topics.");
  show("largest", topics.length > 0 ? table(titles, topicRows, keys) : none);
}
