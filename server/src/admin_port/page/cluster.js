// Says whether the cluster is well and this node can stop, and shows nodes, shards and traffic.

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
  size,
  table,
} from "./view.js";

/** @typedef {import("./data.d.ts").Data} Data */
/** @typedef {import("./data.d.ts").Member} Member */
/** @typedef {import("./data.d.ts").Point} Point */
/** @typedef {import("./data.d.ts").Shard} Shard */
/** @typedef {import("./data.d.ts").Status} Status */
/** @typedef {import("./view.js").Tone} Tone */
/** @typedef {{ tone: Tone, title: string, lines: string[] }} Answer */

/** A disk is slow if its last syncs each took longer than this, as in the log. */
const SLOW_SYNC_MS = 100;
/** The verdict shows the progress of at most this many shards. */
const SIMILAR_LINES_MAX = 4;
/** The time between two points of the history. */
const POINT_MS = 2000;
/** A slow command is mentioned for a minute. */
const RECENT_POINTS = 60_000 / POINT_MS;

/** @type {(answer: string) => string} */
const reason = (answer) => answer.replace(/^no: /, "");

/** @type {(shards: number[]) => string} */
const shardList = (shards) => `${shards.length === 1 ? "shard" : "shards"} ${shards.join(", ")}`;

/**
 * Returns the rest of a sentence about the node, or null if it is well.
 * @type {(member: Member) => string | null}
 */
function troubleOf(member) {
  if (member.fault === "cloned") return "runs twice";
  if (member.fault === "unreachable") return "cannot be reached at its peer address";
  return member.contact === "none" ? "does not answer" : member.impairment;
}

/** @type {(status: Status) => string[]} */
function catchUps({ shards }) {
  return shards.flatMap(({ shard, catch_up: progress }) => {
    if (!progress) return [];
    const start = `this node catches up in shard ${shard}`;
    if (progress.fetched_bytes === null) return [`${start}: ${count(progress.entries)} log entries remain`];
    const whole = progress.total_bytes === null ? "" : ` of ${size(progress.total_bytes)}`;
    return [`${start}: it has fetched ${size(progress.fetched_bytes)}${whole} of a snapshot`];
  });
}

/** @type {(data: Data, status: Status, members: Member[], shards: Shard[]) => Answer} */
function judgeCluster(data, status, members, shards) {
  const leaderless = shards.filter((shard) => shard.leader === null).map((shard) => shard.shard);
  const refusals = new Set(status.shards.filter((shard) => shard.writes !== "ok").map((shard) => reason(shard.writes)));
  const differing = status.shards.filter((shard) => shard.differs_from.length > 0).map((shard) => shard.shard);
  const faults = [
    ...(leaderless.length > 0 ? [`this node knows no leader of ${shardList(leaderless)} (missing below)`] : []),
    ...[...refusals].map((why) => `new data is refused: ${why}`),
    ...(differing.length > 0 ? [`the replicas of ${shardList(differing)} differ`] : []),
    ...(status.lost.length > 0 ? [`this node has lost its data of ${shardList(status.lost)}`] : []),
  ];
  const warnings = members.flatMap((member) => (troubleOf(member) ? [`node ${member.node} ${troubleOf(member)}`] : []));
  const syncs = data.history.flatMap((point) => point.sync_ms ?? []).slice(-3);
  const isImpaired = members.some((member) => member.node === data.node && member.impairment);
  if (!isImpaired && syncs.length === 3 && Math.min(...syncs) > SLOW_SYNC_MS) warnings.push("this node has a slow disk");
  if (status.memory === "full" && refusals.size === 0) warnings.push("the memory of this node is full");
  if (status.memory_advice) warnings.push(`this node is short of memory; ${status.memory_advice}`);
  if (status.disk_advice) warnings.push(`this node is short of disk space; ${status.disk_advice}`);
  warnings.push(...status.capacity_warnings.slice(0, SIMILAR_LINES_MAX));
  warnings.push(...catchUps(status).slice(0, SIMILAR_LINES_MAX));
  if (data.not_ready && leaderless.length === 0) warnings.push(data.not_ready);
  const lines = [...faults, ...warnings].map(sentence);
  if (leaderless.length > 0) {
    const part = leaderless.length === shards.length ? "down" : "partly down";
    return { tone: "bad", title: `The cluster is ${part}, or this node is cut off`, lines };
  }
  if (faults.length > 0) return { tone: "bad", title: "The cluster needs help", lines };
  if (warnings.length > 0) return { tone: "warning", title: "The cluster serves, but is not well", lines };
  const summary = `${plural(members.length, "node")} and ${plural(shards.length, "shard")}, all up to date.`;
  return { tone: "good", title: "The cluster is well", lines: [summary] };
}

