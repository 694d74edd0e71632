// Shows the open job: its state in each group, why it has failed, its history, steps, headers and body.

import { actionButton } from "./actions.js";
import { eventParts } from "./history.js";
import { keyed } from "./patch.js";
import { link } from "./routes.js";
import { hasOpenChildren, retryParts, stepParts } from "./steps.js";
import { badge, block, byId, count, element, hasFailed, line, muted, name, note, part, plural } from "./view.js";
import { remarks, roughly, show, stateBadge, TIME_ZONE, timeOfDay } from "./view.js";

/** @typedef {import("./data.d.ts").JobInGroup} JobInGroup */
/** @typedef {import("./data.d.ts").OpenJob} OpenJob */
/** @typedef {import("./data.d.ts").TopicData} TopicData */
/** @typedef {import("./view.js").Content} Content */

/** @type {Record<string, string>} */
const AWAITED = {
  pause: "the end of the pause",
  tenant_pause: "the end of its tenant’s pause",
  key: "an earlier job of its key",
  tenant_rate: "the rate of its tenant",
  tenant_maxleased: "a running job of its tenant to end",
  rate: "the rate of the topic",
  maxleased: "a running job to end",
  memory: "free memory",
  suspect: "a job that runs alone after crashes",
  worker: "a worker",
};
/** @type {Record<string, string>} */
const STEP_WAITS = { signal: "waits for a signal", sleep: "sleeps", children: "waits for its children" };
const NOT_KEPT = "too large for the history, or needs the right to the dead letter";

/**
 * A job stays on the screen when it is gone, because the viewer may still be reading it.
 * @type {{ key: string, job: OpenJob, now: number } | undefined}
 */
let last;

/** @type {(job: import("./data.d.ts").Job) => boolean} */
export const canRetry = (job) =>
  job.groups.some(({ state, due_in, waits_for }) => state === "dead" || (due_in !== null && !STEP_WAITS[waits_for ?? ""]));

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

/** @type {(group: JobInGroup, isCurrent: boolean) => HTMLElement} */
function groupPart(group, isCurrent) {
  const state = isCurrent ? stateBadge(group.state) : badge("unknown", `was ${group.state}`);
  const facts = remarks([
    isCurrent && circumstances(group),
    group.state === "leased" && group.attempt && `attempt ${count(group.attempt)}`,
    group.failures && plural(group.failures, "failure"),
    group.reason_age !== null && `reason from ${roughly(group.reason_age)} ago`,
  ]);
  const worker = group.worker === null ? [] : [muted("on"), name(group.worker)];
  const title = line(state, muted("group"), name(group.group), ...worker, facts);
  return part(`group ${group.group}`, title, ...(group.reason ? [block("reason", group.reason)] : []));
}

/** @type {(data: TopicData, job: import("./data.d.ts").Details, publishedAt: number | null) => HTMLElement[]} */
function contentParts(data, { body, size, headers, parent, ...job }, publishedAt) {
  const about = remarks([
    plural(size, "byte"),
    body === null && (data.has_full_access ? NOT_KEPT : "hidden"),
    body?.is_binary && "binary, shown with escapes",
    body && body.bytes < size && `only the first ${plural(body.bytes, "byte")} are shown`,
  ]);
  /** @type {[Content, Content][]} */
  const known = [];
  if (job.name !== null) known.push(["Name", name(job.name)]);
  if (job.tenant !== null) known.push(["Tenant", name(job.tenant)]);
  if (job.key !== null) known.push(["Key", name(job.key)]);
  if (publishedAt !== null) {
    known.push(["Published", line(timeOfDay(publishedAt), muted(`${roughly(data.now - publishedAt)} ago`))]);
  }
  if (job.priority !== undefined) known.push(["Priority", String(job.priority)]);
  if (parent) known.push(["Parent", link({ topic: parent.topic, id: parent.id }, name(parent.topic), ` ${parent.id}`)]);
  if (job.id && job.id !== job.first_id) known.push(["Present id", job.id]);
  known.push(["Time zone", TIME_ZONE]);
  const list = facts(headers.map(([header, value]) => [name(header), value === null ? muted("hidden") : name(value)]));
  return [
    part("body", element("h4", "", "Body ", about), ...(body?.text ? [block("body", body.text)] : [])),
    ...(headers.length > 0 ? [part("headers", element("h4", "", "Headers"), list)] : []),
    part("facts", facts(known)),
  ];
}

/** @type {(data: TopicData, job: OpenJob, target: NonNullable<import("./steps.js").Target>) => HTMLElement[]} */
function buttons(data, job, target) {
  const children = data.has_level_5;
  const withChildren = { ...target, children, subject: `${target.subject} with its open children` };
  return [
    ...(canRetry(job) ? actionButton(data, "Retry", { action: "retry", ...target, children }) : []),
    ...actionButton(data, "Remove", { action: "remove", ...target }),
    ...(children && hasOpenChildren(job)
      ? actionButton(data, "Remove with children", { action: "remove", ...withChildren })
      : []),
  ];
}

/**
 * `target` is missing if the job is gone, and `data.now` is then the time at which it was seen.
 * @type {(data: TopicData, job: OpenJob, target: import("./steps.js").Target, events: HTMLElement[]) => HTMLElement[]}
 */
const storedParts = (data, job, target, events) => [
  ...job.groups.map((group) => groupPart(group, Boolean(target))),
  ...(target && canRetry(job) ? retryParts(job) : []),
  ...events,
  ...stepParts(data, job, target),
  ...contentParts(data, job, job.age === null ? null : data.now - job.age),
];

/** @type {(data: TopicData, events: HTMLElement[]) => HTMLElement[]} */
function goneParts(data, events) {
  const past = data.past && !hasFailed(data.past) ? data.past : undefined;
  const [newest] = past?.events ?? [];
  /** @type {(text: string) => HTMLElement} */
  const why = (text) => part("why", note(data.job && hasFailed(data.job) ? `Not available: ${data.job.error}.` : text));
  if (past?.ended_job && newest) {
    const job = past.ended_job;
    const details = [...stepParts(data, job, undefined), ...contentParts(data, job, newest.published_at)];
    return [why("This job has left the topic. Below is what its history has kept."), ...events, ...details];
  }
  if (last) {
    const seen = storedParts({ ...data, now: last.now }, last.job, undefined, events);
    return [why("This job has left the topic. Below is what the page saw last."), ...seen];
  }
  const cause =
    past && !past.is_off && !newest ? "Its history has no event of it either." : "It may be done, removed or expired.";
  return [why(`This topic has no job with this id. ${cause}`), ...events];
}

/** @type {(data: TopicData, place: import("./routes.js").Place) => void} */
export function showJob(data, place) {
  const { topic = "", id } = place;
  const key = `${id} ${topic}`;
  byId("job").hidden = !id;
  const job = data.job && !hasFailed(data.job) ? data.job : undefined;
  if (job) last = { key, job, now: data.now };
  else if (last?.key !== key) last = undefined;
  if (!id) return show("job");
  const firstId = last?.job.first_id ?? id;
  const target = { topic, id: firstId, subject: `job ${firstId}` };
  const title = element(
    "div",
    "bar",
    element("h3", "", `Job ${firstId}`),
    ...(job ? buttons(data, job, target) : []),
    link({ ...place, id: undefined }, "Close"),
  );
  const events = eventParts(data.past, topic);
  const parts = job ? storedParts(data, job, target, events) : goneParts(data, events);
  show("job", keyed(key, element("div", "", title, ...parts)));
}
