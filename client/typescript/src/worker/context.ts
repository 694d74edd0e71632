// What the deliveries of a running worker share. Only `Delivery` gets all of it.

import type { AsyncResource } from "node:async_hooks";
import type { Core } from "../core.js";
import type { Committer } from "./commits.js";
import type { Job } from "./job.js";
import type { Mistakes } from "./mistakes.js";
import type { ShardCheck } from "./shard-check.js";
import type { EntryCache } from "./steps/cache.js";
import type { Supply, SupplySettings } from "./supply.js";

/** The checked arguments of `Client.worker`. */
export interface Settings extends SupplySettings {
  readonly handler: (job: Job) => unknown;
  readonly isJson: boolean;
  readonly resultsInHistory: boolean;
  readonly timeLimit: number;
  readonly grace: number;
}

export interface WorkerContext extends Core, Settings {
  /** The asynchronous context of the call of `Worker.run`. Each job gets a copy. */
  readonly scope: AsyncResource;
  readonly stopSignal: AbortSignal;
  readonly supply: Supply;
  readonly committer: Committer;
  readonly shardCheck: ShardCheck;
  readonly entryCache: EntryCache;
  readonly mistakes: Mistakes;
  /** Whether a command of steps has succeeded. */
  hasLevel4: boolean;
}
