// Shows the open job, beside a list or on its own page: its state in each group, its values and its timeline.

import { actionButton } from "./actions.js";
import { removalOf } from "./change.js";
import { missingHistoryParts } from "./history.js";
import { keyed } from "./patch.js";
import { link } from "./routes.js";
import { PARENT_GONE } from "./scope.js";
import { afterItsEnd, hasChildren, retryParts } from "./steps.js";
import { mayHaveWaited, timelineParts } from "./timeline.js";
import { payloadPart, valueParts } from "./values.js";
import { badge, block, byId, count, element, hasFailed, line, muted, name, note, part, plural } from "./view.js";
import { remarks, roughly, show, stateBadge, timeOfDay } from "./view.js";

/** @typedef {import("./actions.js").Target} Target */
/** @typedef {import("./data.d.ts").Details} Details */
/** @typedef {import("./data.d.ts").JobInGroup} JobInGroup */
/** @typedef {import("./data.d.ts").OpenJob} OpenJob */
/** @typedef {import("./data.d.ts").JobData} JobData */
/** @typedef {import("./routes.js").Place} Place */
/** @typedef {import("./scope.js").Scope} Scope */
/** @typedef {import("./view.js").Content} Content */

/** @type {Record<string, string>} */
const AWAITED = {
  pause: "the end of the pause",
  tenant_pause: "the end of its tenant’s pause",
  key: "an earlier job with the same key",
  tenant_rate: "its tenant’s rate limit",
  tenant_maxleased: "a running job of its tenant to finish",
  rate: "the topic’s rate limit",
  maxleased: "a running job to finish",
  crashes: "its turn in a topic that is slowed after crashes",
  memory: "free memory",
  suspect: "a job that runs alone after crashes",
  worker: "a worker",
};
/** @type {Record<string, string>} */
const STEP_WAITS = {
  signal: "waits for a signal",
  sleep: "sleeps",
  children: "waits for its children",
  inbox: "waits for a message",
};
const NOT_KEPT = "too large for the history, or your user cannot read the dead letter";

/**
 * A job stays on the screen when it is gone, because the viewer may still be reading it.
 * @type {{ key: string, job: OpenJob, publishedAt: number | null } | undefined}
 */
let last;

/** @type {(job: import("./data.d.ts").Job) => JobInGroup[]} */
const groupsToRetry = ({ no_redrive, groups }) =>
  no_redrive === "unread"
    ? []
    : groups.filter(({ state, due_in, waits_for }) => state === "dead" || (due_in !== null && !STEP_WAITS[waits_for ?? ""]));

/**
 * Returns a button for each group that can run the job again; in one group's list, only its own.
 * @type {(data: JobData, job: import("./data.d.ts").Job, place: Place, isExplained: boolean) => HTMLElement[]}
 */
export function retryButtons(data, job, { topic = "", group: only }, isExplained) {
  const groups = groupsToRetry(job).filter(({ group }) => group === (only ?? group));
  return groups.flatMap(({ group }) => {
    const isPlain = group === "default" && job.groups.length === 1;
    const subject = `job ${job.first_id}${isPlain ? "" : ` in group “${group}”`}`;
    const label = groups.length > 1 || (job.groups.length > 1 && !only) ? `Retry in ${group}` : "Retry";
    const scope = { topic, id: job.first_id, group, withChildren: true, isExplained };
    return actionButton(data, label, { action: "retry", subject, ...scope });
  });
}

/** @type {(group: JobInGroup) => string} */
export function circumstances({ state, due_in, ttl, node, client, dlq, waits_for }) {
  const wait = STEP_WAITS[waits_for ?? ""];
  if (wait) return due_in === null ? wait : `${wait}, ${roughly(due_in)} left`;
  if (state === "delayed") return due_in === null ? "waits for its UNIQUE predecessor" : `due in ${roughly(due_in)}`;
  if (state === "leased") return `${node === null ? "" : `node ${node}, client ${client}, `}${roughly(ttl)} left`;
  if (waits_for) return `waits for ${AWAITED[waits_for] ?? waits_for}`;
  return dlq === null ? "" : `in ${dlq}`;
}

