// The search among the jobs of a topic, its dead letters by reason, and the actions on all hits.

import { actionButton } from "./actions.js";
import { fragment, here, link } from "./routes.js";
import { TIME_FIELDS, timeText, typedRange } from "./times.js";
import { byId, count, element, line, muted, note, plural, show, table } from "./view.js";

/** @typedef {import("./data.d.ts").TopicData} TopicData */
/** @typedef {import("./routes.js").Place} Place */

const FIELDS = /** @type {const} */ (["tenant", "key", "contains", "outcome"]);

/** @type {(field: string) => HTMLInputElement} */
const inputOf = (field) => /** @type {HTMLInputElement} */ (byId(`search-${field}`));

/**
 * The part of a place that selects jobs.
 * @type {(place: Place) => Place}
 */
export function searchOf({ topic, state, group, tenant, key, contains, reason, outcome, since, until }) {
  return { topic, state, group, tenant, key, contains, ...(state === "finished" ? { outcome, since, until } : { reason }) };
}

/** @type {(place: Place) => boolean} */
export const isSearch = (place) => Boolean(place.reason) || [...FIELDS, ...TIME_FIELDS].some((field) => place[field]);

/** The fields that the viewer has changed. A name from a link keeps its spaces. */
function typedFields() {
  const changed = FIELDS.filter((field) => inputOf(field).value !== (here()[field] ?? ""));
  return changed.map((field) => /** @type {const} */ ([field, inputOf(field).value.trim()]));
}

export const hasUnsentSearch = () => typedFields().some(([field, text]) => text !== (here()[field] ?? ""));

export function submitSearch() {
  const range = typedRange(inputOf, here());
  if (range) location.hash = fragment(searchOf({ ...here(), ...Object.fromEntries(typedFields()), ...range }));
}

/**
 * Only a move changes the fields, so that a refresh keeps what the viewer types.
 * @type {(place: Place, before: Place) => void}
 */
export function fillSearch(place, before) {
  for (const field of FIELDS) if (place[field] !== before[field]) inputOf(field).value = place[field] ?? "";
  if (place.state !== before.state) inputOf("outcome").value = place.outcome ?? "";
  for (const field of TIME_FIELDS) {
    if (place[field] !== before[field] || place.state !== before.state) inputOf(field).value = timeText(place[field]);
  }
}

/** @type {(data: TopicData, place: Place) => void} */
function showReasons({ reasons }, place) {
  byId("reasons-card").hidden = !reasons?.jobs;
  if (!reasons) return;
  const rows = reasons.rows.map(({ reason, text, jobs }) => {
    const label = element("bdi", "preview", text);
    return [count(jobs), reason ? link({ ...searchOf(place), reason }, label) : muted("no reason is stored")];
  });
  const rest = reasons.jobs - reasons.rows.reduce((sum, row) => sum + row.jobs, 0);
  const part = reasons.has_more ? `of the oldest ${count(reasons.jobs)}; quorate job reasons counts all` : "";
  show("reasons-title", "Reasons ", muted(part));
  show(
    "reasons",
    table(["#Jobs", "First line"], rows, reasons.rows.map((row) => row.reason)),
    ...(rest > 0 ? [note(`And ${plural(rest, "job")} with other reasons.`)] : []),
  );
}

/** @type {(data: TopicData, place: Place) => void} */
export function showSearch(data, place) {
  const { topic = "", state, group, tenant, key, contains, reason, since, until } = place;
  for (const field of ["key", "contains"]) inputOf(field).hidden = !data.has_full_access;
  for (const field of ["outcome", ...TIME_FIELDS]) inputOf(field).hidden = state !== "finished";
  const everywhere = link({ search: "1", tenant, key, contains, since, until }, "Search everywhere");
  const hasHits = data.page && "rows" in data.page && (data.page.rows.length > 0 || data.page.next !== null);
  const all = { topic, search: searchOf(place), subject: `all ${state} jobs${isSearch(place) ? " that match" : ""}` };
  const canRetry = hasHits && (state === "dead" || state === "delayed");
  const only = reason ? [muted("only the reason"), element("bdi", "preview", reason)] : [];
  show(
    "search-actions",
    line(...only, ...(isSearch(place) ? [link({ topic, state, group }, "Clear")] : [])),
    ...(tenant || key || contains ? [everywhere] : []),
    ...(canRetry ? actionButton(data, "Retry all", { action: "retry", ...all, withChildren: true }) : []),
    ...(hasHits ? actionButton(data, "Remove all", { action: "remove", ...all }) : []),
  );
  showReasons(data, place);
}
