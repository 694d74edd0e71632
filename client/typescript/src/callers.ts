// Finds the job whose handler has called the client, so that a mistake fails only that job.
//
// An `AsyncLocalStorage` knows the job, but slows each promise of the process before Node.js 24. So it
// tracks only the first jobs of each handler, and all jobs once a handler may have made a call that
// matters. A call without a context may come from any job that is not tracked.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Word } from "./protocol/frames.js";

const FIRST_JOBS = 100;

/** A lock that was taken through the client. */
export interface ClientLock {
  readonly name: string;
  readonly isReleased: boolean;
}

/** A job that has a slot. */
export interface Caller {
  /** It is undefined until the handler starts. */
  isTracked: boolean | undefined;
  callHandler(): unknown;
  noteLock(lock: ClientLock): void;
  /** Returns whether the PUB has this job's name. It throws instead if the job is tracked. */
  checkOwnName(command: Word[], cluster: string): boolean;
}

const storage = new AsyncLocalStorage<Caller>();
const tracked = new Set<Caller>();
let tracksAll = false;
/** The runs of all apps and workers. A set of their jobs would cost each job time. */
export const runsOfProcess = new Set<{ callers(): Caller[] }>();

/** Starts a handler that has had `earlierJobs` before this one. */
export function beginCaller(caller: Caller, earlierJobs: number): unknown {
  caller.isTracked = tracksAll || earlierJobs < FIRST_JOBS;
  if (!caller.isTracked) return caller.callHandler();
  tracked.add(caller);
  return storage.run(caller, () => caller.callHandler());
}

export function endCaller(caller: Caller): void {
  if (caller.isTracked && tracked.delete(caller) && tracked.size === 0 && !tracksAll) storage.disable();
}

function possibleCallers(): Caller[] {
  const caller = storage.getStore();
  if (caller) return [caller];
  return [...runsOfProcess].flatMap((run) => run.callers()).filter((it) => it.isTracked === false);
}

/** Returns the jobs whose handlers may be asking for a lock now. */
export function callersOfLock(): Caller[] {
  const callers = possibleCallers();
  tracksAll ||= callers.length > 0;
  return callers;
}

/** Throws if a handler sends a PUB with the name of its own job. */
export function checkNamedPublication(command: Word[], cluster: string): void {
  for (const caller of possibleCallers()) {
    tracksAll ||= caller.isTracked === true;
    if (caller.checkOwnName(command, cluster)) tracksAll = true;
  }
}
