// Decides which topics need attention, and names them in the summary.
//
// page_data.rs ranks the topics by the same signs before it cuts their list.

import { keyed } from "./patch.js";
import { link } from "./routes.js";
import { element, hasFailed, plural, quoted } from "./view.js";

/** @typedef {import("./data.d.ts").Data} Data */
/** @typedef {import("./data.d.ts").Group} Group */
/** @typedef {import("./data.d.ts").Topic} Topic */
/** @typedef {import("./view.js").Content} Content */
/** @typedef {{ kind: "no worker" | "late" | "dead letters", place: import("./routes.js").Place }} Problem */
/**
 * A topic together with its dead letters.
 * @typedef {{ topic: Topic, deadLetters: number, problems: Problem[] }} Queue
 */

/** A job, a schedule or a request for a lock is late after this time. page_data.rs has the same value. */
export const LATE_MS = 30_000;
const NAMED_TOPICS_MAX = 3;

/** @type {(group: Group) => number} */
export const consumersOf = (group) => group.consumers ?? group.subscriptions + group.waiting;

/** @type {(group: Group) => boolean} */
const hasWorker = (group) => consumersOf(group) + group.unacknowledged > 0;

/** @type {(group: Group) => boolean} */
const hasDeliverableJobs = (group) => group.ready > 0 && !group.paused && !group.held_by;

/** @type {(group: Group) => boolean} */
export const isLate = (group) => hasDeliverableJobs(group) && group.age >= LATE_MS;

/**
 * An app whose slots are all busy is no consumer of its other tasks. So this is a problem only if the jobs are late.
 * @type {(group: Group) => boolean}
 */
export const lacksWorker = (group) => hasDeliverableJobs(group) && !hasWorker(group);

/** @type {(dlq: Topic) => boolean} */
const isHandledByWorkers = ({ groups }) =>
  groups.length > 0 && groups.every((group) => hasWorker(group) && !isLate(group));

/** @type {(topic: Topic) => Problem[]} */
function lateJobs({ topic, groups }) {
  /** @type {(kind: Problem["kind"], group: Group | undefined) => Problem[]} */
  const problem = (kind, group) =>
    group ? [{ kind, place: { topic, state: "ready", group: groups.length > 1 ? group.group : undefined } }] : [];
  const late = groups.filter(isLate);
  return [...problem("no worker", late.find(lacksWorker)), ...problem("late", late.find(hasWorker))];
}

/**
 * Joins each topic with `TOPIC.dlq`. A dead-letter queue stays separate if its topic is not listed, or if QSET DLQ has
 * chosen it, because QSTATS gives only the length of such a queue, and several topics may share it.
 * @type {(data: Data) => Queue[]}
 */
export function queuesOf({ topics }) {
  const rows = hasFailed(topics) ? [] : topics.rows.toSorted((a, b) => a.topic.localeCompare(b.topic));
  const dlqs = new Map(rows.filter((topic) => topic.is_dlq).map((dlq) => [dlq.topic, dlq]));
  /** @type {(topic: Topic) => Topic | undefined} */
  const ownDlq = (topic) => {
    const dlq = dlqs.get(`${topic.topic}.dlq`);
    return !topic.is_dlq && dlq?.messages === topic.dead ? dlq : undefined;
  };
  const joined = new Set(rows.map(ownDlq));
  const listedLengths = new Set([...dlqs.values()].map((dlq) => dlq.messages));
  return rows
    .filter((topic) => !joined.has(topic))
    .map((topic) => {
      const dlq = topic.is_dlq ? topic : ownDlq(topic);
      const deadLetters = dlq?.messages ?? topic.dead;
      const problems = topic.is_dlq ? [] : lateJobs(topic);
      // The dead letters in a shared queue must count only once, in the row of that queue.
      const isCovered = dlq ? isHandledByWorkers(dlq) : listedLengths.has(deadLetters);
      if (deadLetters > 0 && !isCovered) {
        problems.push({ kind: "dead letters", place: { topic: topic.topic, state: "dead" } });
      }
      return { topic, deadLetters, problems };
    });
}

/**
 * Returns one sentence for each kind of problem, with links to the jobs.
 * @type {(queues: Queue[]) => Content[]}
 */
export function topicProblems(queues) {
  /** @type {(kind: Problem["kind"], start: string, end: string) => Content[]} */
  const describe = (kind, start, end) => {
    const problems = queues.flatMap((queue) => queue.problems).filter((problem) => problem.kind === kind);
    if (problems.length === 0) return [];
    const links = problems.slice(0, NAMED_TOPICS_MAX).flatMap(({ place }) => {
      const { topic = "" } = place;
      return [", ", keyed(topic, link(place, quoted(topic)))];
    });
    const rest = problems.length - NAMED_TOPICS_MAX;
    const row = problems[NAMED_TOPICS_MAX]?.place.topic;
    if (rest > 0) links.push(" and ", link({ section: "topics", row }, plural(rest, "more topic")));
    return [element("span", "", start, ...links.slice(1), end)];
  };
  const withDeadLetters = queues.filter(({ problems }) => problems.some(({ kind }) => kind === "dead letters"));
  const deadLetters = withDeadLetters.reduce((sum, queue) => sum + queue.deadLetters, 0);
  return [
    ...describe("no worker", "Ready jobs have no worker in ", ". The workers are stopped, or busy with other tasks."),
    ...describe("late", "Jobs are late in ", "."),
    ...describe("dead letters", `${plural(deadLetters, "dead letter")} in `, "."),
  ];
}
