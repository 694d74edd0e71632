// Sends an action to the node, and shows its outcome in whichever view the viewer is by then.

import { NoAnswer, request } from "./routes.js";
import { byId, element, show } from "./view.js";

/** @typedef {import("./data.d.ts").Failure} Failure */
/** @typedef {[import("./view.js").Tone, string]} Outcome */
/** @typedef {(progress: string) => void} Progress */

const UNKNOWN = "The outcome is unknown; check the state before you try again";
const TONES_WORST_FIRST = ["bad", "warning", "unknown", "good"];

/**
 * The message of each action that runs, or has ended since the last one began. So the progress of
 * one action cannot replace the error of another.
 * @type {Map<string, Outcome>}
 */
const messages = new Map();
const running = new Set();

/** @type {(key: string, outcome: Outcome | undefined) => void} */
function report(key, outcome) {
  if (outcome) messages.set(key, outcome);
  else messages.delete(key);
  const shown = [...messages.values()];
  show("outcome", ...shown.map(([, text]) => element("div", "", text)));
  byId("outcome").className = TONES_WORST_FIRST.find((worst) => shown.some(([tone]) => tone === worst)) ?? "";
}

/**
 * Runs an action, unless the one with this key still runs. Returns false if it has no outcome.
 * @type {(key: string, run: (progress: Progress) => Promise<Outcome | undefined>) => Promise<boolean>}
 */
export async function runAndReport(key, run) {
  if (running.has(key)) return false;
  for (const earlier of messages.keys()) if (!running.has(earlier)) messages.delete(earlier);
  running.add(key);
  const outcome = await run((text) => report(key, ["unknown", text])).catch(
    (/** @type {Error} */ error) => /** @type {Outcome} */ (["bad", error.message]),
  );
  running.delete(key);
  report(key, outcome);
  return Boolean(outcome);
}

/**
 * Returns the reply, or throws an error whose message is a sentence for the viewer.
 * @type {(values: Record<string, string | undefined>, body?: string) => Promise<number | string | null>}
 */
export async function post(values, body) {
  const reply = /** @type {Failure | number | string | null} */ (
    await request("POST", "action", values, body).catch((/** @type {Error} */ error) => {
      throw new Error(`${error.message}.${error instanceof NoAnswer ? ` ${UNKNOWN}.` : ""}`);
    })
  );
  if (reply === null || typeof reply !== "object") return reply;
  const text = `${reply.code === "INDOUBT" ? UNKNOWN : "Nothing was changed"}: ${reply.error}.`;
  throw new Error(text, { cause: reply.code });
}
