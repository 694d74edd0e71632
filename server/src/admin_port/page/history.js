// Shows the past: the events of the open job, and the history and the run times of its topic.

import { keyed } from "./patch.js";
import { link } from "./routes.js";
import { block, byId, count, duration, element, exactly, hasFailed, line, muted, name, note, part } from "./view.js";
import { plural, remarks, show, stateBadge, table, TIME_ZONE, timeOfDay } from "./view.js";

/** @typedef {import("./data.d.ts").TopicData} TopicData */
/** @typedef {import("./view.js").Content} Content */

/**
 * The command can be pasted into a shell. A name with escapes cannot, so the viewer must fill it in.
 * @type {(topic: string) => Content[]}
 */
export function historyAdvice(topic) {
  const quoted = /^\w[\w.:/-]*$/.test(topic) ? topic : `'${topic.replaceAll("'", "'\\''")}'`;
  const command = `quorate QSET ${/^-|\\/.test(topic) ? "TOPIC" : quoted} HISTORY 100000 604800000`;
  return ["To keep 100,000 failures and ends for a week, with their bodies, run ", element("code", "command", command)];
}

/** @type {(event: import("./data.d.ts").JobEvent) => HTMLElement} */
function eventLine({ outcome, group, attempt, worker, reason, started_at, ended_at }) {
  const facts = remarks([
    attempt > 0 && `attempt ${count(attempt)}`,
    started_at !== null && `ran for ${duration(Math.max(ended_at - started_at, 0))}`,
  ]);
  const what = line(
    stateBadge(outcome),
    facts,
    ...(worker === null ? [] : [muted("on"), name(worker)]),
    ...(group === "default" ? [] : [muted("in group"), name(group)]),
  );
  const [first = "", ...rest] = reason?.trimEnd().split("\n") ?? [];
  const preview = element("bdi", "preview", first);
  const why =
    rest.length > 0 ? element("details", "", element("summary", "", preview), block("", rest.join("\n"))) : preview;
  const row = element("div", "timed", what, timeOfDay(ended_at), ...(reason ? [why] : []));
  return keyed(`${outcome} ${attempt} ${ended_at} ${group}`, row);
}

/** @type {(past: TopicData["past"], topic: string) => HTMLElement[]} */
export function eventParts(past, topic) {
  if (!past) return [];
  if (hasFailed(past)) return [part("events", note(`The history is not available: ${past.error}.`))];
  if (past.is_off) {
    const advice = historyAdvice(topic.replace(/\.dlq$/, ""));
    return [part("events", element("p", "muted", "This topic keeps no history. ", ...advice))];
  }
  if (past.events.length === 0) return [];
  const title = element("h4", "", "History ", remarks(["newest first", past.has_more && "older events are left out"]));
  return [part("events", title, ...past.events.map(eventLine))];
}

/** @type {(data: TopicData, topic: string) => void} */
export function showHistory({ info, has_level_5, is_unknown, stats, job, past }, topic) {
  const isKnown = has_level_5 && !is_unknown && !(info && hasFailed(info));
  const { history, events = 0, oldest_event_at: oldest } = info && !hasFailed(info) ? info : {};
  // An open job has the same advice.
  byId("history").hidden = !isKnown || (!history && Boolean(stats?.is_dlq || job || past));
  if (!history) return show("history", "This topic forgets a job when it ends. ", ...historyAdvice(topic));
  const [max, ms] = history;
  const time = ms % 86_400_000 === 0 ? plural(ms / 86_400_000, "day") : exactly(ms);
  const topics = topic.replaceAll(/[*?[]/g, "[$&]");
  show(
    "history",
    `The history has ${plural(events, "event")}`,
    ...(oldest ? [" since ", timeOfDay(oldest), ` (${TIME_ZONE})`] : []),
    `. It keeps up to ${count(max)}, each for ${time}. `,
    link({ search: "1", topics, state: "done" }, "Show finished jobs"),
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
  show("run-times-title", "Run times ", remarks([`mean ${duration(sum / total)}`, "under the present leader"]));
  show("run-times", table(["Until the answer", "#Jobs", ""], shown));
}
