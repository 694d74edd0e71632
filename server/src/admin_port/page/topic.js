// Shows one topic: its groups, and a page of its jobs in one state.

import { actionButton } from "./actions.js";
import { finishedTable } from "./finished.js";
import { showHistory, showRunTimes } from "./history.js";
import { circumstances, retryButtons, showJob } from "./job.js";
import { keyed } from "./patch.js";
import { fragment, link } from "./routes.js";
import { isSearch, searchOf, showSearch } from "./search.js";
import { showTenants } from "./tenants.js";
import { byId, count, element, exactly, hasFailed, line, muted, name, note, plural, roughly } from "./view.js";
import { jobWarnings, show, table } from "./view.js";
import { GROUP_TITLES, groupCells, holdBadge } from "./work.js";

/** @typedef {import("./data.d.ts").TopicData} TopicData */
/** @typedef {import("./routes.js").Place} Place */
/** @typedef {import("./view.js").Content} Content */

/**
 * For each page whose link was shown, the cursor of the page before it. PEEK only goes forward.
 * @type {Map<string, string | undefined>}
 */
const earlierCursors = new Map();

/** @type {(data: TopicData, place: Place) => void} */
function showGroups(data, { topic, state }) {
  const { info } = data;
  if (info && hasFailed(info)) {
    show("topic-actions");
    return show("groups", note(`Not available: ${info.error}.`));
  }
  const groups = info?.groups ?? [];
  const whole = { topic, subject: `topic “${topic}”${groups.length > 1 ? " with all its groups" : ""}` };
  const remark = info?.paused_tenants ? "Its paused tenants stay paused." : undefined;
  const limits = [
    info?.rate && `${plural(info.rate[0], "job")} in ${exactly(info.rate[1])}`,
    info?.maxleased && `${count(info.maxleased)} at a time`,
  ].filter(Boolean);
  show(
    "topic-actions",
    muted(limits.length > 0 ? `Each group gets at most ${limits.join(", and ")}.` : ""),
    ...(info && groups.every((group) => group.paused)
      ? actionButton(data, "Resume topic", { action: "resume", ...whole, remark })
      : actionButton(data, "Pause topic", { action: "pause", ...whole })),
  );
  const unknown = "This topic is unknown: it has no jobs, settings or consumers. Check its name.";
  if (data.is_unknown) return show("groups", note(unknown));
  if (!info) return show("groups", note("This topic has no jobs, consumers or settings."));
  const rows = groups.map((group) => {
    const own = { topic, group: group.group, subject: `group “${group.group}”` };
    const button = group.paused
      ? actionButton(data, "Resume", { action: "resume", ...own, remark })
      : actionButton(data, "Pause", { action: "pause", ...own });
    const place = { topic, state, group: groups.length > 1 && !data.stats?.is_dlq ? group.group : undefined };
    const title = line(place.group ? link(place, name(group.group)) : name(group.group), ...holdBadge(group));
    const cells = groupCells(group, place, Boolean(data.stats?.is_dlq));
    return [title, ...cells, line(...(groups.length > 1 ? button : []))];
  });
  show("groups", table(["Group", ...GROUP_TITLES, "#"], rows, groups.map((group) => group.group)));
}

/**
 * Returns the number of jobs in each state, as far as it is known. Groups may count the same jobs,
 * and a chosen DLQ may serve several topics.
 * @type {(data: TopicData, place: Place) => Record<string, number | undefined>}
 */
function amounts({ info, stats }, place) {
  if (!stats || isSearch(place) || (info && hasFailed(info))) return {};
  if (stats.is_dlq) return place.group ? {} : { dead: stats.messages };
  const groups = info?.groups.filter(({ group }) => group === (place.group ?? group)) ?? [];
  const only = groups.length === 1 ? groups[0] : undefined;
  const dead = !place.group && (!info || info.dlq === `${place.topic}.dlq`) ? stats.dead : undefined;
  return { ready: only?.ready, leased: only?.unacknowledged, delayed: only?.delayed, dead };
}

/** @type {(data: TopicData, place: Place) => void} */
function showStates(data, place) {
  const [search, known, { group }] = [{ ...searchOf(place), reason: undefined }, amounts(data, place), place];
  const tabs = ["Ready", "Leased", "Delayed", "Dead", "Finished"].map((label) => {
    const state = label.toLowerCase();
    const amount = muted(known[state] === undefined ? "" : count(known[state]));
    const tab = link(searchOf({ ...search, state }), label, " ", amount);
    if (state === place.state) tab.ariaCurrent = "true";
    return tab;
  });
  const all = link({ ...search, group: undefined }, "all groups");
  show("states", ...tabs, ...(group ? [line(muted("only group"), name(group), all)] : []));
}

