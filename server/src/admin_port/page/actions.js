// The buttons that change something, and the signals and pauses that they send.

import { changeJobs } from "./change.js";
import { post, runAndReport } from "./outcome.js";
import { keyed } from "./patch.js";
import { element } from "./view.js";

/**
 * `subject` names the job, group, tenant or topic in a sentence. `name` is that of a signal or a
 * sleep. `remark` follows the report of a pause or its end.
 * @typedef {{ topic: string, id: string, subject: string }} Target
 * @typedef {Target & { action: "signal", name?: string, isSleep?: boolean, isMessage?: boolean }} Signal
 * @typedef {{ action: "pause" | "resume", subject: string, topic?: string, group?: string, tenant?: string,
 *   remark?: string }} Pause
 * @typedef {import("./scope.js").Change & { subject: string } | Signal | Pause} Action
 * @typedef {import("./outcome.js").Outcome} Outcome
 * @typedef {import("./outcome.js").Progress} Progress
 */

/**
 * The IDs of messages without a reply. The viewer can send such a message again, and the job gets
 * it once.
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
  return [keyed(["pause", "resume"].includes(action.action) ? "pause" : button.ariaLabel, button)];
}

/** @type {(value: string) => unknown} */
function parseValue(value) {
  try {
    return JSON.parse(value);
  } catch {
    throw new Error('Nothing was sent: the value is not JSON. Put a string in quotes, such as "text".');
  }
}

/** @type {(action: Signal, progress: Progress) => Promise<Outcome | undefined>} */
async function sendMessage({ subject, action, topic, id }, progress) {
  const value = prompt(`Send a JSON message to the inbox of ${subject}, such as "cancel" or {"price": 12}:`);
  if (value === null) return undefined;
  if (parseValue(value) === null) return ["bad", "Nothing was sent: a job cannot tell null from a timeout."];
  const key = JSON.stringify([topic, id, value]);
  const name = unconfirmedMessages.get(key) ?? `page-${crypto.getRandomValues(new BigUint64Array(1))[0]?.toString(16)}`;
  unconfirmedMessages.set(key, name);
  progress("Sending…");
  const reply = await post({ action, topic, id, name, inbox: "1" }, value);
  unconfirmedMessages.delete(key);
  if (reply === null) return ["warning", "Nothing was changed: the job is gone, or its inbox is closed."];
  return ["good", reply ? `The message was sent to ${subject}.` : "The job already has this message from your last try."];
}

/** @type {(action: Signal, progress: Progress) => Promise<Outcome | undefined>} */
async function signal({ subject, action, topic, id, name, isSleep }, progress) {
  const question = `Send the ${subject} with a JSON value, such as true, 17 or "text":`;
  const value = isSleep ? (confirm(`End the ${subject} now?`) ? "null" : null) : prompt(question, "true");
  if (value === null) return undefined;
  parseValue(value);
  progress("Sending…");
  // The node gets the typed text, because JavaScript would round a large number.
  const reply = await post({ action, topic, id, name }, value);
  if (reply) return ["good", `The ${subject} ${isSleep ? "has ended" : "was sent"}.`];
  return ["warning", `Nothing was changed: ${reply === null ? "the job is gone" : "this wait has already finished"}.`];
}

/** @type {(action: Pause, progress: Progress) => Promise<Outcome>} */
async function setPause({ subject, action, topic, group, tenant, remark }, progress) {
  progress("Sending…");
  await post({ action, topic, group, tenant });
  const text = `The ${subject} ${action === "pause" ? "is paused" : "was resumed"}.`;
  return remark ? ["warning", `${text} ${remark}`] : ["good", text];
}

/** @type {(action: Action, progress: Progress) => Promise<Outcome | undefined>} */
function run(action, progress) {
  switch (action.action) {
    case "signal":
      return (action.isMessage ? sendMessage : signal)(action, progress);
    case "retry":
    case "remove":
      return changeJobs(action, progress);
    default:
      return setPause(action, progress);
  }
}

/**
 * Runs the action of a click, and returns false if there was none.
 * @type {(event: MouseEvent) => Promise<boolean>}
 */
export async function act(event) {
  const text = event.target instanceof HTMLElement && event.target.dataset.action;
  // The second click of a double click could hit the job that has moved up.
  if (!text || event.detail > 1) return false;
  return runAndReport(text, (progress) => run(JSON.parse(text), progress));
}
