// The buttons that change something, and the message about their outcome.

import { keyed } from "./patch.js";
import { NoAnswer, request } from "./routes.js";
import { byId, count, element, hasFailed, plural, show } from "./view.js";

/** @typedef {import("./data.d.ts").Failure} Failure */
/**
 * `subject` names the job, group, tenant or topic in a sentence. `search` selects many jobs.
 * `name` is that of a signal or a sleep.
 * @typedef {{ action: import("./data.d.ts").ActionName, subject: string, topic?: string, id?: string,
 *   group?: string, tenant?: string, search?: import("./routes.js").Place, children?: boolean, name?: string,
 *   isSleep?: boolean, isMessage?: boolean, deadChildren?: boolean, isParentGone?: boolean }} Action
 * @typedef {{ ids: string[], hasSteps: boolean, orphans: number, skipped: number }} Found
 * @typedef {Pick<Action, "topic" | "id" | "subject">} Target
 * @typedef {[import("./view.js").Tone, string]} Outcome
 */

const DONE = {
  retry: "is ready again",
  remove: "was removed",
  signal: "was sent",
  pause: "is paused",
  resume: "was resumed",
};
const NOT_RETRIED = "is no longer dead or delayed, its group is deleted, or a consumer of the DLQ holds it";
const UNKNOWN = "The outcome is unknown; check the state before you try again";
const WITH_CHILDREN = "Their failed children run again too, unless a parent has caught the error.";
export const PARENT_GONE = "If the parent was cancelled, this work may no longer be wanted.";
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
 * The IDs of messages without a reply. The viewer can send such a message again, and the job gets it once.
 * @type {Map<string, string>}
 */
const unconfirmedMessages = new Map();

/**
 * Returns the button, or none if the viewer cannot use it.
 * @type {(data: import("./data.d.ts").JobData, label: string, action: Action) => HTMLElement[]}
 */
export function actionButton(data, label, action) {
  if (!data.actions.includes(action.action)) return [];
  const button = element("button", action.action === "remove" ? "bad" : "", label);
  button.dataset.action = JSON.stringify(action);
  button.ariaLabel = `${label}: ${action.subject}`;
  // Pause becomes Resume, and keeps the focus.
  return [keyed(action.id || action.search ? `${label} ${action.id}` : "pause", button)];
}

/** @type {(...outcome: Outcome) => void} */
function report(tone, text) {
  show("outcome", text);
  byId("outcome").className = tone;
}

/**
 * Returns the reply, or throws an error whose message is a sentence for the viewer.
 * @type {(values: Record<string, string | undefined>) => Promise<number | string | null>}
 */
async function post(values) {
  const reply = /** @type {Failure | number | string | null} */ (
    await request("POST", "action", values).catch((/** @type {Error} */ error) => {
      throw new Error(`${error.message}.${error instanceof NoAnswer ? ` ${UNKNOWN}.` : ""}`);
    })
  );
  if (reply === null || typeof reply !== "object") return reply;
  const text = `${reply.code === "INDOUBT" ? UNKNOWN : "Nothing was changed"}: ${reply.error}.`;
  throw new Error(text, { cause: reply.code });
}

/** @type {(value: string) => unknown} */
function parseValue(value) {
  try {
    return JSON.parse(value);
  } catch {
    throw new Error('Nothing was sent: the value is not JSON. Put a string in quotes, such as "text".');
  }
}

/** @type {(action: Action) => Promise<Outcome | undefined>} */
async function sendMessage({ subject, action, topic, id }) {
  const value = prompt(`Send a JSON message to the inbox of ${subject}, such as "cancel" or {"price": 12}:`);
  if (value === null) return undefined;
  if (parseValue(value) === null) return ["bad", "Nothing was sent: a job cannot tell null from a timeout."];
  const key = JSON.stringify([topic, id, value]);
  const name = unconfirmedMessages.get(key) ?? `page-${crypto.getRandomValues(new BigUint64Array(1))[0]?.toString(16)}`;
  unconfirmedMessages.set(key, name);
  report("unknown", "Sending…");
  const reply = await post({ action, topic, id, name, value, inbox: "1" });
  unconfirmedMessages.delete(key);
  if (reply === null) return ["warning", "Nothing was changed: the job is gone, or its inbox is closed."];
  return ["good", reply ? `The message was sent to ${subject}.` : "The job already has this message from your last try."];
}

/** @type {(action: Action) => Promise<Outcome | undefined>} */
async function signal({ subject, action, topic, id, name, isSleep }) {
  const question = `Send the ${subject} with a JSON value, such as true, 17 or "text":`;
  const value = isSleep ? (confirm(`End the ${subject} now?`) ? "null" : null) : prompt(question, "true");
  if (value === null) return undefined;
  parseValue(value);
  report("unknown", "Sending…");
  // The node gets the typed text, because JavaScript would round a large number.
  const reply = await post({ action, topic, id, name, value });
  if (reply) return ["good", `The ${subject} ${isSleep ? "has ended" : DONE.signal}.`];
  return ["warning", `Nothing was changed: ${reply === null ? "the job is gone" : "this wait has already finished"}.`];
}

