// Sorts the table of topics, and keeps its rows in place while the pointer is on it.

import { lacksWorker } from "./attention.js";
import { byId } from "./view.js";

/** @typedef {import("./attention.js").Queue} Queue */
/** @typedef {import("./data.d.ts").Topic} Topic */

const RANKS = { late: 0, deadLetters: 1, withoutWorker: 2, withJobs: 3, empty: 4 };
/** A topic without a problem moves down only after this time. Otherwise each short job would move its row twice. */
const RANK_KEPT_MS = 30_000;

/** @type {Map<string, { rank: number, atMs: number }>} */
let ranks = new Map();
/** @type {string[]} */
let shownNames = [];
let shownFilter = "";
let hasPointer = false;

byId("topics").addEventListener("pointerenter", () => (hasPointer = true));
byId("topics").addEventListener("pointerleave", () => (hasPointer = false));

/** @type {(queue: Queue, before: Topic | undefined) => number} */
function rankOf({ topic, problems }, before) {
  if (problems.some(({ kind }) => !["dead letters", "unread messages"].includes(kind))) return RANKS.late;
  if (problems.length > 0) return RANKS.deadLetters;
  if (topic.groups.some(lacksWorker)) return RANKS.withoutWorker;
  const hadJobs = before !== undefined && topic.published > before.published;
  return topic.messages > 0 || hadJobs ? RANKS.withJobs : RANKS.empty;
}

/** @type {(queue: Queue, before: Topic | undefined) => { rank: number, atMs: number }} */
function stableRank(queue, before) {
  const current = { rank: rankOf(queue, before), atMs: performance.now() };
  const earlier = ranks.get(queue.topic.topic);
  if (!earlier || earlier.rank <= RANKS.deadLetters) return current;
  return earlier.rank < current.rank && current.atMs - earlier.atMs < RANK_KEPT_MS ? earlier : current;
}

/**
 * Takes the queues in the order of their names, and returns the names of the rows. While the pointer is on the table,
 * these include topics that have left the list.
 * @type {(queues: Queue[], filter: string, before: Map<string, Topic>) => string[]}
 */
export function rowOrder(queues, filter, before) {
  ranks = new Map(queues.map((queue) => [queue.topic.topic, stableRank(queue, before.get(queue.topic.topic))]));
  /** @type {(queue: Queue) => number} */
  const rank = ({ topic }) => ranks.get(topic.topic)?.rank ?? RANKS.empty;
  // Topics of about the same length keep their order.
  /** @type {(queue: Queue) => number} */
  const magnitude = ({ topic }) => String(Math.max(topic.messages, 10)).length;
  const sorted = queues.toSorted((a, b) => rank(a) - rank(b) || magnitude(b) - magnitude(a));
  const names = sorted.map(({ topic }) => topic.topic);
  if (hasPointer && filter === shownFilter) return [...new Set([...shownNames, ...names])];
  shownNames = names;
  shownFilter = filter;
  return names;
}

/**
 * Runs an update of the summary above the table. A longer or shorter summary would move all rows.
 * @type {(update: () => void) => void}
 */
export function keepTableInPlace(update) {
  const top = () => byId("topics").getBoundingClientRect().top;
  const topBefore = top();
  const summary = byId("summary");
  summary.style.minHeight = hasPointer ? `${summary.getBoundingClientRect().height}px` : "";
  update();
  if (hasPointer) scrollBy(0, top() - topBefore);
}
