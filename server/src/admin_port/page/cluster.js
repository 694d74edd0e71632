// Says whether the cluster is healthy and this node can stop, and shows nodes, shards and traffic.

import { problemLines } from "./attention.js";
import { link } from "./routes.js";
import {
  badge,
  byId,
  count,
  duration,
  element,
  graph,
  hasFailed,
  line,
  muted,
  name,
  note,
  plural,
  sentence,
  show,
  table,
} from "./view.js";

/** @typedef {import("./data.d.ts").Data} Data */
/** @typedef {import("./data.d.ts").Member} Member */
/** @typedef {import("./data.d.ts").Point} Point */
/** @typedef {import("./data.d.ts").Shard} Shard */
/** @typedef {import("./data.d.ts").Status} Status */
/** @typedef {import("./view.js").Tone} Tone */
/** @typedef {import("./view.js").Content} Content */
/** @typedef {{ tone: Tone, title: string, lines: Content[] }} Answer */

/** With these kinds of problems, the cluster is unhealthy. With the others of `WARNINGS`, it is available. */
const FAULTS = ["damaged_replica", "refused_writes", "refused_clients"];
const WARNINGS = ["waiting_replica", "closed_clients", "impaired_node", "capacity", "catch_up"];
/** The time between two points of the history. */
const POINT_MS = 2000;
/** A slow command is mentioned for a minute. */
const RECENT_POINTS = 60_000 / POINT_MS;

/** @type {(answer: string) => string} */
const reason = (answer) => answer.replace(/^no: /, "");

/**
 * Returns the rest of a sentence about the node, or null if it is healthy.
 * @type {(member: Member) => string | null}
 */
function troubleOf(member) {
  if (member.fault === "cloned") return "is running twice";
  if (member.fault === "unreachable") return "cannot be reached at its peer address";
  return member.contact === "none" ? "does not answer" : member.impairment;
}

/**
 * Returns each text as a sentence that links to a table.
 * @type {(section: string, ...texts: (string | false | null)[]) => Content[]}
 */
const linked = (section, ...texts) => texts.flatMap((text) => (text ? [link({ section }, sentence(text))] : []));

/** @type {(data: Data, members: Member[], shards: Shard[]) => Answer} */
function judgeCluster({ problems, limits }, members, shards) {
  /** @type {(kinds: string[]) => boolean} */
  const has = (kinds) => problems.some(({ kind }) => kinds.includes(kind));
  if (has(["no_leader"])) {
    const part = shards.every((shard) => shard.leader === null) ? "down" : "partly down";
    return { tone: "bad", title: `The cluster is ${part}, or this node is cut off`, lines: [] };
  }
  if (has(FAULTS)) return { tone: "bad", title: "The cluster is unhealthy", lines: [] };
  if (has(WARNINGS)) return { tone: "warning", title: "The cluster is available, but has warnings", lines: [] };
  if (problems.length > 0) return { tone: "warning", title: "The cluster is healthy, but its work is not", lines: [] };
  const summary = `${plural(members.length, "node")} and ${plural(shards.length, "shard")}, all up to date.`;
  const title = limits.length > 0 ? "The cluster is healthy, but not all its work was checked" : "The cluster is healthy";
  return { tone: "good", title, lines: [summary] };
}

/** @type {(status: Status) => Content[]} */
function zoneHints({ survives_zone_loss: answer, leader_zone: zone }) {
  if (answer === null) return [];
  const outcome =
    answer === "ok"
      ? ["The loss of a zone stops no shard."]
      : linked("nodes", `the loss of a zone may stop a shard: ${reason(answer)}`);
  return [...outcome, ...(zone ? [`The leader zone is ${zone}.`] : [])];
}

/** @type {(node: number, status: Status) => Answer} */
function judgeStop(node, { stop }) {
  if (stop !== "ok") return { tone: "warning", title: `Do not stop node ${node}`, lines: [sentence(reason(stop))] };
  const lines = ["Each shard keeps a majority of up-to-date replicas without it."];
  return { tone: "good", title: `Node ${node} can be stopped`, lines };
}

/** @type {(id: string, answer: Answer, problems?: Content[], advice?: Content[]) => void} */
function showAnswer(id, { tone, title, lines }, problems = [], advice = []) {
  /** @type {(className: string, items: Content[]) => HTMLElement} */
  const list = (className, items) => element("ul", className, ...items.map((item) => element("li", "", item)));
  const attention = problems.length > 0 ? [element("h3", "", "Needs attention"), list("problems", problems)] : [];
  byId(id).className = `answer ${tone}`;
  const notes = [...lines, ...advice];
  show(id, element("h2", "", title), ...attention, ...(notes.length > 0 ? [list("", notes)] : []));
}

