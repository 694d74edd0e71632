// The parts of a client that its workers and the handles of jobs use too.

import type { Hooks } from "./hooks.js";
import type { Transport } from "./io/transport.js";
import type { LeaseKeeper } from "./leases.js";
import type { LockTable } from "./lock-table.js";
import type { TopicSetups } from "./tasks/setup.js";
import type { Values } from "./values.js";

export interface Core {
  readonly transport: Transport;
  readonly keeper: LeaseKeeper;
  readonly locks: LockTable;
  readonly values: Values;
  readonly hooks: Hooks;
  readonly setups: TopicSetups;
  readonly allowsPartialCommits: boolean;
  /** The runs that the client stops when it closes. */
  readonly workers: Set<{ readonly name: string; stop(): Promise<void> }>;
}
