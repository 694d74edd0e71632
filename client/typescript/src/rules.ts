// The rules of schedules, and their times. Clients in other languages read the same rules.
//
// The cron library only matches local times. Daylight saving time is handled here, as in Debian's
// cron, because libraries differ in it and all clients must find the same times.

import type * as croner from "croner";
import { positiveMillis, text } from "./arguments.js";
import { messageOf, UsageError } from "./errors.js";
import type { ScheduleOptions } from "./options.js";

export type Rule = { every: number } | CronRule;

interface CronRule {
  cron: string;
  timezone: string;
}

const MINUTE_MS = 60_000;
const DAY_MS = 86_400_000;
const ZONE_DATA_DIFFER_MS = 3 * 3_600_000;
const STEPS_MAX = [60, 24, 31, 12, 7];
const WEEKDAYS = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];
// Node.js knows these names, but not as most people mean them: its BST is in Bangladesh.
const AMBIGUOUS_ZONES = /^(A[CRS]T|BST|CST|ECT|IST|NST|SST)$/i;
// Node.js resolves some of these to former names, such as Asia/Calcutta, which many systems lack.
const CITY_ZONE = /^(Africa|America|Asia|Atlantic|Europe|Pacific)([/_][A-Z][a-z]+)+$/;
const NICKNAMES = new Map([
  ["@hourly", "0 * * * *"],
  ["@daily", "0 0 * * *"],
  ["@midnight", "0 0 * * *"],
  ["@weekly", "0 0 * * 0"],
  ["@monthly", "0 0 1 * *"],
  ["@yearly", "0 0 1 1 *"],
  ["@annually", "0 0 1 1 *"],
]);

