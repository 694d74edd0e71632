// Shows the open job: its state in each group, why it has failed, its steps, headers and body.

import { actionButton } from "./actions.js";
import { keyed } from "./patch.js";
import { link } from "./routes.js";
import { badge, byId, count, element, hasFailed, line, muted, name, note, plural, roughly, show } from "./view.js";

/** @typedef {import("./data.d.ts").JobInGroup} JobInGroup */
/** @typedef {import("./data.d.ts").OpenJob} OpenJob */
/** @typedef {import("./view.js").Content} Content */

const TONES = /** @type {const} */ ({ ready: "unknown", leased: "good", delayed: "warning", dead: "bad" });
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
/** @type {Record<string, import("./view.js").Tone>} */
const ENTRY_TONES = { done: "good", failed: "bad", timeout: "bad", awaited: "warning" };

/**
 * A job stays on the screen when it is gone, because the viewer may still be reading it.
 * @type {{ key: string, job: OpenJob } | undefined}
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

/** @type {(kind: string, text: string) => HTMLElement} */
const block = (kind, text) => Object.assign(element("pre", kind, text), { tabIndex: 0 });

/** @type {(key: string, ...children: Content[]) => HTMLElement} */
const part = (key, ...children) => keyed(key, element("div", "part", ...children));

/** @type {(pairs: [Content, Content][]) => HTMLElement} */
const facts = (pairs) =>
  element("dl", "", ...pairs.flatMap(([term, value]) => [element("dt", "", term), element("dd", "", value)]));

/** @type {(group: JobInGroup, isCurrent: boolean) => HTMLElement} */
function groupPart(group, isCurrent) {
  const state = isCurrent ? badge(TONES[group.state], group.state) : badge("unknown", `was ${group.state}`);
  const remarks = [
    isCurrent && circumstances(group),
    group.failures && plural(group.failures, "failure"),
    group.reason_age !== null && `reason from ${roughly(group.reason_age)} ago`,
  ];
  const title = line(state, muted("group"), name(group.group), muted(remarks.filter(Boolean).join(" · ")));
  return part(`group ${group.group}`, title, ...(group.reason ? [block("reason", group.reason)] : []));
}

/** @type {(entry: import("./data.d.ts").Entry) => HTMLElement} */
function entryLine({ kind, value, age, due_in, topic, id, ...entry }) {
  const hasFailedForGood = kind === "step" && value.startsWith("error:");
  const state = hasFailedForGood ? "failed" : entry.awaited ? "awaited" : entry.state;
  const time = entry.state === "open" ? `for ${roughly(age)}` : `${roughly(age)} ago`;
  const remarks = [kind, time, due_in !== null && `${roughly(due_in)} left`].filter(Boolean).join(" · ");
  const title = topic === null ? name(entry.name) : link({ topic, id }, name(entry.name));
  const preview = element("bdi", "preview", value.replace(/^(json|error):/, "").split("\n")[0] ?? "");
  return keyed(`${kind} ${entry.name}`, line(badge(ENTRY_TONES[state] ?? "unknown", state), title, muted(remarks), preview));
}

/** @type {(job: OpenJob) => HTMLElement[]} */
function stepParts({ entries }) {
  if (!entries) return [];
  if (hasFailed(entries)) return [part("steps", note(`The steps are not available: ${entries.error}.`))];
  const rest = muted(entries.earlier > 0 ? `quorate job show also has the first ${count(entries.earlier)}` : "");
  return [part("steps", element("h4", "", "Steps ", rest), ...entries.rows.map(entryLine))];
}

/** @type {(job: OpenJob) => HTMLElement[]} */
function contentParts({ body, size, headers, ...job }) {
  const remarks = [
    plural(size, "byte"),
    body === null && "hidden",
    body?.is_binary && "binary, shown with escapes",
    body && body.bytes < size && `only the first ${plural(body.bytes, "byte")} are shown`,
  ];
  const title = element("h4", "", "Body ", muted(remarks.filter(Boolean).join(" · ")));
  /** @type {[Content, Content][]} */
  const known = [["Age", roughly(job.age)], ["Priority", String(job.priority)]];
  if (job.tenant !== null) known.push(["Tenant", name(job.tenant)]);
  if (job.key !== null) known.push(["Key", name(job.key)]);
  if (job.parent) known.push(["Parent", link({ topic: job.parent.topic, id: job.parent.id }, name(job.parent.topic), ` ${job.parent.id}`)]);
  if (job.id !== job.first_id) known.push(["Present id", job.id]);
  const list = facts(headers.map(([header, value]) => [name(header), value === null ? muted("hidden") : name(value)]));
  return [
    part("body", title, ...(body?.text ? [block("body", body.text)] : [])),
    ...(headers.length > 0 ? [part("headers", element("h4", "", "Headers"), list)] : []),
    part("facts", facts(known)),
  ];
}

/** @type {(data: import("./data.d.ts").TopicData, place: import("./routes.js").Place) => void} */
export function showJob(data, place) {
  const { topic, id } = place;
  const key = `${id} ${topic}`;
  byId("job").hidden = !id;
  const current = data.job && !hasFailed(data.job) ? data.job : undefined;
  if (current) last = { key, job: current };
  else if (last?.key !== key) last = undefined;
  if (!id) return show("job");
  const job = last?.job;
  const target = { topic, id: job?.first_id, subject: `job ${job?.first_id ?? id}` };
  const title = element(
    "div",
    "bar",
    element("h3", "", `Job ${job?.first_id ?? id}`),
    ...(current && canRetry(current) ? actionButton(data, "Retry", { action: "retry", ...target }) : []),
    ...(current ? actionButton(data, "Remove", { action: "remove", ...target }) : []),
    link({ ...place, id: undefined }, "Close"),
  );
  const absent = job
    ? "This job has left the topic. Below is what the page saw last."
    : "This topic has no job with this id. It may be done, removed or expired.";
  const why = data.job && hasFailed(data.job) ? `Not available: ${data.job.error}.` : absent;
  const groups = job?.groups.map((group) => groupPart(group, Boolean(current))) ?? [];
  const parts = job ? [...groups, ...stepParts(job), ...contentParts(job)] : [];
  show("job", keyed(key, element("div", "", title, ...(current ? [] : [part("why", note(why))]), ...parts)));
}
