// The table of the finished jobs of a topic, which come from its history.

import { link } from "./routes.js";
import { searchOf } from "./search.js";
import { summaryCell } from "./values.js";
import { duration, element, jobWarnings, line, muted, name, stateBadge, table, TIME_ZONE, timeOfDay } from "./view.js";
import { byId, hasFailed, sentence, show } from "./view.js";

/** @typedef {import("./data.d.ts").FinishedJob} FinishedJob */
/** @typedef {import("./routes.js").Place} Place */

/**
 * After these events, a job may have run again.
 * @type {Record<string, string>}
 */
const PAST_STATES = { dead: "was dead", failed: "had failed" };

/** @type {(place: Place, job: FinishedJob) => HTMLElement[]} */
function cells(place, job) {
  const labels = /** @type {const} */ (["tenant", "key", "group"]).flatMap((field) => {
    const value = job[field];
    if (value === null || (field === "group" && value === "default")) return [];
    return [muted(field), link({ ...searchOf(place), [field]: value }, name(value))];
  });
  const title = line(link({ topic: place.topic, job: job.first_id }, job.first_id), name(job.name ?? ""));
  const took = job.published_at === null ? "" : `after ${duration(Math.max(job.ended_at - job.published_at, 0))}`;
  return [
    element("div", "", title, line(...labels)),
    line(stateBadge(PAST_STATES[job.outcome] ?? job.outcome), ...jobWarnings(job)),
    summaryCell(job),
    line(timeOfDay(job.ended_at), muted(took)),
  ];
}

/** @type {(place: Place, jobs: FinishedJob[]) => HTMLElement} */
export function finishedTable(place, jobs) {
  const titles = ["Job", "Outcome", "Reason, body and result", `Finished (${TIME_ZONE})`];
  const keys = jobs.map((job) => `${job.first_id} ${job.ended_at} ${job.group}`);
  return table(titles, jobs.map((job) => cells(place, job)), keys);
}

/** @type {(finished: import("./data.d.ts").TopicData["finished"]) => void} */
export function showNotSearched(finished) {
  const text = finished && !hasFailed(finished) ? finished.not_searched : null;
  byId("not-searched").hidden = !text;
  show("not-searched", text ? sentence(text) : "");
}
