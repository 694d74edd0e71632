// The buttons that change something, and the message about their outcome.

import { keyed } from "./patch.js";
import { NoAnswer, request } from "./routes.js";
import { byId, count, element, hasFailed, plural, show } from "./view.js";

/** @typedef {import("./data.d.ts").Failure} Failure */
/**
 * `subject` names the job, group, tenant or topic in a sentence. `search` selects many jobs.
 * @typedef {{ action: import("./data.d.ts").ActionName, subject: string, topic?: string, id?: string,
 *   group?: string, tenant?: string, search?: import("./routes.js").Place }} Action
 * @typedef {[import("./view.js").Tone, string]} Outcome
 */

const DONE = { retry: "is ready again", remove: "is removed", pause: "is paused", resume: "is resumed" };
const NOT_RETRIED = "is no longer dead or delayed, its group is deleted, or a consumer of the DLQ holds it";
const UNKNOWN = "The outcome is unknown; look at the state before you try again";
const FILTERS = /** @type {const} */ ([
  ["group", "in the group"],
  ["tenant", "of the tenant"],
  ["key", "with the key"],
  ["contains", "with the text"],
  ["reason", "with the reason"],
]);
/** Their ids fit into a URL. */
const BATCH_JOBS = 200;

/** The actions that wait for their response. */
const running = new Set();

/**
 * Returns the button, or none if the viewer cannot use it.
 * @type {(data: import("./data.d.ts").TopicData, label: string, action: Action) => HTMLElement[]}
 */
export function actionButton(data, label, action) {
  if (!data.actions.includes(action.action)) return [];
  const button = element("button", action.action === "remove" ? "bad" : "", label);
  button.dataset.action = JSON.stringify(action);
  button.ariaLabel = `${label}: ${action.subject}`;
  // Pause becomes Resume, and keeps the focus.
  return [keyed(action.id || action.search ? `${action.action} ${action.id}` : "pause", button)];
}

/** @type {(...outcome: Outcome) => void} */
function report(tone, text) {
  show("outcome", text);
  byId("outcome").className = tone;
}

/**
 * Returns the reply, or throws an error whose message is a sentence for the viewer.
 * @type {(values: Record<string, string | undefined>) => Promise<number | string>}
 */
async function post(values) {
  const reply = /** @type {Failure | number | string} */ (
    await request("POST", "action", values).catch((/** @type {Error} */ error) => {
      throw new Error(`${error.message}.${error instanceof NoAnswer ? ` ${UNKNOWN}.` : ""}`);
    })
  );
  if (typeof reply !== "object") return reply;
  throw new Error(`${reply.code === "INDOUBT" ? UNKNOWN : "Nothing was changed"}: ${reply.error}.`);
}

/** @type {(action: Action) => Promise<Outcome | undefined>} */
async function actOnOne({ subject, action, topic, id, group, tenant }) {
  const question = `Remove the ${subject} from all groups of “${topic}”? This cannot be undone.`;
  if (action === "remove" && !confirm(question)) return undefined;
  report("unknown", "Sending…");
  if ((await post({ action, topic, id, group, tenant })) !== 0) return ["good", `The ${subject} ${DONE[action]}.`];
  return ["warning", `Nothing was changed: the ${subject} ${action === "retry" ? NOT_RETRIED : "is gone"}.`];
}

/** @type {(search: import("./routes.js").Place) => Promise<string[]>} */
async function findIds(search) {
  const pages = [];
  for (let /** @type {string | null} */ cursor = "0", found = 0; cursor; ) {
    report("unknown", `Counting… ${plural(found, "job")}`);
    const page = /** @type {import("./data.d.ts").JobIds} */ (await request("GET", "job-ids", { ...search, cursor }));
    if (hasFailed(page)) throw new Error(`Nothing was changed: ${page.error}.`);
    pages.push(page.ids);
    found += page.ids.length;
    cursor = page.next;
  }
  return pages.flat();
}

/**
 * Changes only the jobs that it has counted, so a job that dies again does not keep it running.
 * @type {(action: Action) => Promise<Outcome | undefined>}
 */
async function actOnAll({ action, topic, search = {} }) {
  const counted = await findIds(search);
  if (counted.length === 0) return ["warning", "Nothing was changed: no job matches."];
  const filters = FILTERS.flatMap(([field, words]) => (search[field] ? [` ${words} “${search[field]}”`] : []));
  const jobs = plural(counted.length, `${search.state} job`) + filters.join(" and");
  const done = action === "retry" ? "Retried" : "Removed";
  const removal = `Remove ${jobs} from all groups of “${topic}”? This cannot be undone.`;
  if (!confirm(action === "retry" ? `Retry ${jobs} of “${topic}”?` : removal)) return undefined;
  // During the question, a job may have begun to run.
  const stillFound = new Set(await findIds(search));
  const ids = counted.filter((id) => stillFound.has(id));
  let changed = 0;
  const progress = () => `${done} ${count(changed)} of ${plural(counted.length, "job")}.`;
  for (let at = 0; at < ids.length; at += BATCH_JOBS) {
    report("unknown", `${progress()} Keep this page open.`);
    const reply = await post({ action, topic, id: ids.slice(at, at + BATCH_JOBS).join(",") }).catch((error) => {
      throw new Error(`${progress()} The next step has failed. ${error.message}`);
    });
    changed += Number(reply);
  }
  if (changed >= counted.length) return ["good", progress()];
  return ["warning", `${progress()} The others had changed meanwhile, or cannot be ${done.toLowerCase()}.`];
}

/**
 * Runs the action of a click, and returns false if there was none.
 * @type {(event: MouseEvent) => Promise<boolean>}
 */
export async function act(event) {
  const text = event.target instanceof HTMLElement && event.target.dataset.action;
  // The second click of a double click could hit the job that has moved up.
  if (!text || event.detail > 1 || running.has(text)) return false;
  const action = /** @type {Action} */ (JSON.parse(text));
  running.add(text);
  const outcome = await (action.search ? actOnAll : actOnOne)(action).catch(
    (/** @type {Error} */ error) => /** @type {Outcome} */ (["bad", error.message]),
  );
  running.delete(text);
  if (outcome) report(...outcome);
  else show("outcome");
  return Boolean(outcome);
}