/** @type {(pairs: [Content, Content][]) => HTMLElement} */
const facts = (pairs) =>
  element("dl", "", ...pairs.flatMap(([term, value]) => [element("dt", "", term), element("dd", "", value)]));

/** @type {(job: OpenJob, group: JobInGroup, isCurrent: boolean) => HTMLElement} */
function groupPart(job, group, isCurrent) {
  const isWaiting = Boolean(STEP_WAITS[group.waits_for ?? ""]);
  const present = isWaiting ? badge("waiting", "waiting") : stateBadge(group.state);
  const state = isCurrent ? present : badge("unknown", `was ${group.state}`);
  const facts = remarks([
    isCurrent && circumstances(group),
    group.state === "leased" && !mayHaveWaited(job) && group.attempt && `attempt ${count(group.attempt)}`,
    group.failures && plural(group.failures, "failure"),
    group.reason_age !== null && `reason from ${roughly(group.reason_age)} ago`,
  ]);
  const worker = group.worker === null ? [] : [muted("on"), name(group.worker)];
  const title = line(state, muted("group"), name(group.group), ...worker, facts);
  return part(`group ${group.group}`, title, ...(group.reason ? [block("reason", group.reason)] : []));
}

/** @type {(data: JobData, job: Details, publishedAt: number | null) => HTMLElement[]} */
function contentParts(data, { headers, parent, ...job }, publishedAt) {
  /** @type {[Content, Content][]} */
  const known = [];
  if (job.name !== null) known.push(["Name", name(job.name)]);
  if (job.tenant !== null) known.push(["Tenant", name(job.tenant)]);
  if (job.key !== null) known.push(["Key", name(job.key)]);
  if (publishedAt !== null) {
    known.push(["Published", line(timeOfDay(publishedAt), muted(`${roughly(data.now - publishedAt)} ago`))]);
  }
  if (job.priority !== undefined) known.push(["Priority", String(job.priority)]);
  if (parent) known.push(["Parent", link({ topic: parent.topic, job: parent.id }, name(parent.topic), ` ${parent.id}`)]);
  if (job.id && job.id !== job.first_id) known.push(["Current id", job.id]);
  if (job.unread) known.push(["Inbox", badge("warning", plural(job.unread, "unread message"))]);
  if (job.inbox_closed) known.push(["Inbox", "closed"]);
  const list = facts(headers.map(([header, value]) => [name(header), value === null ? muted("hidden") : name(value)]));
  return [
    payloadPart("Body", job, data.has_full_access ? NOT_KEPT : "hidden"),
    ...(headers.length > 0 ? [part("headers", element("h4", "", "Headers"), list)] : []),
    part("facts", facts(known)),
  ];
}

/** @type {(data: JobData, job: OpenJob, place: Place, target: Target) => HTMLElement[]} */
function buttons(data, job, place, target) {
  const family = { withChildren: true, subject: `${target.subject} with its unfinished and dead children` };
  const isOpen = !job.inbox_closed && job.no_redrive !== "unread";
  const hasInbox = isOpen && job.groups.some(({ group }) => group === "default");
  const removal = job.groups.length > 1 ? "Remove from all groups" : "Remove";
  return [
    ...retryButtons(data, job, place, true),
    ...(hasInbox ? actionButton(data, "Send message", { action: "signal", ...target, isMessage: true }) : []),
    ...actionButton(data, removal, { action: "remove", ...target }),
    ...(hasChildren(job, ["open", "failed"])
      ? actionButton(data, "Remove with children", { action: "remove", ...target, ...family })
      : []),
  ];
}

/** @type {(lock: string) => HTMLElement} */
const lockPart = (lock) =>
  part("lock", line(badge("waiting", "waiting"), "for the lock", link({ section: "locks", row: lock }, name(lock))));

/** @type {(job: OpenJob, place: Place) => HTMLElement[]} */
const presentParts = (job, { group: only = "default" }) => [
  ...(job.parent_gone ? [part("parent gone", element("p", "notice warning", `Its parent is gone. ${PARENT_GONE}`))] : []),
  ...job.groups.map((group) => groupPart(job, group, true)),
  ...(job.awaited_lock === null ? [] : [lockPart(job.awaited_lock)]),
  ...(only === "default" && groupsToRetry(job).some(({ group }) => group === only) ? retryParts(job) : []),
];

