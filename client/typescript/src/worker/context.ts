// What the deliveries of a running worker share. Only `Delivery` gets all of it.

import type { Core } from "../core.js";
import type { TopicSetup } from "../tasks/setup.js";
import type { Task } from "../tasks/task.js";
import type { Values } from "../values.js";
import type { Committer } from "./commits.js";
import type { Job, JobDelivery } from "./job.js";
import type { JobLease } from "./lease.js";
import type { PendingResults } from "./pending.js";
import type { Outcome } from "./rules/outcome.js";
import type { ShardCheck } from "./shard-check.js";
import type { Slots } from "./slot.js";
import type { EntryCache } from "./steps/cache.js";
import type { Supply, SupplySettings } from "./supply.js";

/** Does the work of a job. The worker awaits what it returns: the result of a submitted job. */
export type Handler<Body = unknown> = (job: Job<Body>) => unknown;

/** What only the handler of a task has. */
export interface TaskSettings {
  readonly task?: Task;
  readonly setup?: TopicSetup;
  readonly newJob?: (lease: JobLease, delivery: JobDelivery, values: Values) => Job;
}

/** A handler with its checked options. */
export interface Settings extends SupplySettings, TaskSettings {
  readonly handler: Handler;
  readonly isJson: boolean;
  readonly resultsInHistory: boolean;
  readonly timeLimit: number;
  readonly lockWait: number;
}

/** What the deliveries of all tasks of an app share. */
export interface AppContext {
  readonly pending: PendingResults;
  /** Takes the end of a handler's time limit, or Infinity when the handler has ended or is given up. */
  noteDeadline(lease: JobLease, deadline: number): void;
  /** Counts the handlers that still run after they were given up. */
  countOverrun(change: 1 | -1): void;
  noteOutcome(lease: JobLease, outcome: Outcome): void;
}

export interface WorkerContext extends Core, Settings {
  readonly app: AppContext;
  readonly slots: Slots;
  readonly stopSignal: AbortSignal;
  readonly supply: Supply;
  readonly committer: Committer;
  readonly shardCheck: ShardCheck;
  readonly entryCache: EntryCache;
}
