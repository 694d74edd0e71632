// Reads times as people type them. Without a zone, a time is in that of the viewer, like those on the page.

import { localTime } from "./view.js";

/** @typedef {import("./routes.js").Place} Place */

export const TIME_FIELDS = /** @type {const} */ (["since", "until"]);

/** @type {Record<string, number>} */
const UNIT_MS = { s: 1000, m: 60_000, h: 3_600_000, d: 86_400_000, w: 604_800_000 };
const AMOUNT = /(\d+(?:\.\d+)?) *((?:second|sec|minute|min|hour|hr|day|week)s?|[smhdw]) */g;
const DAY = /(today|yesterday|\d{4}-\d\d?-\d\d?)?/;
const TIME = /(?:([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d)(?:[.,](\d+))?)?)?/;
const ZONE = /(z|utc|(?<=:.*)[+-][01]\d(?::?[0-5]\d)?)?/;
const DAY_AND_TIME = new RegExp(`^${DAY.source}(?:^|t| +|$)${TIME.source} *${ZONE.source}$`);

/** @type {(text: string) => number | undefined} */
function ageMs(text) {
  const amounts = [...text.matchAll(AMOUNT)];
  if (amounts.length === 0 || !/^-?(ago)?$/.test(text.replaceAll(AMOUNT, ""))) return undefined;
  return amounts.reduce((sum, [, amount, unit = ""]) => sum + Number(amount) * (UNIT_MS[unit.charAt(0)] ?? 0), 0);
}

/** @type {(zone: string) => number} */
function offsetMs(zone) {
  const [, sign, hours = 0, minutes = 0] = /([+-])(\d\d):?(\d\d)?/.exec(zone) ?? [];
  return (sign === "-" ? -60_000 : 60_000) * (60 * Number(hours) + Number(minutes));
}

/**
 * Returns a day as in 2026-03-02, if it exists.
 * @type {(day: string, zone: string | undefined) => string | undefined}
 */
function calendarDay(day, zone) {
  if (/^\d/.test(day)) {
    const padded = day.replaceAll(/\b\d\b/g, "0$&");
    return new Date(padded).toJSON()?.startsWith(padded) ? padded : undefined;
  }
  const today = new Date(Date.now() + (zone ? offsetMs(zone) : -60_000 * new Date().getTimezoneOffset()));
  if (day === "yesterday") today.setUTCDate(today.getUTCDate() - 1);
  return today.toISOString().slice(0, 10);
}

/**
 * Returns milliseconds since 1970.
 * @type {(typed: string) => number | undefined}
 */
function parseTime(typed) {
  const text = typed.trim().toLowerCase();
  const age = text === "now" ? 0 : ageMs(text);
  if (age !== undefined) return Math.max(Math.round(Date.now() - age), 0);
  if (/^(\d{10}|\d{13})$/.test(text)) return Number(text.padEnd(13, "0"));
  const [, day, hours, minutes = "00", seconds = "00", fraction = "0", zone] = DAY_AND_TIME.exec(text) ?? [];
  const date = (day || hours) && calendarDay(day ?? "today", zone);
  if (!date) return undefined;
  const time = `${date}T${(hours ?? "").padStart(2, "0")}:${minutes}:${seconds}.${fraction.padEnd(3, "0").slice(0, 3)}`;
  return Math.max(zone ? Date.parse(`${time}Z`) - offsetMs(zone) : Date.parse(time), 0);
}

/**
 * Returns the text for a field. A URL has milliseconds, so that it means the same in each zone, and tomorrow.
 * @type {(inUrl: string | undefined) => string}
 */
export const timeText = (inUrl = "") => (/^\d{1,14}$/.test(inUrl) ? localTime(Number(inUrl)) : inUrl);

/** @type {(input: HTMLInputElement, why: string) => undefined} */
function refuse(input, why) {
  input.setCustomValidity(why);
  input.reportValidity();
  input.form?.addEventListener("input", () => input.setCustomValidity(""), { once: true });
  return undefined;
}

/**
 * Returns the range in a form, or shows what is wrong with it.
 * @type {(inputOf: (field: string) => HTMLInputElement, before: Place) => Place | undefined}
 */
export function typedRange(inputOf, before) {
  /** @type {Place} */
  const range = {};
  for (const field of TIME_FIELDS) {
    const { value } = inputOf(field);
    const isUnchanged = value !== before[field] && value === timeText(before[field]);
    range[field] = isUnchanged ? before[field] : parseTime(value)?.toString();
    if (value.trim() && !range[field]) {
      return refuse(inputOf(field), "Enter a time such as 2h (ago), yesterday, 14:30, 2026-03-02 or 2026-03-02 14:30.");
    }
  }
  if (Number(range.since) >= Number(range.until)) {
    return refuse(inputOf("until"), "This must be after Since. A day means its start: since yesterday, until today.");
  }
  return range;
}
