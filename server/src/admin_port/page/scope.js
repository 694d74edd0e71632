// Asks the node which jobs a retry or a removal reaches, and puts this scope into words. The
// question, the requests and the report of the action all come from it.

import { request } from "./routes.js";
import { count, hasFailed, plural } from "./view.js";

/**
 * The action on the job `id`, or on all hits of `search`. `group` limits the retry of one job.
 * `isExplained` is set if the page already shows what happens to the children.
 * @typedef {{ action: "retry" | "remove", topic: string, id?: string, group?: string,
 *   search?: import("./routes.js").Place, withChildren?: boolean, isExplained?: boolean }} Change
 * @typedef {Change & Omit<import("./data.d.ts").JobScope, "next">} Scope
 */

export const PARENT_GONE = "If the parent was cancelled, this work may no longer be wanted.";
const FILTERS = /** @type {const} */ ([
  ["tenant", "of the tenant"],
  ["key", "with the key"],
  ["contains", "with the text"],
  ["reason", "with the reason"],
]);
const LIST = new Intl.ListFormat("en");

/** @type {(target: import("./data.d.ts").JobTarget) => string} */
export const targetKey = ({ id, group }) => `${id} ${group ?? ""}`;

/** @type {(change: Change, progress: import("./outcome.js").Progress) => Promise<Scope>} */
export async function findScope(change, progress) {
  const { action, topic, id, group, search } = change;
  /** @type {import("./data.d.ts").JobScope[]} */
  const pages = [];
  /** @type {(field: "waiting" | "without_parent" | "with_parent" | "skipped") => number} */
  const sum = (field) => pages.reduce((total, page) => total + page[field], 0);
  // A job that has returned to several groups can be on several pages.
  const [targets, groups] = [new Map(), new Map()];
  for (let /** @type {string | null} */ cursor = "0"; cursor; ) {
    progress(search ? `Counting… ${plural(targets.size, "job")}` : "Sending…");
    const values = { ...(search ?? { topic, id, group }), action, cursor };
    const page = /** @type {import("./data.d.ts").JobIds} */ (await request("GET", "job-ids", values));
    if (hasFailed(page)) throw new Error(`${page.error}.`);
    pages.push(page);
    for (const target of page.targets) targets.set(targetKey(target), target);
    for (const [name, jobs] of page.groups) groups.set(name, jobs + (groups.get(name) ?? 0));
    cursor = page.next;
  }
  return {
    ...change,
    targets: [...targets.values()],
    groups: [...groups],
    names_groups: pages.some((page) => page.names_groups),
    reaches_all_groups: pages.some((page) => page.reaches_all_groups),
    may_have_children: pages.some((page) => page.may_have_children),
    children: pages[0]?.children ?? null,
    waiting: sum("waiting"),
    without_parent: sum("without_parent"),
    with_parent: sum("with_parent"),
    skipped: sum("skipped"),
  };
}

/**
 * The topic, and the groups in which the jobs change.
 * @type {(scope: Scope) => string}
 */
export function placeOf({ action, topic, search, groups, names_groups, reaches_all_groups }) {
  const preposition = action === "remove" ? "from" : "in";
  if (reaches_all_groups) return `from all groups of “${topic}”`;
  if (!names_groups || groups.length === 0) return `${preposition} “${topic}”`;
  const names = groups.map(([name, jobs]) => `“${name}”${search && groups.length > 1 ? ` (${count(jobs)})` : ""}`);
  return `${preposition} the group${groups.length > 1 ? "s" : ""} ${LIST.format(names)} of “${topic}”`;
}

/** @type {(scope: Scope) => string} */
function jobsOf({ id, search, targets, reaches_all_groups }) {
  if (!search) return `job ${id}`;
  const filters = FILTERS.flatMap(([field, words]) => (search[field] ? [` ${words} “${search[field]}”`] : []));
  if (reaches_all_groups && search.group) filters.unshift(` of the group “${search.group}”`);
  return plural(targets.length, `${search.state} job`) + filters.join(" and");
}

/** @type {(scope: Scope) => string | false} */
function remainingChildren({ action, withChildren, may_have_children, children }) {
  if (action !== "remove" || withChildren || !may_have_children) return false;
  if (!children) return "Children, if there are any, are not removed.";
  const { open, failed } = children;
  return open + failed > 0 && `Its children are not removed: ${count(open)} unfinished, ${count(failed)} failed.`;
}

/**
 * What a viewer would not expect. These sentences hold before the action, and after it.
 * @type {(scope: Scope) => string[]}
 */
export function remarksOf(scope) {
  const { action, search, waiting, with_parent, skipped, names_groups, reaches_all_groups } = scope;
  const isOfDeadLetters = action === "remove" && search?.state === "dead";
  return [
    reaches_all_groups && "The jobs leave every group in any state, also as dead letters.",
    isOfDeadLetters && names_groups && "A job leaves only the groups in which this list shows it.",
    waiting > 0 &&
      `A retry only wakes ${plural(waiting, "job")} waiting for a signal, a message, a sleep or children. ` +
        "Unchanged code then waits again.",
    remainingChildren(scope),
    with_parent > 0 && `The parent of ${plural(with_parent, "job")} sees the removal as a failed child.`,
    skipped > 0 && `Skipping ${plural(skipped, "job")} with the mark “no redrive”.`,
  ].flatMap((text) => (text ? [text] : []));
}

/**
 * Returns no question for the retry of one job whose button says it all.
 * @type {(scope: Scope) => string | undefined}
 */
export function questionOf(scope) {
  const { action, search, withChildren, isExplained, may_have_children, children, without_parent } = scope;
  const [jobs, remarks] = [jobsOf(scope), remarksOf(scope)];
  if (action === "remove") {
    const family = withChildren ? ", with its unfinished and dead children" : "";
    return [`Remove ${jobs} ${placeOf(scope)}${family}?`, ...remarks, "This cannot be undone."].join(" ");
  }
  if (withChildren && !isExplained && may_have_children && children?.failed !== 0) {
    remarks.push(`${search ? "Their" : "Its"} failed children run again too, unless a parent has caught the error.`);
  }
  if (without_parent > 0) {
    remarks.push(`The parent of ${search ? plural(without_parent, "job") : jobs} is gone. ${PARENT_GONE}`);
  }
  return search || remarks.length > 0 ? [`Retry ${jobs} ${placeOf(scope)}?`, ...remarks].join(" ") : undefined;
}
