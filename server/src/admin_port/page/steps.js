// Says what a retry or a removal of the open job does with its children.

import { link } from "./routes.js";
import { badge, element, hasFailed, line, muted, name, part } from "./view.js";

/** @type {(job: import("./data.d.ts").OpenJob, states: string[]) => boolean} */
export function hasChildren({ entries }, states) {
  if (!entries || hasFailed(entries)) return false;
  return entries.earlier > 0 || entries.rows.some(({ kind, state }) => kind === "child" && states.includes(state));
}

/**
 * Returns a job that is gone, with no entry that it still awaits. `isOutdated` is set if the
 * entries are the last ones that the page saw. In those of an event, the node has already brought
 * the children up to date.
 * @type {(job: import("./data.d.ts").Details, isOutdated: boolean, wasRemovedWithChildren: boolean) => typeof job}
 */
export function afterItsEnd(job, isOutdated, wasRemovedWithChildren) {
  if (!job.entries || hasFailed(job.entries)) return job;
  const rows = job.entries.rows.map((entry) => {
    if (entry.kind === "message" || !["open", "was open", "removed or done"].includes(entry.state)) return entry;
    const state = entry.kind === "child" && wasRemovedWithChildren ? "removed" : isOutdated ? "was open" : entry.state;
    return { ...entry, state, awaited: /** @type {const} */ (0), due_in: null };
  });
  return { ...job, entries: { ...job.entries, rows } };
}

/** @type {(job: import("./data.d.ts").OpenJob) => HTMLElement[]} */
export function retryParts({ retry_plan: plan, parent, state }) {
  const rows = (plan?.rows ?? []).map(({ topic, id, may_run, text, ...child }) =>
    line(badge(may_run ? "good" : "unknown", "child"), link({ topic, job: id }, name(child.name)), muted(text)),
  );
  if (plan?.has_more) rows.push(line(muted("More children may have failed. The same rules apply to them.")));
  if (parent && state === "dead") {
    const retry = link({ topic: parent.topic, job: parent.id }, "its parent");
    rows.push(line("Retrying a child does not restart a dead parent. To run both, retry", retry));
  }
  return rows.length > 0 ? [part("plan", element("h4", "", "What Retry does"), ...rows)] : [];
}