/** @type {(status: Status) => string[]} */
function zoneHints({ survives_zone_loss: answer, leader_zone: zone }) {
  if (answer === null) return [];
  const outcome = answer === "ok" ? "stops no shard" : `may stop a shard: ${reason(answer)}`;
  return [`The loss of a zone ${outcome}.`, ...(zone ? [`Zone ${zone} is chosen for the leaders.`] : [])];
}

/** @type {(node: number, status: Status) => Answer} */
function judgeStop(node, { stop }) {
  if (stop !== "ok") return { tone: "warning", title: `Do not stop node ${node}`, lines: [sentence(reason(stop))] };
  const lines = ["Each shard keeps a majority of up-to-date replicas without it."];
  return { tone: "good", title: `Node ${node} can be stopped`, lines };
}

/** @type {(id: string, answer: Answer) => void} */
function showAnswer(id, { tone, title, lines }) {
  byId(id).className = `answer ${tone}`;
  show(id, element("h2", "", title), element("ul", "", ...lines.map((text) => element("li", "", text))));
}

/** @type {(lags: number[]) => import("./view.js").Content} */
function highestLag(lags) {
  return lags.length === 0 ? muted("unknown") : count(Math.max(...lags));
}

/** @type {(own: number, status: Status, members: Member[], shards: Shard[]) => HTMLElement} */
function nodeTable(own, status, members, shards) {
  const lags = shards.flatMap((shard) => shard.lag);
  const hasZones = members.some((member) => member.zone);
  const rows = members.map((member) => {
    const link = status.links.find(({ node }) => node === member.node);
    const trouble = troubleOf(member);
    const state = trouble ? badge(member.contact === "none" ? "bad" : "warning", trouble) : badge("good", "well");
    const standing = member.standing === "active" ? [] : [muted(member.standing)];
    return [
      line(String(member.node), ...(member.node === own ? [muted("this")] : [])),
      ...(hasZones ? [member.zone ? name(member.zone) : muted("none")] : []),
      line(state, ...standing),
      member.stop === "ok" ? "yes" : "no",
      highestLag(lags.filter(([node]) => node === member.node).map(([, entries]) => entries)),
      link ? duration(link.round_trip_us / 1000) : muted("–"),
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
 * `hints` are about the applications, and do not change the verdict, which is returned.
 * @type {(data: Data, hints: string[]) => string}
 */
export function showCluster(data, hints) {
  const { status, members, shards } = data;
  if (hasFailed(status) || hasFailed(members) || hasFailed(shards)) {
    const lines = [status, members, shards].filter(hasFailed).map((part) => sentence(part.error));
    showAnswer("verdict", { tone: "unknown", title: "The state of the cluster is unknown", lines });
    showAnswer("stop", { tone: "unknown", title: `Ask before you stop node ${data.node}`, lines: [] });
    for (const id of ["nodes", "shards"]) show(id, note("Not available."));
    return "Unknown";
  }
  const verdict = judgeCluster(data, status, members, shards);
  const slow = data.history.slice(-RECENT_POINTS).reduce((sum, point) => sum + point.slow_commands, 0);
  const slowHint = slow > 0 ? [`${plural(slow, "slow command")} in the last minute; see SLOWLOG GET on this node.`] : [];
  showAnswer("verdict", { ...verdict, lines: [...verdict.lines, ...zoneHints(status), ...hints, ...slowHint] });
  showAnswer("stop", judgeStop(data.node, status));
  show("nodes", nodeTable(data.node, status, members, shards));
  show("shards", shardTable(shards));
  return { good: "Well", warning: "Not well", bad: "Needs help", unknown: "Unknown" }[verdict.tone];
}

/** @type {(data: Data) => void} */
export function showTraffic({ history }) {
  /** @type {(field: keyof Point) => (number | null)[]} */
  const series = (field) => history.map((point) => point[field]);
  show("period", `of this node, in the last ${duration(Math.max(history.length, 1) * POINT_MS)}`);
  show(
    "graphs",
    graph("Commands a second", count, { writes: series("writes_per_second"), reads: series("reads_per_second") }),
    graph("Errors a second", count, { "": series("errors_per_second") }),
    graph("Latency, p99", duration, { write: series("write_ms"), read: series("read_ms") }),
    graph("Disk sync, p99", duration, { "": series("sync_ms") }),
  );
}