/** @type {(lags: number[]) => Content} */
function highestLag(lags) {
  return lags.length === 0 ? muted("unknown") : count(Math.max(...lags));
}

/** @type {(own: number, status: Status, members: Member[], shards: Shard[]) => HTMLElement} */
function nodeTable(own, status, members, shards) {
  const lags = shards.flatMap((shard) => shard.lag);
  const hasZones = members.some((member) => member.zone);
  const rows = members.map((member) => {
    const peer = status.links.find(({ node }) => node === member.node);
    const trouble = troubleOf(member);
    const state = trouble ? badge(member.contact === "none" ? "bad" : "warning", trouble) : badge("good", "healthy");
    const standing = member.standing === "active" ? [] : [muted(member.standing)];
    return [
      line(String(member.node), ...(member.node === own ? [muted("this node")] : [])),
      ...(hasZones ? [member.zone ? name(member.zone) : muted("none")] : []),
      line(state, ...standing),
      member.stop === "ok" ? "yes" : "no",
      highestLag(lags.filter(([node]) => node === member.node).map(([, entries]) => entries)),
      peer ? duration(peer.round_trip_us / 1000) : muted("–"),
      `${member.leads} of ${member.holds}`,
      member.client ? name(member.client) : muted("unknown"),
    ];
  });
  const zone = hasZones ? ["Zone"] : [];
  return table(["Node", ...zone, "State", "Can stop", "#Lag", "#Round trip", "#Leads", "Address"], rows);
}

/** @type {(shards: Shard[]) => HTMLElement} */
function shardTable(shards) {
  const rows = shards.map((shard) => [
    String(shard.shard),
    shard.leader === null ? badge("bad", "none") : `node ${shard.leader}`,
    shard.replicas.toSorted((a, b) => a - b).join(", "),
    highestLag(shard.lag.map(([, entries]) => entries)),
  ]);
  return table(["Shard", "Leader", "Replicas on", "#Lag, in log entries"], rows);
}

/**
 * `hints` say why a problem may be missing. Returns the state for the title of the page.
 * @type {(data: Data, hints: Content[]) => string}
 */
export function showCluster(data, hints) {
  const [{ status, members, shards }, problems] = [data, problemLines(data)];
  if (hasFailed(status) || hasFailed(members) || hasFailed(shards)) {
    showAnswer("verdict", { tone: "unknown", title: "The state of the cluster is unknown", lines: hints }, problems);
    showAnswer("stop", { tone: "unknown", title: `Stopping node ${data.node} may be unsafe`, lines: [] });
    for (const id of ["nodes", "shards"]) show(id, note("Not available."));
    return "Unknown";
  }
  const verdict = judgeCluster(data, members, shards);
  const slow = data.history.slice(-RECENT_POINTS).reduce((sum, point) => sum + point.slow_commands, 0);
  const lines = [
    ...verdict.lines,
    ...zoneHints(status),
    ...linked("graphs", slow > 0 && `${plural(slow, "slow command")} in the last minute; see SLOWLOG GET on this node`),
    ...hints,
  ];
  const lacksNode = members.some((member) => member.contact === "none");
  const spread = !lacksNode && status.spread_advice?.replace(/`(.*)`/, "“$1”");
  const advice = linked("nodes", spread ? `${spread}; its option “--dry-run” checks whether the shards fit` : null);
  showAnswer("verdict", { ...verdict, lines }, problems, advice);
  showAnswer("stop", judgeStop(data.node, status));
  show("nodes", nodeTable(data.node, status, members, shards));
  show("shards", shardTable(shards));
  const warning = data.problems.some(({ kind }) => WARNINGS.includes(kind)) ? "Warning" : "Needs attention";
  return { good: "Healthy", warning, bad: "Unhealthy", unknown: "Unknown" }[verdict.tone];
}

/** @type {(data: Data) => void} */
export function showTraffic({ history }) {
  /** @type {(field: keyof Point) => (number | null)[]} */
  const series = (field) => history.map((point) => point[field]);
  show("period", `of this node, in the last ${duration(Math.max(history.length, 1) * POINT_MS)}`);
  show(
    "graphs",
    graph("Commands per second", count, { writes: series("writes_per_second"), reads: series("reads_per_second") }),
    graph("Errors per second", count, { "": series("errors_per_second") }),
    graph("Latency, p99", duration, { write: series("write_ms"), read: series("read_ms") }),
    graph("Disk sync, p99", duration, { "": series("sync_ms") }),
  );
}
