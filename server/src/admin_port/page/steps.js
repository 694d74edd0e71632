// Shows the steps, signals and children of the open job, and what a retry will do with its children.

import { actionButton } from "./actions.js";
import { keyed } from "./patch.js";
import { link } from "./routes.js";
import { badge, count, element, hasFailed, line, muted, name, note, part, remarks, roughly } from "./view.js";
import { stateBadge, timeOfDay } from "./view.js";

/** @typedef {import("./data.d.ts").Entry} Entry */
/** @typedef {import("./data.d.ts").TopicData} TopicData */
/** @typedef {import("./actions.js").Action} Action */
/**
 * Names the job in its actions. A job that is gone has none.
 * @typedef {Pick<Action, "topic" | "id" | "subject"> | undefined} Target
 */

/** @type {(data: TopicData, entry: Entry, target: Target) => HTMLElement[]} */
function signalButton(data, { kind, name, state }, target) {
  if (!target || state !== "open" || kind === "child") return [];
  const action = { ...target, name, subject: `${kind} “${name}” of ${target.subject}`, isSleep: kind === "sleep" };
  return actionButton(data, action.isSleep ? "End sleep" : "Send signal", { action: "signal", ...action });
}

/** @type {(data: TopicData, entry: Entry, target: Target) => HTMLElement} */
function entryLine(data, entry, target) {
  const { kind, value, age, due_in, topic, id } = entry;
  const hasFailedForGood = kind === "step" && value.startsWith("error:");
  const state = hasFailedForGood ? "failed" : entry.awaited ? "awaited" : entry.state;
  const title = topic === null ? name(entry.name) : link({ topic, id }, name(entry.name));
  const preview = element("bdi", "preview", value.replace(/^(json|error):/, "").split("\n")[0] ?? "");
  const facts = remarks([kind, due_in !== null && `${roughly(due_in)} left`]);
  const what = line(stateBadge(state), title, facts, preview, ...signalButton(data, entry, target));
  return keyed(`${kind} ${entry.name}`, element("div", "timed", what, timeOfDay(data.now - age)));
}

/** @type {(data: TopicData, job: import("./data.d.ts").Details, target: Target) => HTMLElement[]} */
export function stepParts(data, { entries, steps = 0 }, target) {
  if (!entries) return [];
  if (hasFailed(entries)) return [part("steps", note(`The steps are not available: ${entries.error}.`))];
  const missing = steps - entries.rows.length - entries.earlier;
  if (entries.rows.length === 0 && missing <= 0) return [];
  const rest = remarks([
    entries.earlier > 0 && `quorate job show also has the first ${count(entries.earlier)}`,
    missing > 0 && `${count(missing)} were not kept, or need the right to the dead letter`,
  ]);
  return [part("steps", element("h4", "", "Steps ", rest), ...entries.rows.map((row) => entryLine(data, row, target)))];
}

/** @type {(job: import("./data.d.ts").OpenJob) => boolean} */
export function hasOpenChildren({ entries }) {
  if (!entries || hasFailed(entries)) return false;
  return entries.earlier > 0 || entries.rows.some(({ kind, state }) => kind === "child" && state === "open");
}

/** @type {(job: import("./data.d.ts").OpenJob) => HTMLElement[]} */
export function retryParts({ retry_plan: plan, parent, state }) {
  const rows = (plan?.rows ?? []).map(({ topic, id, may_run, text, ...child }) =>
    line(badge(may_run ? "good" : "unknown", "child"), link({ topic, id }, name(child.name)), muted(text)),
  );
  if (plan?.has_more) rows.push(line(muted("Further children may have failed. The same rules apply to them.")));
  if (parent && state === "dead") {
    const retry = link({ topic: parent.topic, id: parent.id }, "its parent");
    rows.push(line("It does not revive a parent that has died of this failure. To run both, retry", retry));
  }
  return rows.length > 0 ? [part("plan", element("h4", "", "What Retry does"), ...rows)] : [];
}
