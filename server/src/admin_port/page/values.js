// Shows the body, the result and the progress of a job.

import { block, element, hasFailed, line, muted, note, part, plural, remarks } from "./view.js";

/** @typedef {import("./data.d.ts").JobValue} JobValue */

const JSON_TOKEN = /"(?:[^"\\]|\\.)*"|\{\s*\}|\[\s*\]|[{}[\],:]|[^\s"{}[\],:]+/g;
/** Without a limit, the indentation of 64 KiB of brackets would take gigabytes. */
const INDENTED_LEVELS_MAX = 12;
const TOO_LARGE = "This value was too large for the history, which keeps up to 64 KiB, and its key is gone.";

/**
 * Indents JSON, and returns other texts unchanged. Only spaces change, so no number is rounded.
 * @type {(text: string) => string}
 */
export function formatted(text) {
  try {
    // The node has escaped invisible characters.
    JSON.parse(text.replaceAll("\\u{", "\\n"));
  } catch {
    return text;
  }
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, INDENTED_LEVELS_MAX))}`;
  const spaced = (text.match(JSON_TOKEN) ?? []).map((token) => {
    if (token === "{" || token === "[") depth += 1;
    if (token === "{" || token === "[" || token === ",") return token + newLine();
    if (token !== "}" && token !== "]") return token === ":" ? ": " : token;
    depth -= 1;
    return newLine() + token;
  });
  return spaced.join("");
}

/** @type {(title: string, value: import("./data.d.ts").Payload, whyMissing?: string) => HTMLElement} */
export function payloadPart(title, { body, size }, whyMissing) {
  const kind = title.toLowerCase();
  const about = remarks([
    plural(size, "byte"),
    body === null && whyMissing,
    body?.is_binary && "binary, shown with escapes",
    body && body.bytes < size && `only the first ${plural(body.bytes, "byte")} are shown`,
  ]);
  return part(kind, element("h4", "", `${title} `, about), ...(body?.text ? [block(kind, formatted(body.text))] : []));
}

/** @type {(title: string, value: JobValue | undefined) => HTMLElement[]} */
export function valueParts(title, value) {
  if (!value) return [];
  if ("body" in value) return [payloadPart(title, value)];
  if ("is_hidden" in value) return [part(title, element("h4", "", `${title} `, muted("hidden")))];
  return [part(title, element("h4", "", title), note(hasFailed(value) ? `Not available: ${value.error}.` : TOO_LARGE))];
}

/**
 * The cell of a list with the result, the reason and the body of a job.
 * @type {(job: import("./data.d.ts").ListedJob) => HTMLElement}
 */
export function summaryCell({ result, reason, body }) {
  /** @type {(payload: typeof body) => HTMLElement} */
  const preview = (payload) => element("bdi", "preview", payload?.is_binary ? "(binary)" : (payload?.text ?? ""));
  const cell = element("div", "summary", element("b", "", element("bdi", "preview", reason ?? "")), preview(body));
  if (result && "body" in result) cell.append(line(muted("result"), element("b", "", preview(result.body))));
  if (result && "is_too_large" in result) cell.append(muted("result too large for the history"));
  return cell;
}
