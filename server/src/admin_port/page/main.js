// Polls the node, and passes its data to the parts of the page.

import { act } from "./actions.js";
import { queuesOf } from "./attention.js";
import { showCluster, showTraffic } from "./cluster.js";
import { beginSearch, search, showFound, typedSearch } from "./finder.js";
import { showNotSearched } from "./finished.js";
import { showJob } from "./job.js";
import { keepTableInPlace } from "./order.js";
import { fragment, here, NeedsLogin, request } from "./routes.js";
import { fillSearch, hasUnsentSearch, submitSearch } from "./search.js";
import { beginTopic, showTopic } from "./topic.js";
import { showUsage } from "./usage.js";
import { byId, element, show } from "./view.js";
import { noteExit, returnToExit } from "./way_back.js";
import { showLocks, showSchedules, showTopics } from "./work.js";
import { showWorkers } from "./workers.js";

/** @typedef {import("./data.d.ts").Data} Data */
/** @typedef {import("./data.d.ts").JobData} JobData */
/** @typedef {import("./data.d.ts").TopicData} TopicData */
/** @typedef {import("./routes.js").Place} Place */

const POLL_MS = 2000;
const TYPING_PAUSE_MS = 200;
const MARKED_MS = 3000;

const filter = /** @type {HTMLInputElement} */ (byId("filter"));
const wantedId = /** @type {HTMLInputElement} */ (byId("wanted-id"));
/** @type {Place} */
let shown = {};
/** @type {Date | undefined} */
let shownAt;
/** @type {{ data: Data, atMs: number } | undefined} */
let last;
/** @type {Place} */
let visited = {};
let isPaused = false;
/** True from a move until the new place is shown. */
let hasMoved = true;
let timer = 0;
/** Rises with each poll, so that the late response to an earlier one is ignored. */
let newestPoll = 0;

/** @type {(label: string, href: string) => HTMLElement} */
const loginLink = (label, href) => Object.assign(element("a", "", label), { href });

/** @type {(identity: string) => void} */
function showIdentity(identity) {
  const [, from] = identity.split(" · user ");
  const change = from ? [" · ", loginLink("Change user", `login?${new URLSearchParams({ from })}`)] : [];
  show("identity", identity, ...change);
}

/**
 * Fetches the data of a place, and returns the function that shows them.
 * @type {(place: Place) => Promise<() => void>}
 */
