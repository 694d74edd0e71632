// Finds the job whose handler has called the client, so that a mistake fails only that job.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Word } from "./protocol/frames.js";

/** A lock that was taken through the client. */
export interface ClientLock {
  readonly name: string;
  readonly isReleased: boolean;
}

export interface Caller {
  noteLock(lock: ClientLock): void;
  /** Throws if the PUB has this job's name. */
  checkOwnName(command: Word[], cluster: string): void;
}

/** A socket or a timer of the handler can keep this for long, so it is emptied when the handler ends. */
export interface CallerPlace {
  caller: Caller | undefined;
}

export const callerPlaces = new AsyncLocalStorage<CallerPlace>();

export function currentCaller(): Caller | undefined {
  return callerPlaces.getStore()?.caller;
}
