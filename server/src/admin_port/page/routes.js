// The place of the viewer, which is the fragment of the URL, and the requests to the node.

import { element } from "./view.js";

/**
 * The page shows a topic, the search in all topics, or else the cluster. `id` is that of the job that is open
 * beside a list, and `job` that of a job on its own page. `section` is the id of a table of the cluster, and
 * `row` the key of one of its rows.
 * @typedef {{ topic?: string, state?: string, group?: string, tenant?: string, key?: string, contains?: string,
 *   reason?: string, cursor?: string, id?: string, search?: string, topics?: string, name?: string, job?: string,
 *   since?: string, until?: string, outcome?: string, section?: string, row?: string }} Place
 */

const TIMEOUT_MS = 8000;

/** @type {(values: Record<string, string | undefined>) => URLSearchParams} */
const parameters = (values) =>
  new URLSearchParams(Object.entries(values).flatMap(([name, value]) => (value ? [[name, value]] : [])));

/** @type {() => Place} */
export const here = () => Object.fromEntries(new URLSearchParams(location.hash.slice(1)));

/** @type {(place: Place) => string} */
export const fragment = (place) => `#${parameters(place)}`;

/** @type {(place: Place, ...children: import("./view.js").Content[]) => HTMLElement} */
export function link(place, ...children) {
  return Object.assign(element("a", "", ...children), { href: fragment(place) });
}

/** The error of a request that may or may not have reached the node. */
export class NoAnswer extends Error {}

/** The error of a request that another login may repair. */
export class NeedsLogin extends Error {
  /**
   * @param {string} message
   * @param {boolean} isFinal True if the node has refused the login, so that a repetition is useless.
   */
  constructor(message, isFinal) {
    super(message);
    this.isFinal = isFinal;
  }
}

/** @type {(response: Response) => Promise<Error>} */
async function errorOf(response) {
  // A proxy may answer with a page of its own.
  const isText = response.headers.get("Content-Type")?.startsWith("text/plain");
  const text = isText ? (await response.text()).trim() : "";
  const message = `This node replied: ${text || `${response.status} ${response.statusText}`.trim()}`;
  if (response.status === 401) return new NeedsLogin(message, true);
  return response.headers.has("WWW-Authenticate") ? new NeedsLogin(message, false) : new Error(message);
}

/** @type {(method: string, route: string, values: Record<string, string | undefined>, body?: string) => Promise<unknown>} */
export async function request(method, route, values, body) {
  // Unlike a relative URL, this one cannot contain a password, which `fetch` would refuse.
  const url = new URL(`page/${route}?${parameters(values)}`, location.origin + location.pathname);
  const noAnswer = () => Promise.reject(new NoAnswer("This node does not answer; open the status page of another node"));
  const response = await fetch(url, {
    method,
    body,
    // viewer.rs needs this header, and the header Origin, which the policy of the page may hide.
    headers: { "Quorate-Page": "1" },
    referrerPolicy: "same-origin",
    signal: AbortSignal.timeout(TIMEOUT_MS),
  }).catch(noAnswer);
  if (!response.ok) throw await errorOf(response);
  return response.json().catch(noAnswer);
}