async function load(place) {
  if (place.topic && place.job) {
    const data = /** @type {JobData} */ (await request("GET", "job", { topic: place.topic, id: place.job }));
    return () => showJobData(data, place);
  }
  if (place.topic) {
    const data = /** @type {TopicData} */ (await request("GET", "jobs", place));
    return () => showTopicData(data, place);
  }
  if (place.search) {
    const data = await search(place);
    return () => {
      showIdentity(data.identity);
      document.title = "Find jobs · Quorate";
      showFound(data);
    };
  }
  const text = filter.value.trim();
  const data = /** @type {Data} */ (await request("GET", "data", { match: /[*?[]/.test(text) ? text : `${text}*` }));
  return () => showData(data, text);
}

/** @type {(data: JobData, place: Place) => void} */
function showJobData(data, place) {
  showIdentity(data.identity);
  document.title = `Job ${place.job} · ${place.topic} · Quorate`;
  showJob(data, place);
  // Only the first id finds a job after its end, so the URL that people share must have it.
  if (data.job && "first_id" in data.job && data.job.first_id !== place.job) {
    location.replace(fragment({ ...place, job: data.job.first_id }));
  }
}

/** @type {(data: TopicData, place: Place) => void} */
function showTopicData(data, place) {
  showIdentity(data.identity);
  document.title = `${place.topic} · Quorate`;
  const opener = byId("jobs").querySelector("a[aria-current]");
  const wasInJob = byId("job").contains(document.activeElement);
  showTopic(data, place);
  showNotSearched(data.finished);
  if (place.id && place.id !== shown.id) byId("job").focus();
  if (!place.id && wasInJob) (opener instanceof HTMLElement && opener.isConnected ? opener : byId("jobs")).focus();
  if (place.cursor !== shown.cursor) byId("states").scrollIntoView({ block: "nearest" });
  shown = place;
}

/** Moves to the table that a link of the summary names. */
function goToSection() {
  const place = here();
  const section = document.getElementById(place.section ?? "");
  if (!section) return;
  section.focus({ preventScroll: true });
  section.scrollTo(0, 0);
  section.scrollIntoView();
  const row = [...section.querySelectorAll("tr")].find(({ dataset }) => place.row && dataset.key === place.row);
  row?.scrollIntoView({ block: "center" });
  row?.animate({ outline: ["2px solid", "2px solid transparent"], outlineOffset: ["-2px", "-2px"] }, MARKED_MS);
  // The filter may hide the row. The first data without it lead here again.
  if (place.row && !row && filter.value && last) {
    [filter.value, last] = ["", undefined];
    pollIn(0);
  }
}

/** @type {(data: Data, filterText: string) => void} */
function showData(data, filterText) {
  const atMs = performance.now();
  showIdentity(data.identity);
  const queues = queuesOf(data);
  keepTableInPlace(() => {
    const state = showCluster(data, data.limits);
    document.title = `${state} · Quorate node ${data.node}`;
  });
  showTraffic(data);
  showTopics(data, queues, filterText, last?.data, (atMs - (last?.atMs ?? 0)) / 1000);
  showWorkers(data, filterText);
  showSchedules(data);
  showLocks(data, filterText);
  showUsage(data);
  if (!last) goToSection();
  last = { data, atMs };
}

/** @type {(error: Error | undefined) => void} */
function showFailure(error) {
  byId("offline").hidden = !error;
  byId("offline").parentElement?.classList.toggle("stale", Boolean(error));
  if (!error) return;
  document.title = "No answer · Quorate";
  const time = shownAt?.toLocaleTimeString();
  const login = error instanceof NeedsLogin ? [" ", loginLink("Log in", "login")] : [];
  show("offline", `${error.message}.`, time ? ` The figures below are from ${time}.` : "", ...login);
}

/** @type {(place: Place) => boolean} */
const isFinder = (place) => Boolean(place.search && !place.topic);

/** A search in all topics is much work for the cluster, so only the viewer repeats it. */
const isPolled = () => !isPaused && !document.hidden && !isFinder(here());

/** @type {() => Promise<void>} */
async function poll() {
  const own = ++newestPoll;
  const result = await load(here()).catch((/** @type {Error} */ error) => error);
  if (own !== newestPoll) return;
  if (isPolled() && !(result instanceof NeedsLogin && result.isFinal)) pollIn(POLL_MS);
  showFailure(result instanceof Error ? result : undefined);
  if (result instanceof Error) return;
  shownAt = new Date();
  result();
  if (hasMoved) returnToExit();
  hasMoved = false;
}

/** @type {(ms: number) => void} */
function pollIn(ms) {
  clearTimeout(timer);
  timer = setTimeout(poll, ms);
}

/** Shows the place in the URL anew, after the viewer has moved or changed something. */
function refresh() {
  const { topic, job } = here();
  fillSearch(here(), visited);
  visited = here();
  // A table with selected text would stay as it is.
  if (!(document.activeElement instanceof HTMLInputElement)) getSelection()?.removeAllRanges();
  const hasFinder = isFinder(visited);
  byId("cluster").hidden = Boolean(topic) || hasFinder;
  byId("finder").hidden = !hasFinder;
  byId("pause").hidden = hasFinder;
  if (hasFinder) beginSearch(visited);
  byId("topic").hidden = !topic;
  if (topic !== shown.topic || job !== shown.job) {
    [shown, shownAt, wantedId.value] = [{ topic, job }, undefined, ""];
    beginTopic(topic ?? "", Boolean(job));
    byId(topic ? "topic-name" : "topics").focus();
  }
  clearTimeout(timer);
  poll();
}

addEventListener("hashchange", () => {
  show("outcome");
  hasMoved = true;
  refresh();
  goToSection();
});
document.addEventListener("click", noteExit);
// Chromium would copy a no-break space as a usual one, and a search for the name would then find nothing.
document.addEventListener("copy", (event) => {
  const text = getSelection()?.toString() ?? "";
  if (!text.includes("\u00a0")) return;
  event.clipboardData?.setData("text/plain", text);
  event.preventDefault();
});
// A second click on a link does not change the URL.
byId("verdict").addEventListener("click", ({ target }) => {
  if (target instanceof Element && target.closest("a")?.hash === location.hash) goToSection();
});
byId("topic").addEventListener("click", async (event) => (await act(event)) && refresh());
// An action on all hits must not ignore what the viewer has typed. So this click only searches.
byId("search-actions").addEventListener("click", (event) => {
  if (!(event.target instanceof HTMLButtonElement && hasUnsentSearch())) return;
  event.stopPropagation();
  submitSearch();
});
byId("find").addEventListener("submit", (event) => {
  event.preventDefault();
  location.hash = fragment({ ...here(), id: wantedId.value.trim() });
});
byId("search").addEventListener("submit", (event) => {
  event.preventDefault();
  submitSearch();
});
byId("finder-form").addEventListener("submit", (event) => {
  event.preventDefault();
  const wanted = typedSearch();
  if (wanted === location.hash) refresh();
  else if (wanted) location.hash = wanted;
});
byId("pause").addEventListener("click", () => {
  isPaused = !isPaused;
  show("pause", isPaused ? "Start updates" : "Stop updates");
  newestPoll += 1;
  if (isPaused) clearTimeout(timer);
  else pollIn(0);
});
document.addEventListener("visibilitychange", () => {
  if (isPolled()) pollIn(0);
});
document.addEventListener("keydown", (event) => {
  if (event.target instanceof HTMLInputElement) return;
  if (event.key === "Escape" && shown.id) location.hash = fragment({ ...here(), id: undefined });
  if (event.key !== "/") return;
  event.preventDefault();
  (isFinder(visited) ? byId("finder-name") : shown.topic ? wantedId : filter).focus();
});
filter.addEventListener("input", () => pollIn(TYPING_PAUSE_MS));
refresh();