/** @type {(data: JobData, removal: Scope | undefined) => HTMLElement[]} */
function goneParts(data, removal) {
  const past = data.past && !hasFailed(data.past) ? data.past : undefined;
  const [newest] = past?.events ?? [];
  /** @type {(...text: Content[]) => HTMLElement} */
  const why = (...text) =>
    part("why", data.job && hasFailed(data.job) ? note(`Not available: ${data.job.error}.`) : line(...text));
  const outcome = removal ? "removed" : past?.final_outcome;
  const state = outcome ? [stateBadge(outcome)] : [];
  if (past?.ended_job) {
    const isLetterGone = !removal && newest?.outcome === "dead" && outcome === "removed";
    const cause = isLetterGone ? ["Its dead letter was removed, has expired, or went to a consumer of the DLQ."] : [];
    return [why(...state, "This job has left the topic.", ...cause, "The details below are from the history.")];
  }
  if (last) {
    const { job } = last;
    const groups = job.groups.map((group) => groupPart(job, group, false));
    return [why(...state, "This job has left the topic. Its last known state is below."), ...groups];
  }
  if (data.output?.result && !hasFailed(data.output.result)) return [why("This job has left the topic, with a result.")];
  const cause =
    past && !past.is_off && !newest ? "The history has no event for it either." : "It may be done, removed or expired.";
  return [why(`This topic has no job with this id. ${cause}`)];
}

/**
 * `target` is missing if the job is gone.
 * @type {(data: JobData, topic: string, target: Target | undefined, removal: Scope | undefined) => HTMLElement}
 */
function columns(data, topic, target, removal) {
  const past = data.past && !hasFailed(data.past) ? data.past : undefined;
  const known = past?.ended_job ?? last?.job;
  const job = known && !target ? afterItsEnd(known, !past?.ended_job, Boolean(removal?.withChildren)) : known;
  const publishedAt = past?.events.at(-1)?.published_at ?? last?.publishedAt ?? null;
  const isResultMissing = !target && past?.events[0]?.outcome === "done" && !data.output?.result;
  const values = [
    ...(isResultMissing ? [part("no result", element("h4", "", "Result ", muted("not stored, or expired")))] : []),
    ...valueParts("Result", data.output?.result),
    ...valueParts("Progress", data.output?.progress),
    ...(job ? contentParts(data, job, publishedAt) : []),
  ];
  const timeline = [...timelineParts(data, job, publishedAt, target), ...missingHistoryParts(data.past, topic)];
  return keyed("columns", element("div", "columns", element("div", "", ...values), element("div", "", ...timeline)));
}

/** @type {(data: JobData, place: Place) => void} */
export function showJob(data, place) {
  const { topic = "" } = place;
  const id = place.job || place.id;
  const key = `${id} ${topic}`;
  byId("limited").hidden = data.has_full_access;
  byId("read-only").hidden = !data.has_full_access || data.actions.length > 0;
  byId("job").hidden = !id;
  const job = data.job && !hasFailed(data.job) ? data.job : undefined;
  if (job) last = { key, job, publishedAt: job.published_at ?? (job.age === null ? null : data.now - job.age) };
  else if (last?.key !== key) last = undefined;
  if (!id) return show("job");
  const firstId = last?.job.first_id ?? id;
  const target = { topic, id: firstId, subject: `job ${firstId}` };
  const known = last?.job ?? (data.past && !hasFailed(data.past) ? data.past.ended_job : null);
  const title = element(
    "div",
    "bar",
    element("h3", "", `Job ${firstId}`, ...(place.job && known?.name ? [" · ", element("bdi", "", known.name)] : [])),
    ...(job ? buttons(data, job, place, target) : []),
    ...(place.job ? [] : [link({ topic, job: firstId }, "Full page"), link({ ...place, id: undefined }, "Close")]),
  );
  const removal = removalOf(topic, firstId);
  const state = job ? presentParts(job, place) : goneParts(data, removal);
  show("job", keyed(key, element("div", "", title, ...state, columns(data, topic, job && target, removal))));
}
