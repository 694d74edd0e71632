// Finds the job whose handler has called the client, so that a mistake fails only that job.

import { AsyncLocalStorage } from "node:async_hooks";
import type { Word } from "./protocol/frames.js";

/** A lock that was taken through the client. */
export interface ClientLock {
  readonly name: string;
  readonly isReleased: boolean;
}

/** A lock that is held. */
export interface Hold {
  /** The user and the cluster. Another user may lack the right to name this lock. */
  readonly account: string;
  readonly name: string;
  readonly owner: string;
  readonly token: number;
}

/** Code that keeps its locks until it ends: the work of `withLock`, a handler or a step. */
export interface Block {
  /** The async function that awaits this code, and no other. */
  readonly waiter: () => Promise<unknown>;
  readonly holds: readonly Hold[];
}

export interface Caller {
  /** Returns the code to which the job's locks belong now, if it has taken any. */
  block(): Block | undefined;
  noteLock(lock: ClientLock): void;
  /** Throws if the PUB has this job's name. */
  checkOwnName(command: Word[], cluster: string): void;
  /** Awaits the result of another job, which may need the slot of this one. */
  lendDuring<T>(result: Promise<T>): Promise<T>;
}

/** A socket or a timer of the handler can keep this for long, so it is emptied when the handler ends. */
export interface CallerPlace {
  caller: Caller | undefined;
}

export const callerPlaces = new AsyncLocalStorage<CallerPlace>();

export function currentCaller(): Caller | undefined {
  return callerPlaces.getStore()?.caller;
}
