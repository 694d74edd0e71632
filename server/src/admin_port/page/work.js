// Shows the topics, the schedules, the held locks, and their waiters.

import { consumersOf, lacksWorker, LATE_MS, waitsOnPurpose } from "./attention.js";
import { rowOrder } from "./order.js";
import { link } from "./routes.js";
import { badge, byId, count, duration, element, exactly, hasFailed, line, muted, name } from "./view.js";
import { plural, roughly, show, showList, table } from "./view.js";
import { origin } from "./workers.js";

/** @typedef {import("./data.d.ts").Data} Data */
/** @typedef {import("./data.d.ts").Topic} Topic */
/** @typedef {import("./data.d.ts").Group} Group */
/** @typedef {import("./data.d.ts").Schedule} Schedule */
/** @typedef {import("./data.d.ts").Holder} Holder */
/** @typedef {import("./data.d.ts").Wait} Wait */
/** @typedef {import("./view.js").Content} Content */
/** @typedef {import("./attention.js").Queue} Queue */

/** @type {(ms: number | null) => Content} */
function waited(ms) {
  if (ms === null) return muted("unknown");
  const text = roughly(ms);
  return ms >= LATE_MS ? badge("warning", text) : text;
}

/** @type {(amount: number) => Content} */
export const amount = (amount) => (amount === 0 ? muted("0") : count(amount));

/** @type {Record<string, string>} */
const HOLDS = {
  rate: "at rate limit",
  maxleased: "at concurrency limit",
  tenant: "tenants paused or at limit",
  key: "waits for earlier jobs",
  crashes: "slowed after crashes",
};

/** @type {(group: Group) => Content[]} */
export function holdBadge({ paused, held_by: hold }) {
  if (paused) return [badge("unknown", "paused")];
  return hold ? [badge("unknown", HOLDS[hold] ?? hold)] : [];
}

export const GROUP_TITLES = ["#Oldest ready", "#Consumers", "#Ready", "#Leased", "#Delayed"];

/** @type {(group: Group, place: import("./routes.js").Place, isDlq: boolean) => Content[]} */
export function groupCells(group, place, isDlq) {
  const mayWait = isDlq || waitsOnPurpose(group);
  const isUnserved = group.age >= LATE_MS && lacksWorker(group);
  /** @type {(state: string, jobs: number) => Content} */
  const jobs = (state, jobs) => link(isDlq ? { topic: place.topic, state: "dead" } : { ...place, state }, amount(jobs));
  return [
    group.ready === 0 ? muted("–") : mayWait ? muted(roughly(group.age)) : waited(group.age),
    isUnserved && !mayWait ? badge("warning", "none") : amount(consumersOf(group)),
    jobs("ready", group.ready),
    jobs("leased", group.unacknowledged),
    jobs("delayed", group.delayed),
  ];
}

/**
 * The first state in which the topic has jobs.
 * @type {(topic: Topic) => string}
 */
function firstState({ groups, is_dlq, dead }) {
  if (is_dlq) return "dead";
  if (groups.some((group) => group.ready)) return "ready";
  if (groups.some((group) => group.unacknowledged)) return "leased";
  if (groups.some((group) => group.delayed)) return "delayed";
  return dead > 0 ? "dead" : "ready";
}