/** @type {(data: TopicData, place: Place, jobs: import("./data.d.ts").Job[]) => HTMLElement} */
function jobTable(data, place, jobs) {
  /** @type {(text: string | undefined) => Content} */
  const preview = (text) => (text ? element("bdi", "preview", text) : "");
  const withGroups = [...jobs, ...(data.info && !hasFailed(data.info) ? [data.info] : [])];
  const hasGroups = withGroups.some(({ groups }) => groups.some(({ group }) => group !== "default"));
  // Beside an open job, the list has no room for them.
  const columns = /** @type {const} */ (["tenant", "key"]).filter((to) => !place.id && jobs.some((job) => job[to]));
  const rows = jobs.map((job) => {
    const opener = link({ ...place, id: job.first_id }, job.first_id);
    if (place.id === job.first_id || place.id === job.id) opener.ariaCurrent = "true";
    const remarks = [
      hasGroups && job.groups.map(({ group }) => group).join(", "),
      job.state !== "dead" && job.groups[0] && circumstances(job.groups[0]),
      job.body ? job.body.is_binary && `binary, ${plural(job.size, "byte")}` : plural(job.size, "byte"),
    ];
    const summary = element(
      "div",
      "summary",
      ...jobWarnings(job),
      job.name ? element("bdi", "preview spaced", job.name) : "",
      element("b", "", preview(job.groups.find((group) => group.reason)?.reason?.split("\n")[0])),
      preview(job.body?.is_binary ? "" : job.body?.text),
      muted(remarks.filter(Boolean).join(" · ")),
    );
    const buttons = retryButtons(data, job, place, false);
    const labels = columns.map((field) => {
      const value = job[field];
      return value === null ? "" : link({ ...searchOf(place), [field]: value }, name(value));
    });
    return [opener, summary, roughly(job.age), count(job.failures ?? 0), ...labels, line(...buttons)];
  });
  const titles = columns.map((field) => ({ tenant: "Tenant", key: "Key" })[field]);
  return table(["Id", "Job", "#Age", "#Failures", ...titles, "#"], rows, jobs.map((job) => job.id));
}

/** @type {(data: TopicData, place: Place) => void} */
function showPage(data, place) {
  const { state, cursor } = place;
  const page = data.finished ?? data.page;
  if (!page) return;
  byId("jobs").className = data.finished ? "rows hits" : "rows stored";
  byId("jobs").ariaLabel = `Jobs, ${data.finished ? "newest" : "oldest"} first`;
  /** @type {(cursor: string | undefined) => string} */
  const keyOf = (cursor) => fragment({ ...searchOf(place), cursor });
  /** @type {(label: string, cursor: string | undefined) => HTMLElement} */
  const turn = (label, cursor) => keyed(label, link({ ...place, cursor }, label));
  const next = hasFailed(page) ? null : page.next;
  if (next) earlierCursors.set(keyOf(next), cursor);
  show(
    "pages",
    ...(cursor ? [turn("First", undefined)] : []),
    ...(earlierCursors.has(keyOf(cursor)) ? [turn("Previous", earlierCursors.get(keyOf(cursor)))] : []),
    ...(next ? [turn("Next", next)] : []),
  );
  if (hasFailed(page)) return show("jobs", note(`Not available: ${page.error}.`));
  const end = `No ${cursor ? "other " : ""}${state} job${isSearch(place) ? " matches. Try the other states" : ""}.`;
  const none = next ? "No match yet. Click Next to continue the search." : end;
  if (page.rows.length === 0) show("jobs", note(none));
  else if (data.finished && !hasFailed(data.finished)) show("jobs", finishedTable(place, data.finished.rows));
  else if (data.page && !hasFailed(data.page)) show("jobs", jobTable(data, place, data.page.rows));
}

/** @type {(data: TopicData, given: Place) => void} */
export function showTopic(data, given) {
  if (!given.state && data.stats?.is_dlq) return location.replace(fragment({ ...given, state: "dead" }));
  const place = { ...given, state: given.state || "ready" };
  showGroups(data, place);
  showTenants(data, place);
  showStates(data, place);
  showSearch(data, place);
  showPage(data, place);
  showJob(data, place);
  showHistory(data, place.topic ?? "");
  showRunTimes(data);
}

/**
 * Removes all that belongs to the topic before, so that no button of it stands under the new name.
 * @type {(topic: string, isOfJob: boolean) => void}
 */
export function beginTopic(topic, isOfJob) {
  byId("topic").classList.toggle("of-job", isOfJob);
  show("topic-name", isOfJob ? link({ topic }, topic) : topic);
  for (const id of ["topic-actions", "groups", "tenants", "states", "search-actions", "pages", "job"]) show(id);
  show("jobs", note("Loading…"));
  for (const id of ["job", "tenants-card", "reasons-card", "history", "run-times-card"]) byId(id).hidden = true;
}