export function makeRule({ every, cron, timezone = "UTC" }: ScheduleOptions<unknown>): Rule {
  if (every !== undefined && cron === undefined) {
    if (timezone !== "UTC") throw new UsageError("every has no time zone; for a local time of day, use cron");
    return { every: positiveMillis("every", every) };
  }
  if (every !== undefined || cron === undefined)
    throw new UsageError("a schedule needs either every or cron");
  const trimmed = text("cron", cron).trim();
  const fields = (NICKNAMES.get(trimmed.toLowerCase()) ?? trimmed).split(/\s+/);
  // Libraries disagree about a sixth field, and about the signs that only some of them know.
  if (fields.length !== 5) throw invalid(cron, "it needs five fields; for seconds, use every");
  if (/[?+:]|\dW|#L/i.test(trimmed)) throw invalid(cron, "?, +, nW and #L are not supported");
  const rule = { cron: portable(fields.join(" ")), timezone: portableZone(text("timezone", timezone)) };
  nextTime(rule, Date.now());
  return rule;
}

/** Node.js also accepts `PST` and `europe/berlin`. Other languages need the name in the tz database. */
function portableZone(name: string): string {
  if (AMBIGUOUS_ZONES.test(name)) {
    throw new UsageError(
      `the time zone ${JSON.stringify(name)} is ambiguous; use a name such as Europe/London`,
    );
  }
  const resolved = offsetFormat(name).resolvedOptions().timeZone;
  return CITY_ZONE.test(name) && name.toLowerCase() !== resolved.toLowerCase() ? name : resolved;
}

/** Rewrites the terms about which cron libraries disagree. tests/data/cron.json has examples. */
export function portable(cron: string): string {
  const rewrite = (term: string, field: number): string =>
    (field === 4 ? portableWeekdays(term) : term)
      .replace(/^\//, "*/")
      .replace(/(?<=\/)\d+$/, (step) => String(Math.min(Number(step), STEPS_MAX[field] ?? Infinity)));
  return cron
    .split(" ")
    .map((terms, field) =>
      terms
        .split(",")
        .map((term) => rewrite(term, field))
        .join(),
    )
    .join(" ");
}

function portableWeekdays(term: string): string {
  const numberOf = (day: string): number =>
    day.length === 1 ? Number(day) : WEEKDAYS.indexOf(day.toUpperCase());
  return term
    .replace(/^([0-6]|[A-Z]{3})\//i, "$1-7/")
    .replace(/^(?!SUN|0)(\w+)-SUN/i, "$1-7")
    .replace(/^[A-Z]{3}(?=L$|#)/i, (day) => String(numberOf(day)))
    .replace(/^(\w+)-(\w+)(#\d)$/, (whole, first: string, last: string, week: string) => {
      const length = numberOf(last) - numberOf(first) + 1;
      return Array.from({ length }, (_, index) => `${numberOf(first) + index}${week}`).join() || whole;
    });
}

/** Returns the first time of the rule that is later than `after`. Both are in unix-ms. */
export function nextTime(rule: Rule, after: number): number {
  if ("every" in rule) return (Math.floor(after / rule.every) + 1) * rule.every;
  if (!("cron" in rule)) {
    throw new UsageError(
      `another worker has set the rule ${JSON.stringify(rule)}, which needs a newer client`,
    );
  }
  const nextLocal = matcher(rule.cron);
  const offsetAt = zone(rule.timezone);
  const isFixed = !/^(\S+ )?\*/.test(rule.cron);
  // Each step looks at one day at most, and a day has at most one change of the offset.
  let passed = -Infinity;
  for (let from = after - DAY_MS; ;) {
    const offset = offsetAt(from);
    const change = nextChange(offsetAt, from);
    const local = nextLocal(Math.max(Math.max(from - 1, after) + offset, isFixed ? passed : -Infinity));
    if (local - offset < change) return local - offset;
    // A fixed time in a gap runs at its end. One that has passed does not run again.
    if (isFixed && change > after && local < change + offsetAt(change)) return change;
    passed = Math.max(passed, change + offset - 1);
    from = change;
  }
}

function hasZone(rule: Rule): boolean {
  return "cron" in rule && rule.timezone !== "UTC";
}

/**
 * Returns the time that follows the run for `due`. A worker with other time-zone data may have planned
 * that run. If it is none of this worker's times, the nearest of these is the same run.
 */
export function nextAfterRun(rule: Rule, due: number, time: number): number {
  const next = nextTime(rule, Math.max(time, due));
  const gap = next - due;
  const isSameRun = hasZone(rule) && gap <= ZONE_DATA_DIFFER_MS && nextTime(rule, due - gap - 1) === next;
  return isSameRun ? nextTime(rule, next) : next;
}

/** Returns the latest time that a worker with a right clock, but any time-zone data, can have planned. */
export function latestPlausible(rule: Rule, time: number): number {
  const next = nextTime(rule, time);
  return hasZone(rule) ? nextTime(rule, next) : next;
}

/** Returns the time of the next change of the offset, or the same time on the next day. */
function nextChange(offsetAt: (time: number) => number, from: number): number {
  const offset = offsetAt(from);
  let low = Math.floor(from / MINUTE_MS);
  let high = low + DAY_MS / MINUTE_MS;
  if (offsetAt(high * MINUTE_MS) === offset) return high * MINUTE_MS;
  while (high - low > 1) {
    const middle = Math.floor((low + high) / 2);
    if (offsetAt(middle * MINUTE_MS) === offset) low = middle;
    else high = middle;
  }
  return high * MINUTE_MS;
}

/** Returns a function that finds the next match. Both times are local, and are written as UTC. */
function matcher(cron: string): (after: number) => number {
  const { Cron } = loadCroner();
  const [, , day = "", , weekday = ""] = cron.split(" ");
  const domAndDow = day.startsWith("*") || weekday.startsWith("*");
  let found = { after: Infinity, match: 0 };
  try {
    const pattern = new Cron(cron, { utcOffset: 0, domAndDow, sloppyRanges: true });
    return (after) => {
      if (after >= found.after && after < found.match) return found.match;
      const match = pattern.nextRun(new Date(after))?.getTime();
      if (match === undefined) throw invalid(cron, "it has no next run");
      found = { after, match };
      return match;
    };
  } catch (error) {
    throw invalid(cron, messageOf(error));
  }
}

function offsetFormat(timeZone: string): Intl.DateTimeFormat {
  try {
    const format = new Intl.DateTimeFormat("en-US", { timeZone, timeZoneName: "longOffset" });
    // Other languages know no zone such as "+01:00".
    if (/^[A-Z]/i.test(timeZone)) return format;
  } catch {
    // The advice is below.
  }
  throw new UsageError(
    `the time zone ${JSON.stringify(timeZone)} is unknown; use a name such as Europe/Berlin`,
  );
}

/** Returns a function that gives the offset from UTC at a time. */
function zone(timeZone: string): (time: number) => number {
  const format = offsetFormat(timeZone);
  return (time) => {
    const [, sign, hours = 0, minutes = 0] = /GMT([+−-])(\d+):(\d+)/.exec(format.format(time)) ?? [];
    return (sign === "+" ? 1 : -1) * (Number(hours) * 60 + Number(minutes)) * MINUTE_MS;
  };
}

function loadCroner(): typeof croner {
  try {
    // eslint-disable-next-line @typescript-eslint/no-require-imports -- The package is optional.
    return require("croner") as typeof croner;
  } catch (cause) {
    throw new UsageError("a cron expression needs the package croner: npm install croner", { cause });
  }
}

function invalid(cron: string, why: string): UsageError {
  return new UsageError(`the cron expression ${JSON.stringify(cron)} is invalid: ${why}`);
}