/** @type {(action: Action) => Promise<Outcome | undefined>} */
async function actOnOne({ subject, action, topic, id, group, tenant, children, deadChildren, isParentGone }) {
  const question = `Remove the ${subject} from all groups of “${topic}”? This cannot be undone.`;
  if (action === "remove" && !confirm(question)) return undefined;
  if (isParentGone && !confirm(`The parent of ${subject} is gone. ${PARENT_GONE} Retry it?`)) return undefined;
  report("unknown", "Sending…");
  const options = { children: children ? "1" : undefined, dead_children: deadChildren ? "1" : undefined };
  const reply = await post({ action, topic, id, group, tenant, ...options });
  const all = children && Number(reply) > 1 ? ` In total, ${plural(Number(reply), "job")} changed.` : "";
  if (reply !== 0) return ["good", `The ${subject} ${DONE[action]}.${all}`];
  return ["warning", `Nothing was changed: the ${subject} ${action === "retry" ? NOT_RETRIED : "is gone"}.`];
}

/** @type {(action: Pick<Action, "action" | "search">) => Promise<Found>} */
async function findIds({ action, search }) {
  const pages = [];
  let hasSteps = false;
  let orphans = 0;
  let skipped = 0;
  for (let /** @type {string | null} */ cursor = "0", found = 0; cursor; ) {
    report("unknown", `Counting… ${plural(found, "job")}`);
    const page = /** @type {import("./data.d.ts").JobIds} */ (await request("GET", "job-ids", { ...search, cursor }));
    if (hasFailed(page)) throw new Error(`Nothing was changed: ${page.error}.`);
    pages.push(page.ids);
    if (action === "retry") skipped += page.no_redrive.length;
    else pages.push(page.no_redrive);
    hasSteps ||= page.has_steps;
    orphans += page.without_parent;
    found += page.ids.length;
    cursor = page.next;
  }
  return { ids: pages.flat(), hasSteps, orphans, skipped };
}

/**
 * Changes only the jobs that it has counted, so a job that dies again does not keep it running.
 * @type {(action: Action) => Promise<Outcome | undefined>}
 */
async function actOnAll({ action, topic, search = {}, children }) {
  const find = () => findIds({ action, search });
  const { ids: counted, hasSteps, orphans, skipped } = await find();
  const left = skipped > 0 ? ` Skipping ${plural(skipped, "job")} with the mark “no redrive”.` : "";
  if (counted.length === 0) return ["warning", `Nothing was changed${left ? `.${left}` : ": no job matches."}`];
  const filters = FILTERS.flatMap(([field, words]) => (search[field] ? [` ${words} “${search[field]}”`] : []));
  const jobs = plural(counted.length, `${search.state} job`) + filters.join(" and");
  const done = action === "retry" ? "Retried" : "Removed";
  const removal = `Remove ${jobs} from all groups of “${topic}”? This cannot be undone.`;
  const retry = `Retry ${jobs} of “${topic}”?${children && hasSteps ? ` ${WITH_CHILDREN}` : ""}`;
  const warning = orphans > 0 ? ` The parent of ${plural(orphans, "job")} is gone. ${PARENT_GONE}` : "";
  if (!confirm(action === "retry" ? retry + left + warning : removal)) return undefined;
  // During the question, a job may have started.
  const stillFound = new Set((await find()).ids);
  const ids = counted.filter((id) => stillFound.has(id));
  let changed = 0;
  const progress = () =>
    changed > counted.length
      ? `${done} ${plural(changed, "job")}, including children.`
      : `${done} ${count(changed)} of ${plural(counted.length, "job")}.`;
  for (let at = 0, size = BATCH_JOBS; at < ids.length; ) {
    report("unknown", `${progress()} Keep this page open.`);
    const batch = ids.slice(at, at + size);
    try {
      changed += Number(await post({ action, topic, id: batch.join(","), children: children ? "1" : undefined }));
      at += batch.length;
    } catch (thrown) {
      const error = /** @type {Error} */ (thrown);
      if (error.cause !== "TOOBIG" || batch.length === 1) {
        throw new Error(`${progress()} The next batch failed. ${error.message}`, { cause: thrown });
      }
      // Together, these jobs have too many children for one request.
      size = Math.floor(batch.length / 2);
    }
  }
  if (changed >= counted.length) return ["good", progress()];
  return ["warning", `${progress()} The others changed in the meantime, or cannot be ${done.toLowerCase()}.`];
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
  const send = action.isMessage ? sendMessage : signal;
  const outcome = await (action.search ? actOnAll : action.action === "signal" ? send : actOnOne)(action).catch(
    (/** @type {Error} */ error) => /** @type {Outcome} */ (["bad", error.message]),
  );
  running.delete(text);
  if (outcome) report(...outcome);
  else show("outcome");
  return Boolean(outcome);
}