/** @type {(queue: Queue, before: Topic | undefined, seconds: number) => { key: string, cells: Content[] }[]} */
function topicRows({ topic, deadLetters, problems }, before, seconds) {
  /** @type {(now: number, then: number | undefined) => Content} */
  const rate = (now, then) => (then === undefined || now < then ? muted("–") : amount((now - then) / seconds));
  const [key, isDlq] = [topic.topic, Boolean(topic.is_dlq)];
  const place = { topic: key, state: firstState(topic) };
  const title = link(place, name(key));
  const badges = problems.map(({ kind, place }) => link(place, badge("warning", kind)));
  if (isDlq && problems.length === 0) badges.push(muted("dead-letter queue"));
  if (topic.paused_tenants) badges.push(badge("unknown", `${plural(topic.paused_tenants, "tenant")} paused`));
  const totals = [
    rate(topic.published, before?.published),
    rate(topic.acknowledged, before?.acknowledged),
    rate(topic.failures ?? 0, before?.failures),
    deadLetters > 0 ? link({ ...place, state: "dead" }, count(deadLetters)) : muted("0"),
  ];
  const noGroup = GROUP_TITLES.map(() => "");
  if (isDlq) return [{ key, cells: [title, line(...badges), "", ...noGroup, ...totals] }];
  const [first] = topic.groups;
  if (first?.group === "default" && topic.groups.length === 1) {
    const state = line(...badges, ...holdBadge(first));
    return [{ key, cells: [title, state, amount(topic.messages), ...groupCells(first, place, false), ...totals] }];
  }
  const groups = topic.groups.map((group) => {
    const acknowledged = before?.groups.find((earlier) => earlier.group === group.group)?.acknowledged;
    const label = line(muted("↳ group"), name(group.group));
    const own = groupCells(group, { ...place, group: group.group }, false);
    const cells = [label, line(...holdBadge(group)), "", ...own, "", rate(group.acknowledged, acknowledged), "", ""];
    return { key: `${key}\n${group.group}`, cells };
  });
  const omitted = topic.group_count - groups.length;
  const more = omitted > 0 ? [{ key: "", cells: [muted(`↳ and ${plural(omitted, "more group")}`)] }] : [];
  const cells = [title, line(...badges), amount(topic.messages), ...noGroup, ...totals];
  return [{ key, cells }, ...groups, ...more];
}

/** @type {(data: Data, queues: Queue[], filter: string, before: Data | undefined, seconds: number) => void} */
export function showTopics(data, queues, filter, before, seconds) {
  const earlier = before && !hasFailed(before.topics) ? before.topics.rows : [];
  const byName = new Map(earlier.map((topic) => [topic.topic, topic]));
  const titles = ["Topic", "State", "#Messages", ...GROUP_TITLES, "#In/s", "#Done/s", "#Failed/s", "#Dead letters"];
  const listed = new Map(queues.map((queue) => [queue.topic.topic, queue]));
  showList("topics", data.topics, filter ? "No topic matches the filter." : "No topics.", () => {
    const rows = rowOrder(queues, filter, byName).flatMap((key) => {
      const queue = listed.get(key);
      if (queue) return topicRows(queue, byName.get(key), seconds);
      return [{ key, cells: [link({ topic: key }, name(key)), ...titles.slice(1).map(() => muted("–"))] }];
    });
    return table(titles, rows.map((row) => row.cells), rows.map((row) => row.key));
  });
}

/** @type {(rule: Schedule["rule"]) => Content} */
function ruleText(rule) {
  if (rule?.every) return `every ${exactly(rule.every)}`;
  if (rule?.cron) return line(name(rule.cron), muted(rule.timezone ?? ""));
  return muted(rule ? "unknown" : "its key is not readable");
}

/** @type {(schedule: Schedule) => boolean} */
const isOverdue = ({ due_in }) => due_in !== null && due_in <= -LATE_MS;

/** @type {(data: Data) => void} */
export function showSchedules(data) {
  /** @type {(schedule: Schedule) => string} */
  const keyOf = (schedule) => `${schedule.topic}\n${schedule.name}`;
  const schedules = data.schedules.toSorted(
    (a, b) => Number(isOverdue(b)) - Number(isOverdue(a)) || keyOf(a).localeCompare(keyOf(b)),
  );
  /** @type {(ms: number) => Content} */
  const next = (ms) => (ms > -LATE_MS ? `in ${roughly(ms)}` : badge("warning", `${roughly(-ms)} late`));
  const rows = schedules.map(({ topic, rule, due_in, workers, ...schedule }) => {
    const due = due_in === null ? muted("–") : next(due_in);
    return [name(schedule.name), link({ topic }, name(topic)), ruleText(rule), due, amount(workers)];
  });
  byId("schedules-card").hidden = rows.length === 0;
  show("schedules", table(["Schedule", "Topic", "Rule", "#Next job", "#Workers"], rows, schedules.map(keyOf)));
}

/**
 * The job that holds a lock or waits for it, or else its owner, and the worker.
 * @type {(owner: string, user: import("./data.d.ts").LockUser | undefined) => Content[]}
 */
