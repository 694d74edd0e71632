// Shows the tenants of a topic, with their jobs, dead letters and limits.

import { actionButton } from "./actions.js";
import { link } from "./routes.js";
import { badge, byId, count, exactly, hasFailed, line, muted, name, note, roughly, show, table } from "./view.js";
import { amount } from "./work.js";

/** @typedef {import("./data.d.ts").Tenant} Tenant */

/** @type {Record<string, string>} */
const HOLDS = { pause: "paused", rate: "at rate limit", maxleased: "at concurrency limit" };
const UNSHOWN = "These tenants have the most jobs. Search by tenant to find the others.";
const UNCOUNTED = "dead letters are counted. Click a number to list all dead letters of that tenant.";
const UNREAD = "Of the first 1,000 tenants by name, these have the most jobs. To compare all, run quorate queue tenants.";

/** @type {(tenant: Tenant) => string} */
function limitsOf({ rate, maxleased, maxlen }) {
  if (rate === undefined) return "–";
  const limits = [
    rate && `${count(rate[0])} in ${exactly(rate[1])}`,
    maxleased && `${count(maxleased)} at a time`,
    maxlen && `${count(maxlen)} stored`,
  ];
  return limits.filter(Boolean).join(" · ") || "none";
}

/** @type {(data: import("./data.d.ts").TopicData, place: import("./routes.js").Place) => void} */
export function showTenants(data, { topic, state, group }) {
  const { tenants } = data;
  byId("tenants-card").hidden = !tenants;
  if (!tenants) return;
  if (hasFailed(tenants)) return show("tenants", note(`Not available: ${tenants.error}.`));
  const isOnlyGroup = tenants.group === "default" && data.info && !hasFailed(data.info) && data.info.groups.length < 2;
  show("tenants-title", "Tenants ", muted(isOnlyGroup ? "" : `in group ${tenants.group}`));
  const more = tenants.dead_of_oldest === null ? "" : "+";
  const groups = data.info && !hasFailed(data.info) ? data.info.groups : [];
  // The table counts the jobs of one group, but a tenant has one pause for all.
  const reach = isOnlyGroup ? "" : " in all groups";
  const paused = groups.filter((it) => it.paused).map((it) => `The group “${it.group}” stays paused.`);
  const rows = tenants.rows.map((row) => {
    const { tenant, held_by: hold } = row;
    const own = { topic, tenant, subject: `tenant “${tenant}”${reach}` };
    const button =
      hold === "pause"
        ? actionButton(data, `Resume${reach}`, { action: "resume", ...own, remark: paused.join(" ") })
        : actionButton(data, `Pause${reach}`, { action: "pause", ...own });
    const counts = /** @type {const} */ (["ready", "leased", "delayed"]).map((state) =>
      link({ topic, state, group, tenant }, amount(row[state])),
    );
    const counted = row.dead === null ? "–" : `${count(row.dead)}${more}`;
    const letters = row.dead ? badge("warning", counted) : muted(counted);
    const dead = link({ topic, state: "dead", group, tenant }, letters);
    const title = line(
      link({ topic, state, group, tenant }, name(tenant)),
      ...(hold ? [badge("unknown", HOLDS[hold] ?? hold)] : []),
    );
    const age = row.ready ? roughly(row.age ?? null) : muted("–");
    return [title, age, ...counts, dead, muted(limitsOf(row)), line(...button)];
  });
  const titles = ["Tenant", "#Oldest ready", "#Ready", "#Leased", "#Delayed", "#Dead letters", "Limits", "#"];
  show(
    "tenants",
    rows.length > 0 ? table(titles, rows, tenants.rows.map((row) => row.tenant)) : note("No tenant has this name."),
    ...(tenants.has_more || tenants.has_unread ? [note(tenants.has_unread ? UNREAD : UNSHOWN)] : []),
    ...(more ? [note(`Only the oldest ${count(tenants.dead_of_oldest ?? 0)} ${UNCOUNTED}`)] : []),
  );
}
