// Shows the workers, with their topics and their oldest jobs.

import { link } from "./routes.js";
import { badge, count, element, line, muted, name, plural, roughly, showList, table } from "./view.js";

/** @typedef {import("./data.d.ts").Worker} Worker */
/** @typedef {import("./view.js").Content} Content */

/** @type {(requester: { node: number | null, client: number | null }) => Content} */
export function origin({ node, client }) {
  if (node === null) return muted("unknown");
  return muted(client === null ? `node ${node}, disconnected` : `node ${node}, client ${client}`);
}

/** @type {(worker: Worker) => Content} */
function topicsOf({ topics, topic_count }) {
  const more = topic_count > topics.length ? [muted(`and ${count(topic_count - topics.length)} more`)] : [];
  return element("div", "", ...topics.map((topic) => line(link({ topic }, name(topic)))), ...more);
}

/** @type {(worker: Worker) => Content} */
function jobsOf({ jobs, leased }) {
  const lines = [...new Set(jobs.map((job) => job.topic))].map((topic) => {
    const own = jobs.filter((job) => job.topic === topic);
    return line(name(topic), ...own.map(({ id }) => link({ topic, job: id }, id)));
  });
  const more = leased > jobs.length ? [muted(`and ${plural(leased - jobs.length, "more job")}`)] : [];
  return leased === 0 ? muted("–") : element("div", "", ...lines, ...more);
}

/** @type {(worker: Worker) => Content[]} */
function cellsOf(worker) {
  const { slots, leased, age } = worker;
  const isFull = slots !== null && leased >= slots;
  return [
    line(worker.worker === null ? muted("no name") : name(worker.worker), ...(isFull ? [badge("unknown", "full")] : [])),
    slots === null ? muted("–") : count(slots),
    count(leased),
    leased === 0 ? muted("–") : roughly(age),
    jobsOf(worker),
    topicsOf(worker),
    origin(worker),
  ];
}

/** @type {(data: import("./data.d.ts").Data, filter: string) => void} */
export function showWorkers({ workers }, filter) {
  const titles = ["Worker", "#Slots", "#Leased", "#Oldest job", "Jobs", "Topics", "From"];
  // The links of the problems have these keys.
  /** @type {(worker: Worker) => string} */
  const keyOf = ({ worker, node, client }) => worker ?? `client ${client} of node ${node}`;
  showList("workers", workers, filter ? "No worker matches the filter." : "No worker is connected.", (rows) =>
    table(titles, rows.map(cellsOf), rows.map(keyOf)),
  );
}
