// What the deliveries of a running worker share. Only `Delivery` gets all of it.

import type { AsyncResource } from "node:async_hooks";
import type { Core } from "../core.js";
import type { TopicSetup } from "../tasks/setup.js";
import type { Task } from "../tasks/task.js";
import type { Values } from "../values.js";
import type { Committer } from "./commits.js";
import type { Job, JobDelivery } from "./job.js";
import type { JobLease } from "./lease.js";
import type { AppLocks } from "./lock-waits.js";
import type { Mistakes } from "./mistakes.js";
import type { PendingResults } from "./pending.js";
import type { Outcome } from "./rules/outcome.js";
import type { ShardCheck } from "./shard-check.js";
import type { EntryCache } from "./steps/cache.js";
import type { Supply, SupplySettings } from "./supply.js";

/** What only the worker of a task has. */
export interface TaskSettings {
  readonly task?: Task;
  readonly setup?: TopicSetup;
  readonly newJob?: (lease: JobLease, delivery: JobDelivery, values: Values) => Job;
}

/** The checked arguments of `Client.worker`. */
export interface Settings extends SupplySettings, TaskSettings {
  readonly handler: (job: Job) => unknown;
  readonly isJson: boolean;
  readonly resultsInHistory: boolean;
  readonly timeLimit: number;
  /** Only an app sets it. */
  readonly lockWait?: number;
  readonly grace: number;
}

/** What the deliveries of all tasks of an app share. */
export interface AppContext {
  readonly pending: PendingResults;
  readonly locks: AppLocks;
  readonly entryCache: EntryCache;
  /** Takes the end of a handler's time limit, or Infinity when the handler has ended or is given up. */
  noteDeadline(lease: JobLease, deadline: number): void;
  /** Counts the handlers that still run after they were given up. */
  countOverrun(change: 1 | -1): void;
  noteOutcome(lease: JobLease, outcome: Outcome): void;
}

export interface WorkerContext extends Core, Settings {
  readonly app?: AppContext | undefined;
  /** The asynchronous context of the call of `Worker.run`. Each job gets a copy. */
  readonly scope: AsyncResource;
  readonly stopSignal: AbortSignal;
  readonly supply: Supply;
  readonly committer: Committer;
  readonly shardCheck: ShardCheck;
  readonly entryCache: EntryCache;
  readonly mistakes: Mistakes;
}
