// Shows the problems that the node has found, and assigns them to the rows of the topics.

import { keyed } from "./patch.js";
import { link } from "./routes.js";
import { element, hasFailed, quoted } from "./view.js";

/** @typedef {import("./data.d.ts").Data} Data */
/** @typedef {import("./data.d.ts").Group} Group */
/** @typedef {import("./data.d.ts").Topic} Topic */
/** @typedef {import("./view.js").Content} Content */
/** @typedef {{ kind: string, place: import("./routes.js").Place }} Mark */
/**
 * A topic together with its dead letters.
 * @typedef {{ topic: Topic, deadLetters: number, problems: Mark[] }} Queue
 */

/** The tables highlight a wait of this length, as `LATE_MS` of the problems does. */
export const LATE_MS = 30_000;

/**
 * For each kind of problem: the badge of its topics, the state of the jobs that it links to unless the problem has
 * a link, and the badge of the topics after the first, if these are only victims.
 * @type {Record<string, [string, string, string?]>}
 */
const MARKS = {
  full_history: ["refuses jobs", "ready"],
  crashes: ["crashes", "ready", "interrupted"],
  blocked_workers: ["blocked workers", "ready"],
  stuck_lock: ["stuck lock", "leased"],
  failures: ["failing", "delayed"],
  full_workers: ["full workers", "ready"],
  no_worker: ["no worker", "ready"],
  late_jobs: ["late", "ready"],
  unread_messages: ["unread messages", "dead"],
  dead_letters: ["dead letters", "dead"],
};

/** @type {(group: Group) => number} */
export const consumersOf = (group) => group.consumers ?? group.subscriptions + group.waiting;

/** @type {(group: Group) => boolean} */
export const waitsOnPurpose = (group) => Boolean(group.paused || (group.held_by && group.held_by !== "crashes"));

/** @type {(group: Group) => boolean} */
export const lacksWorker = (group) =>
  group.ready > 0 && !waitsOnPurpose(group) && consumersOf(group) + group.unacknowledged === 0;

/** @type {(data: Data) => Map<string, Mark[]>} */
function marksByTopic({ problems }) {
  /** @type {Map<string, Mark[]>} */
  const marks = new Map();
  for (const problem of problems) {
    const [cause, state, victim = cause] = MARKS[problem.kind] ?? [problem.kind, "ready"];
    for (const [at, topic] of problem.topics.entries()) {
      const linked = problem.text.find(({ place }) => place?.topic === topic && place.state)?.place;
      const mark = { kind: at === 0 ? cause : victim, place: linked ?? { topic, state } };
      marks.set(topic, [...(marks.get(topic) ?? []), mark]);
    }
  }
  return marks;
}

/**
 * Joins each topic with `TOPIC.dlq`. A dead-letter queue stays separate if its topic is not listed, or if QSET DLQ has
 * chosen it, because QSTATS gives only the length of such a queue, and several topics may share it.
 * @type {(data: Data) => Queue[]}
 */
export function queuesOf(data) {
  const rows = hasFailed(data.topics) ? [] : data.topics.rows.toSorted((a, b) => a.topic.localeCompare(b.topic));
  const dlqs = new Map(rows.filter((topic) => topic.is_dlq).map((dlq) => [dlq.topic, dlq]));
  /** @type {(topic: Topic) => Topic | undefined} */
  const ownDlq = (topic) => {
    const dlq = dlqs.get(`${topic.topic}.dlq`);
    return !topic.is_dlq && dlq?.messages === topic.dead ? dlq : undefined;
  };
  const [joined, marks] = [new Set(rows.map(ownDlq)), marksByTopic(data)];
  return rows
    .filter((topic) => !joined.has(topic))
    .map((topic) => {
      const deadLetters = topic.is_dlq ? topic.messages : topic.dead;
      return { topic, deadLetters, problems: marks.get(topic.topic) ?? [] };
    });
}

/** @type {(part: import("./data.d.ts").Part) => Content} */
function showPart({ text, is_name, place }) {
  const content = is_name ? quoted(text) : text;
  return place ? keyed(text, link(place, content)) : content;
}

/** @type {(data: Data) => Content[]} */
export const problemLines = ({ problems }) =>
  problems.map(({ text, advice }) =>
    element("span", "", ...text.map(showPart), " ", element("span", "muted", ...advice.map(showPart))),
  );
