// Builds the elements of the page. Each string becomes a text node, so no name can become markup.

import { keyed, patch } from "./patch.js";

/** @typedef {Node | string} Content */
/** @typedef {"good" | "warning" | "bad" | "unknown"} Tone */
/** @typedef {import("./data.d.ts").Failure} Failure */

const GRAPH_WIDTH = 300;
const GRAPH_HEIGHT = 56;

/** @type {(tag: string, className: string, ...children: Content[]) => HTMLElement} */
export function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

/** @type {(id: string) => HTMLElement} */
export function byId(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}

/**
 * Changes what differs in the content of an element, unless the user has selected text in its
 * table. So a name can be copied, and a screen reader announces only changes.
 * @type {(id: string, ...children: Content[]) => void}
 */
export function show(id, ...children) {
  const target = byId(id);
  const selection = getSelection();
  const isSelected = selection && !selection.isCollapsed && target.contains(selection.anchorNode);
  if (isSelected && target.classList.contains("rows")) return;
  const hadFocus = target.contains(document.activeElement);
  patch(target, element("div", "", ...children));
  if (hadFocus && !target.contains(document.activeElement)) target.focus({ preventScroll: true });
}

/** @type {(part: object) => part is Failure} */
export function hasFailed(part) {
  return "error" in part;
}

/** @type {(text: string) => HTMLElement} */
export const note = (text) => element("p", "", text);

/**
 * @template Row
 * @param {string} id
 * @param {import("./data.d.ts").List<Row>} list
 * @param {string} whenEmpty
 * @param {(rows: Row[]) => HTMLElement} toTable
 */
export function showList(id, list, whenEmpty, toTable) {
  if (hasFailed(list)) return show(id, note(`Not available: ${list.error}.`));
  const more = list.has_more ? [note("This list may be incomplete. Use the filter to find the rest.")] : [];
  if (list.rows.length === 0) return show(id, ...more, ...(list.has_more ? [] : [note(whenEmpty)]));
  show(id, toTable(list.rows), ...more);
}

/** @type {(text: string) => HTMLElement} */
export const muted = (text) => element("span", "muted", text);

/**
 * `bdi` keeps a name that is written from right to left from reordering its neighbours.
 * @type {(text: string) => HTMLElement}
 */
export const name = (text) => element("bdi", "name", text);

/**
 * For a name in a sentence.
 * @type {(text: string) => HTMLElement}
 */
export const quoted = (text) => element("span", "", "“", element("bdi", "", text), "”");

/** @type {(tone: Tone | "waiting", text: string) => HTMLElement} */
export const badge = (tone, text) => element("span", `badge ${tone}`, text);

/** @type {(...parts: Content[]) => HTMLElement} */
export const line = (...parts) => element("div", "", ...parts.flatMap((part) => [part, " "]));

/** @type {(kind: string, text: string) => HTMLElement} */
export const block = (kind, text) => Object.assign(element("pre", kind, text), { tabIndex: 0 });

/**
 * A section of the open job.
 * @type {(key: string, ...children: Content[]) => HTMLElement}
 */
export const part = (key, ...children) => keyed(key, element("div", "part", ...children));

/** @type {(remarks: unknown[]) => HTMLElement} */
export const remarks = (remarks) => muted(remarks.filter(Boolean).join(" · "));

/** @type {Record<string, Tone>} */
const STATE_TONES = { leased: "good", done: "good", delayed: "warning", expired: "warning" };

/**
 * For the state of a job or a step, or the outcome of an event.
 * @type {(state: string) => Tone}
 */
export const stateTone = (state) => (/dead|failed/.test(state) ? "bad" : (STATE_TONES[state] ?? "unknown"));

/** @type {(state: string) => HTMLElement} */
export const stateBadge = (state) => badge(stateTone(state), state);

/** @type {(job: import("./data.d.ts").Message) => HTMLElement[]} */
export const jobWarnings = ({ parent_gone, unread, no_redrive }) => [
  ...(parent_gone ? [badge("warning", "parent gone")] : []),
  ...(no_redrive ? [badge("warning", `no redrive: ${no_redrive}`)] : []),
  ...(unread ? [badge("warning", `${count(unread)} unread`)] : []),
];

/** @type {(text: string) => string} */
export const sentence = (text) => `${text.charAt(0).toUpperCase()}${text.slice(1)}.`;

/** @type {(amount: number, noun: string) => string} */
export const plural = (amount, noun) => `${count(amount)} ${noun}${amount === 1 ? "" : "s"}`;

/** @type {(amount: number) => string} */
export function count(amount) {
  return amount.toLocaleString("en", { maximumFractionDigits: amount < 10 ? 1 : 0 });
}

/** @type {(bytes: number) => string} */
export function size(bytes) {
  if (bytes < 2 ** 20) return `${count(Math.ceil(bytes / 2 ** 10))} KiB`;
  return bytes < 2 ** 30 ? `${count(bytes / 2 ** 20)} MiB` : `${count(bytes / 2 ** 30)} GiB`;
}

