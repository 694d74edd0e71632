/**
 * The client of Quorate: replicated locks, queues and keys. Begin with `connect`.
 * @packageDocumentation
 */

/// <reference types="node" preserve="true" />
/// <reference lib="esnext.disposable" preserve="true" />

export { App, type AppRunOptions, type AppRunUntilEmptyOptions } from "./app/app.js";
export type { Health } from "./app/health.js";
export type { Worker } from "./app/worker.js";
export type { Cause } from "./causes.js";
export { Client, connect } from "./client.js";
export {
  AuthError,
  ClosedError,
  ConflictError,
  DeadlockError,
  FencedError,
  InDoubtError,
  JobError,
  JobFailedError,
  JobGoneError,
  JobLostError,
  LockLostError,
  LockTimeoutError,
  QuorateError,
  RefusedError,
  StepFailedError,
  TooLargeError,
  UnavailableError,
  UsageError,
  WaitTimeoutError,
} from "./errors.js";
export type { Hook, OutgoingMessage } from "./hooks.js";
export type { JobHandle } from "./jobs/handle.js";
export type { JobEntry, JobEvent } from "./jobs/history.js";
export type { JobGroupInfo, JobInfo } from "./jobs/info.js";
export type { Lock } from "./lock.js";
export type { Delivery, Message, Published } from "./messages.js";
export type { Member, Versioned, VersionedHash } from "./observers.js";
export type {
  AppHandlerOptions,
  CallOptions,
  CampaignOptions,
  CancelOptions,
  ClientOptions,
  ComputeOptions,
  ConsumerOptions,
  Data,
  Entries,
  Fence,
  FetchOptions,
  GroupOptions,
  HistoryOptions,
  JobHistoryOptions,
  JobId,
  JobInfoOptions,
  JobLockOptions,
  JobOutcome,
  JobsOptions,
  JobState,
  JoinOptions,
  Key,
  LockOptions,
  MessageOptions,
  NackOptions,
  PauseOptions,
  PublishOptions,
  RateLimitOptions,
  ReadOptions,
  ReceiveOptions,
  RemoveOptions,
  RetryOptions,
  ScheduleOptions,
  SetOptions,
  SpawnOptions,
  SubmitOptions,
  TenantOptions,
  TopicHandlerOptions,
  TopicOptions,
  Value,
  WaitOptions,
  WorkerOptions,
} from "./options.js";
export type { PrefixView } from "./prefixes.js";
export type { RateLimitResult } from "./rate-limits.js";
export type { Reply } from "./replies.js";
export type { Schedule } from "./schedules.js";
export type { TaskClient, TaskWorkerOptions } from "./tasks/client.js";
export type { TaskHandle } from "./tasks/handle.js";
export type { TaskJob } from "./tasks/job.js";
export {
  defineTask,
  type SendOptions,
  type Task,
  type TaskOptions,
  type TaskSpawnOptions,
  type TaskSubmitOptions,
} from "./tasks/task.js";
export type { Input, Output, Schema } from "./tasks/types.js";
export type { TenantInfo } from "./tenants.js";
export { Transaction } from "./transaction.js";
export { VERSION } from "./version.js";
export type { Handler } from "./worker/context.js";
export { Postpone, Reject, Retry, Suspended } from "./worker/errors.js";
export type { Child, DeadLetter, Job, JobLock } from "./worker/job.js";
