// One search among the jobs, dead letters and events of all topics.

import { historyAdvice } from "./history.js";
import { fragment, here, link, request } from "./routes.js";
import { TIME_FIELDS, timeText, typedRange } from "./times.js";
import { summaryCell } from "./values.js";
import { byId, count, element, hasFailed, line, muted, name, note, plural, show, stateBadge, table } from "./view.js";
import { jobWarnings, sentence, TIME_ZONE, timeOfDay } from "./view.js";

/** @typedef {import("./data.d.ts").Found} Found */
/** @typedef {import("./data.d.ts").SearchData} SearchData */
/** @typedef {import("./routes.js").Place} Place */
/** @typedef {import("./view.js").Content} Content */

const FIELDS = /** @type {const} */ (["name", "tenant", "key", "contains", "topics", "state"]);
const HIDDEN_FIELDS = ["name", "key", "contains"];
const NAMED_TOPICS_MAX = 3;

/** @type {(field: string) => HTMLInputElement} */
const inputOf = (field) => /** @type {HTMLInputElement} */ (byId(`finder-${field}`));

/** @type {(place: Place) => boolean} */
const hasSearch = (place) => [...FIELDS, ...TIME_FIELDS].some((field) => place[field]);

/** Returns the fragment of the search in the form, if it is valid. A name from a link keeps its spaces. */
export function typedSearch() {
  const range = typedRange(inputOf, here());
  if (!range) return undefined;
  const typed = FIELDS.map((field) => {
    const { value } = inputOf(field);
    return [field, value === here()[field] ? value : value.trim()];
  });
  const place = { search: "1", ...Object.fromEntries(typed), ...range };
  return fragment(hasSearch(place) ? place : { ...place, topics: "*" });
}

/** @type {(place: Place) => void} */
export function beginSearch(place) {
  for (const field of FIELDS) inputOf(field).value = place[field] ?? "";
  for (const field of TIME_FIELDS) inputOf(field).value = timeText(place[field]);
  for (const id of ["hits-card", "finder-history"]) byId(id).hidden = true;
  show("finder-notes", ...(hasSearch(place) ? [note("Searching…")] : []));
}

/** @type {(place: Place) => Promise<SearchData>} */
export async function search(place) {
  const match = hasSearch(place) ? place.topics || "*" : undefined;
  return /** @type {SearchData} */ (await request("GET", "search", { ...place, match }));
}

/** @type {(topics: string[]) => Content[]} */
function listed(topics) {
  const first = topics.slice(0, NAMED_TOPICS_MAX).flatMap((topic) => [", ", link({ topic }, name(topic))]);
  const rest = topics.length - NAMED_TOPICS_MAX;
  return [...first.slice(1), rest > 0 ? ` and ${plural(rest, "more topic")}` : ""];
}

/** @type {(found: Found) => HTMLElement[]} */
function notesOf({ rows, has_more, topics, has_more_topics, unfinished, not_searched }) {
  /** @type {(...text: Content[]) => HTMLElement} */
  const limit = (...text) => element("p", "notice warning", ...text);
  const summary = has_more
    ? `These are the ${here().cursor ? "next" : "newest"} ${count(rows.length)} jobs. More jobs match.`
    : `Found ${plural(rows.length, here().cursor ? "more job" : "job")}. Searched ${plural(topics, "topic")}.`;
  const causes = [...new Set(unfinished.map(([, why]) => why))];
  const stops = causes.slice(0, NAMED_TOPICS_MAX).map((cause) => {
    const affected = unfinished.flatMap(([topic, why]) => (why === cause ? [topic] : []));
    return limit("The search stopped early in ", ...listed(affected), `: ${cause}.`);
  });
  const total = `In total, it stopped early in ${plural(unfinished.length, "topic")}.`;
  return [
    note(topics === 0 ? "No topic matches. A pattern such as shop:* selects several." : summary),
    ...(has_more_topics ? [limit("Some topics were not searched. Enter a narrower pattern in Topics.")] : []),
    ...stops,
    ...(causes.length > stops.length ? [limit(total)] : []),
    ...(not_searched ? [line(muted(sentence(not_searched)))] : []),
  ];
}

/** @type {(hit: import("./data.d.ts").Hit) => Content[]} */
function hitCells(hit) {
  const { topic, first_id: id, state, time } = hit;
  const labels = /** @type {const} */ (["tenant", "key"]).flatMap((field) => {
    const value = hit[field];
    return value === null ? [] : [muted(field), link({ search: "1", [field]: value }, name(value))];
  });
  const opener = link({ topic, job: id }, name(topic), ` ${id}`);
  const named = hit.name === null ? [] : [line(muted("name"), name(hit.name))];
  const job = element("div", "", line(opener), ...named, line(...labels));
  const badges = line(stateBadge(state), ...jobWarnings(hit));
  return [job, badges, summaryCell(hit), time === null ? muted("–") : timeOfDay(time)];
}

/** @type {(data: SearchData) => void} */
export function showFound({ found, has_full_access }) {
  byId("finder-limited").hidden = has_full_access;
  for (const field of HIDDEN_FIELDS) inputOf(field).disabled = !has_full_access && !inputOf(field).value;
  if (!found) return (has_full_access ? inputOf("name") : inputOf("tenant")).focus();
  if (hasFailed(found)) return show("finder-notes", element("p", "notice", `Not available: ${found.error}.`));
  show("finder-notes", ...notesOf(found));
  byId("hits-card").hidden = found.rows.length === 0;
  const keys = found.rows.map((hit) => `${hit.first_id} ${hit.topic}`);
  const titles = ["Job", "State", "Reason, body and result", `Time (${TIME_ZONE})`];
  show("hits", table(titles, found.rows.map(hitCells), keys));
  const next = link({ ...here(), cursor: found.next ?? undefined }, "Older");
  const newest = link({ ...here(), cursor: undefined }, "Newest");
  show("hit-pages", ...(here().cursor ? [newest] : []), ...(found.next ? [next] : []));
  const [first] = found.without_history;
  byId("finder-history").hidden = first === undefined;
  const advice = historyAdvice(first ?? "");
  show("finder-history", "Finished jobs are not kept in ", ...listed(found.without_history), ". ", ...advice);
}
