// Shows what the history of a topic keeps, and its run times.

import { byId, count, duration, element, exactly, hasFailed, note, part } from "./view.js";
import { plural, remarks, show, table, TIME_ZONE, timeOfDay } from "./view.js";

/** @typedef {import("./data.d.ts").TopicData} TopicData */
/** @typedef {import("./view.js").Content} Content */

/**
 * The command can be pasted into a shell. A name with escapes cannot, so the viewer must fill it in.
 * @type {(topic: string) => Content[]}
 */
export function historyAdvice(topic) {
  const quoted = /^\w[\w.:/-]*$/.test(topic) ? topic : `'${topic.replaceAll("'", "'\\''")}'`;
  const command = `quorate QSET ${/^-|\\/.test(topic) ? "TOPIC" : quoted} HISTORY 100000 604800000`;
  return ["To keep 100,000 failures and outcomes for a week, with their bodies, run ", element("code", "command", command)];
}

/**
 * Says why the open job has no events.
 * @type {(past: TopicData["past"], topic: string) => HTMLElement[]}
 */
export function missingHistoryParts(past, topic) {
  if (!past) return [];
  if (hasFailed(past)) return [part("events", note(`The history is not available: ${past.error}.`))];
  if (past.is_off) {
    const advice = historyAdvice(topic.replace(/\.dlq$/, ""));
    return [part("events", element("p", "muted", "This topic keeps no history. ", ...advice))];
  }
  return [];
}

/** @type {(data: TopicData, topic: string) => void} */
export function showHistory({ info, is_unknown, stats, job, past }, topic) {
  const isKnown = !is_unknown && !(info && hasFailed(info));
  const { history, events = 0, oldest_event_at: oldest } = info && !hasFailed(info) ? info : {};
  // An open job has the same advice.
  byId("history").hidden = !isKnown || (!history && Boolean(stats?.is_dlq || job || past));
  if (!history) return show("history", "This topic keeps no history of finished jobs. ", ...historyAdvice(topic));
  const [max, ms] = history;
  const time = ms % 86_400_000 === 0 ? plural(ms / 86_400_000, "day") : exactly(ms);
  show(
    "history",
    `The history has ${plural(events, "event")}`,
    ...(oldest ? [" since ", timeOfDay(oldest), ` (${TIME_ZONE})`] : []),
    `. It keeps up to ${count(max)}, each for ${time}.`,
  );
}

/** @type {(data: TopicData) => void} */
export function showRunTimes({ run_times: times }) {
  const total = times?.counts.reduce((sum, answers) => sum + answers, 0) ?? 0;
  byId("run-times-card").hidden = total === 0;
  if (!times || total === 0) return;
  const { counts, bounds, sum } = times;
  const rows = counts.map((answers, at) => {
    const [from = 0, to] = [bounds[at - 1], bounds[at]];
    const share = Object.assign(element("meter", ""), { value: answers / total, ariaHidden: "true" });
    return [to ? `${duration(from)} to ${duration(to)}` : `over ${duration(from)}`, count(answers), share];
  });
  const shown = rows.slice(counts.findIndex(Boolean), counts.findLastIndex(Boolean) + 1);
  show("run-times-title", "Run times ", remarks([`mean ${duration(sum / total)}`, "since the last leader change"]));
  show("run-times", table(["Run time", "#Jobs", ""], shown));
}