function lockUser(owner, user) {
  const worker = user?.worker ? [muted("on"), link({ section: "workers", row: user.worker }, name(user.worker))] : [];
  if (!user || user.job === null) return [name(owner), ...worker];
  const { topic, job } = user;
  const title = topic === null ? [`job ${job}`] : [link({ topic, job: String(job) }, `job ${job}`), muted("of"), name(topic)];
  return [Object.assign(line(...title), { title: owner, className: "job" }), ...worker];
}

/** @type {(holder: Holder) => Content} */
function heldFor({ held }) {
  if (held === null) return muted("unknown");
  return roughly(held);
}

/**
 * Returns the waiting requests. What LOCKWAITS lacks may be in the details of the first locks.
 * @type {(data: Data) => import("./data.d.ts").List<Wait>}
 */
function waitsOf(data) {
  if (data.has_all_waits) return data.waits;
  if (hasFailed(data.locks)) return data.locks;
  const listed = hasFailed(data.waits) ? [] : data.waits.rows;
  const unlisted = data.lock_details.filter((lock) => !listed.some((wait) => wait.name === lock.name));
  const rows = unlisted.flatMap((lock) => {
    const holders = lock.holders.map((holder) => holder.owner);
    return lock.waiters.map((waiter) => ({ ...waiter, waiter: waiter.owner, name: lock.name, holders }));
  });
  const all = [...listed, ...rows].sort((a, b) => Number(b.waited) - Number(a.waited));
  const isDetailed = data.locks.rows.every((row) => data.lock_details.some((lock) => lock.name === row.name));
  const waiting = data.lock_details.reduce((sum, lock) => sum + lock.waiting, 0);
  return { rows: all, has_more: data.locks.has_more || !isDetailed || waiting > all.length };
}

/** @type {(data: Data, filter: string) => void} */
export function showLocks(data, filter) {
  const matching = filter ? " that matches the filter" : "";
  const [details, waits] = [new Map(data.lock_details.map((lock) => [lock.name, lock])), waitsOf(data)];
  const waitingFor = new Map(hasFailed(waits) ? [] : waits.rows.map((wait) => [wait.waiter, wait.name]));
  /** @type {(wait: Wait, owner: string) => Content} */
  const blocker = (wait, owner) => {
    const holder = details.get(wait.name)?.holders.find((holder) => holder.owner === owner);
    const next = waitingFor.get(owner);
    return line(
      ...lockUser(owner, holder),
      ...(holder ? [muted("for"), heldFor(holder)] : []),
      ...(next === undefined ? [] : [muted("→ waits for"), name(next)]),
    );
  };
  showList("waits", waits, `No request waits for a lock${matching}.`, (rows) =>
    table(
      ["Owner", "For lock", "Held by", "#Wait time", "Mode", "From"],
      rows.map((wait) => {
        const holders = element("div", "", ...wait.holders.map((owner) => blocker(wait, owner)));
        const time = wait.standby ? muted(`${duration(Number(wait.waited))} (standby)`) : waited(wait.waited);
        return [line(...lockUser(wait.waiter, wait)), name(wait.name), holders, time, wait.mode, origin(wait)];
      }),
      rows.map((wait) => wait.name),
    ),
  );
  // The locks with waiters come first, also if the list by name does not reach them.
  const contended = data.lock_details.filter((lock) => lock.waiting > 0);
  const first = contended.flatMap((lock) => lock.holders.map((holder) => ({ ...holder, name: lock.name })));
  showList("locks", data.locks, `No lock${matching} is held.`, (rows) => {
    const holds = [...first, ...rows.filter((row) => !details.get(row.name)?.waiting)];
    return table(
      ["Lock", "Owner", "#Held for", "#Waiters", "#Lease expires in", "#Fencing token", "Mode", "From"],
      holds.map((hold) => {
        const listed = hasFailed(waits) ? 0 : waits.rows.filter((wait) => wait.name === hold.name).length;
        const known = details.get(hold.name)?.waiting ?? (hasFailed(waits) || waits.has_more ? null : listed);
        const waiters = known === null ? muted("–") : amount(known);
        const lease = hold.ttl < 0 ? muted("on disconnect") : duration(hold.ttl);
        const [owner, token] = [line(...lockUser(hold.owner, hold)), String(hold.token)];
        return [name(hold.name), owner, heldFor(hold), waiters, lease, token, hold.mode, origin(hold)];
      }),
      holds.map((hold) => hold.name),
    );
  });
}