/** @type {(ms: number) => string} */
export function duration(ms) {
  // Two digits would round a higher value to 1,000 ms.
  if (ms < 995) return `${ms.toLocaleString("en", { maximumSignificantDigits: ms < 0.1 ? 1 : 2 })} ms`;
  if (ms < 120_000) return `${count(ms / 1000)} s`;
  if (ms < 7_200_000) return `${Math.floor(ms / 60_000)} min`;
  return ms < 172_800_000 ? `${Math.floor(ms / 3_600_000)} h` : `${Math.floor(ms / 86_400_000)} days`;
}

/** @type {(ms: number | null) => string} */
export function roughly(ms) {
  if (ms === null) return "unknown";
  return ms < 1000 ? "< 1 s" : duration(Math.round(ms / 1000) * 1000);
}

/**
 * Shows a time in milliseconds since 1970 in the viewer's time zone.
 * @type {(ms: number) => string}
 */
export function localTime(ms) {
  const date = new Date(ms);
  const local = new Date(ms - 60_000 * date.getTimezoneOffset()).toISOString();
  return `${local.slice(0, 10)} ${local.slice(11, 19)}`;
}

/** @type {(ms: number) => HTMLElement} */
export const timeOfDay = (ms) => element("time", "", localTime(ms));

export const TIME_ZONE = Intl.DateTimeFormat().resolvedOptions().timeZone;

/**
 * For a setting, which must not be rounded.
 * @type {(ms: number) => string}
 */
export function exactly(ms) {
  const units = Object.entries({ h: 3_600_000, min: 60_000, s: 1000 });
  const [unit, size] = units.find(([, size]) => ms % size === 0) ?? ["ms", 1];
  return `${count(ms / size)} ${unit}`;
}

/**
 * A title that begins with # is that of a column of numbers. Rows with links or buttons need keys.
 * @type {(titles: string[], rows: Content[][], keys?: string[]) => HTMLElement}
 */
export function table(titles, rows, keys = []) {
  /** @type {(tag: string, content: Content, title?: string) => HTMLElement} */
  const cell = (tag, content, title = "") => {
    const made = element(tag, title[0] === "#" ? "number" : "", content);
    // On a phone, a table of the class `stacked` shows a title beside each value, and the topics omit blank cells.
    made.dataset.title = title.replace("#", "");
    made.toggleAttribute("data-blank", ["", "0", "–"].includes(made.textContent ?? ""));
    return made;
  };
  /** @type {(tag: string, cells: Content[]) => HTMLElement} */
  const row = (tag, cells) => element("tr", "", ...cells.map((content, at) => cell(tag, content, titles[at])));
  const head = row("th", titles.map((title) => title.replace("#", "")));
  const body = rows.map((cells, at) => keyed(keys[at] ?? "", row("td", cells)));
  return element("table", "", element("thead", "", head), element("tbody", "", ...body));
}

/** @type {(tag: string, attributes: Record<string, string>, ...children: Node[]) => SVGElement} */
function svg(tag, attributes, ...children) {
  const made = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [attribute, value] of Object.entries(attributes)) made.setAttribute(attribute, value);
  made.append(...children);
  return made;
}

/**
 * Draws series of equal length, with the newest value at the right edge. Null means no value.
 * @type {(title: string, format: (value: number) => string, series: Record<string, (number | null)[]>) => HTMLElement}
 */
export function graph(title, format, series) {
  const peak = Math.max(0, ...Object.values(series).flat().map(Number));
  const legend = element("p", "");
  const viewBox = `0 0 ${GRAPH_WIDTH} ${GRAPH_HEIGHT}`;
  const picture = svg("svg", { viewBox, preserveAspectRatio: "none", "aria-hidden": "true" });
  Object.entries(series).forEach(([label, values], index) => {
    const step = GRAPH_WIDTH / Math.max(values.length - 1, 1);
    const points = values.flatMap((value, at) =>
      value === null ? [] : [[at * step, GRAPH_HEIGHT - 1 - ((GRAPH_HEIGHT - 8) * value) / (peak || 1)]],
    );
    const newest = values.at(-1) ?? null;
    const figure = element("b", "", newest === null ? "–" : format(newest));
    legend.append(element("span", `series-${index}`, figure, " ", muted(label)));
    if (points.length === 0) return;
    const curve = `M${points.join("L")}`;
    const area = `${curve}V${GRAPH_HEIGHT}H${points[0]?.[0]}Z`;
    const paths = [svg("path", { class: "area", d: area }), svg("path", { class: "curve", d: curve })];
    picture.append(svg("g", { class: `series-${index}` }, ...paths));
  });
  const heading = element("p", "", title, element("small", "", peak > 0 ? `peak ${format(peak)}` : ""));
  return element("figure", "", element("figcaption", "", heading, legend), picture);
}
