// Shows all that has happened to a job in one list: attempts, steps, waits, messages and children.

import { actionButton } from "./actions.js";
import { keyed } from "./patch.js";
import { link } from "./routes.js";
import { formatted } from "./values.js";
import { badge, block, count, duration, element, hasFailed, line, muted, name, note, part, plural } from "./view.js";
import { remarks, roughly, stateTone, TIME_ZONE, timeOfDay } from "./view.js";

/** @typedef {import("./data.d.ts").Details} Details */
/** @typedef {import("./data.d.ts").Entry} Entry */
/** @typedef {import("./data.d.ts").JobData} JobData */
/** @typedef {import("./actions.js").Target} Target */
/** @typedef {import("./view.js").Tone | "waiting"} Tone */
/** @typedef {{ key: string, at: number, tone: Tone, state: string, what: HTMLElement[], text: string }} Row */

const PREVIEW_CHARACTERS = 120;

/** @type {(entry: Entry) => boolean} */
const isWait = ({ kind }) => ["signal", "sleep", "receive"].includes(kind);

/** @type {(job: Details | undefined) => { rows: Entry[], earlier: number }} */
const entriesOf = (job) => (job?.entries && !hasFailed(job.entries) ? job.entries : { rows: [], earlier: 0 });

/**
 * Each wait ends a delivery. So the number of an attempt would make the waits of such a job look like failures.
 * @type {(job: Details | undefined) => boolean}
 */
export function mayHaveWaited(job) {
  const { rows, earlier } = entriesOf(job);
  return earlier > 0 || (job?.steps ?? 0) > rows.length || rows.some((row) => isWait(row) || row.kind === "child");
}

/** @type {(entry: Entry) => [Tone, string]} */
function stateOf(entry) {
  const { kind, state } = entry;
  if (entry.has_failed) return ["bad", "failed"];
  if (entry.awaited) return ["waiting", "awaited"];
  if (kind === "message") return state === "open" ? ["warning", "unread"] : ["unknown", "read"];
  if (!isWait(entry) || state.endsWith("open")) return [stateTone(state), state];
  if (entry.closed) return ["waiting", "closed"];
  if (kind === "sleep") return ["waiting", "slept"];
  return ["waiting", state === "timeout" || entry.value === "timeout:" ? "timed out" : "received"];
}

/** @type {(data: JobData, entry: Entry, target: Target | undefined) => HTMLElement[]} */
function signalButton(data, { kind, name, state }, target) {
  if (!target || state !== "open" || !["signal", "sleep"].includes(kind)) return [];
  const action = { ...target, name, subject: `${kind} “${name}” of ${target.subject}`, isSleep: kind === "sleep" };
  return actionButton(data, action.isSleep ? "End sleep" : "Send signal", { action: "signal", ...action });
}

/** @type {(data: JobData, entry: Entry, target: Target | undefined) => Row} */
function entryRow(data, entry, target) {
  const { kind, at, due_in, topic, id } = entry;
  const [tone, state] = stateOf(entry);
  const what = [
    topic === null ? name(entry.name) : link({ topic, job: id }, name(entry.name)),
    remarks([kind === "receive" ? "inbox" : kind, due_in !== null && `${roughly(due_in)} left`]),
    ...signalButton(data, entry, target),
  ];
  const text = entry.value.replace(/^((json|bytes|error):|timeout:$)/, "") + (entry.is_cut ? "…" : "");
  return { key: `${kind} ${entry.name}`, at, tone, state, what, text };
}

/** @type {(event: import("./data.d.ts").JobEvent, hasNumber: boolean) => Row} */
function eventRow({ outcome, group, attempt, worker, reason, started_at, ended_at: at }, hasNumber) {
  const what = [
    element("b", "", outcome === "failed" ? "attempt" : "job"),
    remarks([
      hasNumber && attempt > 0 && `${outcome === "failed" ? "" : "attempt "}${count(attempt)}`,
      started_at !== null && `${outcome === "failed" ? "ran for" : "last run"} ${duration(Math.max(at - started_at, 0))}`,
    ]),
    ...(worker === null ? [] : [muted("on"), name(worker)]),
    ...(group === "default" ? [] : [muted("in group"), name(group)]),
  ];
  const key = `${outcome} ${attempt} ${at} ${group}`;
  return { key, at, tone: stateTone(outcome), state: outcome, what, text: reason?.trimEnd() ?? "" };
}

/**
 * Without a history, only the last failure in each group is known. Its reason stands above the timeline.
 * @type {(data: JobData) => Row[]}
 */
function lastFailures({ job, now }) {
  if (!job || hasFailed(job)) return [];
  return job.groups.flatMap(({ group, state, failures, reason_age }) => {
    if (reason_age === null || !failures) return [];
    const what = [element("b", "", "last attempt"), ...(group === "default" ? [] : [muted("in group"), name(group)])];
    const outcome = state === "dead" ? "dead" : "failed";
    return [{ key: `failure ${group}`, at: now - reason_age, tone: "bad", state: outcome, what, text: "" }];
  });
}

/** @type {(text: string) => HTMLElement} */
function folded(text) {
  const start = [...(text.split("\n")[0] ?? "")].slice(0, PREVIEW_CHARACTERS).join("");
  const preview = element("bdi", "preview", start);
  return start === text ? preview : element("details", "", element("summary", "", preview), block("", formatted(text)));
}

/** @type {(row: Row, before: Row | undefined) => HTMLElement} */
function rowElement({ key, at, tone, state, what, text }, before) {
  const gapMs = at - (before?.at ?? at);
  const when = element("div", "muted", gapMs >= 1000 ? `+${duration(gapMs)} · ` : "", timeOfDay(at));
  return keyed(key, element("li", tone, line(badge(tone, state), ...what), when, ...(text ? [folded(text)] : [])));
}

/** @type {(data: JobData, job: Details | undefined, publishedAt: number | null, target?: Target) => HTMLElement[]} */
export function timelineParts(data, job, publishedAt, target) {
  const { events = [], has_more = false } = data.past && !hasFailed(data.past) ? data.past : {};
  const { rows: entries, earlier } = entriesOf(job);
  const hasNumbers = !mayHaveWaited(job);
  // The sort is stable. In one millisecond, a message comes before its receive, and a step before the job's end.
  const rows = [
    ...entries.filter(({ kind }) => kind === "message").map((entry) => entryRow(data, entry, target)),
    ...entries.filter(({ kind }) => kind !== "message").map((entry) => entryRow(data, entry, target)),
    ...events.toReversed().map((event) => eventRow(event, hasNumbers)),
    ...(events.length === 0 ? lastFailures(data) : []),
  ].sort((first, second) => first.at - second.at);
  if (publishedAt !== null) {
    const at = Math.min(publishedAt, rows[0]?.at ?? publishedAt);
    rows.unshift({ key: "published", at, tone: "unknown", state: "published", what: [], text: "" });
  }
  const missing = (job?.steps ?? 0) - entries.length - earlier;
  const limits = [
    job?.entries && hasFailed(job.entries) && `The steps are not available: ${job.entries.error}.`,
    has_more && "Older events are not shown.",
    earlier > 0 && `quorate job show also lists the first ${plural(earlier, "step")}.`,
    missing > 0 && `${count(missing)} of its steps were not kept, or your user cannot read the dead letter.`,
  ].flatMap((text) => (text ? [note(text)] : []));
  if (rows.length + limits.length === 0) return [];
  const list = element("ol", "timeline", ...rows.map((row, at) => rowElement(row, rows[at - 1])));
  return [part("timeline", element("h4", "", "Timeline ", muted(TIME_ZONE)), ...limits, list)];
}
