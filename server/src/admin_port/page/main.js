// Polls the node, and passes its data to the parts of the page.

import { showCluster, showTraffic } from "./cluster.js";
import { byId, show } from "./view.js";
import { longWaits, showLocks, showTopics } from "./work.js";

/** @typedef {import("./data.d.ts").Data} Data */

const POLL_MS = 2000;
const TYPING_PAUSE_MS = 200;
const TIMEOUT_MS = 6000;

const filter = /** @type {HTMLInputElement} */ (byId("filter"));
/** @type {{ data: Data, atMs: number } | undefined} */
let last;
let isPaused = false;
let timer = 0;
/** Rises with each poll, so that the late response to an earlier one is ignored. */
let newestPoll = 0;

/** @type {() => Promise<Data>} */
async function fetchData() {
  // Unlike a relative URL, this one cannot contain a password, which `fetch` would refuse.
  const url = new URL("page/data", location.origin + location.pathname);
  const text = filter.value.trim();
  url.searchParams.set("match", /[*?[]/.test(text) ? text : `${text}*`);
  const response = await fetch(url, { signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(() => {
    throw new Error("This node does not answer; open the page of another one");
  });
  if (!response.ok) throw new Error(`This node says: ${(await response.text()).trim()}`);
  return response.json();
}

/** @type {(data: Data) => void} */
function showData(data) {
  const atMs = performance.now();
  const user = data.user === null ? [] : [`user ${data.user}`];
  show("identity", [`node ${data.node}`, `version ${data.version}`, ...user].join(" · "));
  document.title = `${showCluster(data, longWaits(data))} · Quorate node ${data.node}`;
  showTraffic(data);
  showTopics(data, last?.data, (atMs - (last?.atMs ?? 0)) / 1000);
  showLocks(data);
  last = { data, atMs };
}

/** @type {(error: Error | undefined) => void} */
function showFailure(error) {
  byId("offline").hidden = !error;
  byId("offline").parentElement?.classList.toggle("stale", Boolean(error));
  if (!error) return;
  document.title = "No answer · Quorate";
  const time = last && new Date(performance.timeOrigin + last.atMs).toLocaleTimeString();
  show("offline", `${error.message}.`, time ? ` The figures below are those of ${time}.` : "");
}

/** @type {() => Promise<void>} */
async function poll() {
  const own = ++newestPoll;
  const result = await fetchData().catch((/** @type {Error} */ error) => error);
  if (own !== newestPoll) return;
  if (!isPaused && !document.hidden) pollIn(POLL_MS);
  showFailure(result instanceof Error ? result : undefined);
  if (!(result instanceof Error)) showData(result);
}

/** @type {(ms: number) => void} */
function pollIn(ms) {
  clearTimeout(timer);
  timer = setTimeout(poll, ms);
}

byId("pause").addEventListener("click", () => {
  isPaused = !isPaused;
  show("pause", isPaused ? "Resume" : "Pause");
  newestPoll += 1;
  if (isPaused) clearTimeout(timer);
  else pollIn(0);
});
document.addEventListener("visibilitychange", () => {
  if (!document.hidden && !isPaused) pollIn(0);
});
document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.target === filter) return;
  event.preventDefault();
  filter.focus();
});
filter.addEventListener("input", () => pollIn(TYPING_PAUSE_MS));
pollIn(0);
