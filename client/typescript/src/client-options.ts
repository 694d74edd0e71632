// The options that each call of a client accepts.

import { HANDLER_OPTIONS, TOPIC_OPTIONS } from "./app/settings.js";
import { CALL, optionsCheck } from "./arguments.js";
import { MESSAGE_OPTIONS } from "./messages.js";
import type {
  CallOptions,
  CampaignOptions,
  ClientOptions,
  ComputeOptions,
  FetchOptions,
  GroupOptions,
  HistoryOptions,
  JobsOptions,
  JoinOptions,
  LockOptions,
  NackOptions,
  PauseOptions,
  PublishOptions,
  RateLimitOptions,
  ReadOptions,
  SetOptions,
  SubmitOptions,
  TenantOptions,
  TopicOptions,
  WorkerOptions,
} from "./options.js";
import { SET_OPTIONS } from "./transaction.js";

const CLIENT = ["ca", "caFile", "database", "strict", "exactValues", "timeout", "onWarning"] as const;
export const checkClient = optionsCheck<ClientOptions>(...CLIENT);
export const checkConnect = optionsCheck<ClientOptions & CallOptions>(...CLIENT, "signal");
export const checkRead = optionsCheck<ReadOptions>("binary", ...CALL);
export const checkSet = optionsCheck<SetOptions>(...SET_OPTIONS, "fence", ...CALL);
export const checkCompute = optionsCheck<ComputeOptions>("ttl", "wait", "binary", ...CALL);
export const checkLock = optionsCheck<LockOptions>("wait", "ttl", "shared", "slots", "owner", ...CALL);
export const checkRateLimit = optionsCheck<RateLimitOptions>("per", "cost", "burst", ...CALL);
export const checkCampaign = optionsCheck<CampaignOptions>("wait", "ttl", ...CALL);
export const checkJoin = optionsCheck<JoinOptions>("ttl", ...CALL);
export const checkPublish = optionsCheck<PublishOptions>(...MESSAGE_OPTIONS, "fence", ...CALL);
export const checkSubmit = optionsCheck<SubmitOptions>(...MESSAGE_OPTIONS, "resultTtl", "fence", ...CALL);
export const checkJobs = optionsCheck<JobsOptions>(
  "state",
  "group",
  "tenant",
  "key",
  "contains",
  "maxBody",
  ...CALL,
);
export const checkHistory = optionsCheck<HistoryOptions>(
  "job",
  "name",
  "tenant",
  "key",
  "outcome",
  "since",
  "until",
  "contains",
  "maxBody",
  ...CALL,
);
export const checkGroup = optionsCheck<GroupOptions>("group", ...CALL);
export const checkPause = optionsCheck<PauseOptions>("group", "tenant", ...CALL);
export const checkTenant = optionsCheck<TenantOptions>("rate", "maxLeased", "maxLength", "reset", ...CALL);
export const checkTopic = optionsCheck<TopicOptions>(
  "maxFailures",
  "backoff",
  "deadLetters",
  "maxLength",
  "keyLimit",
  "dedup",
  "history",
  "lease",
  "rate",
  "maxLeased",
  "onExpiry",
  "maxCrashes",
  "deadTtl",
  ...CALL,
);
export const checkFetch = optionsCheck<FetchOptions>("count", "wait", "group", "lease", "detached", ...CALL);
export const checkWorker = optionsCheck<WorkerOptions>(...HANDLER_OPTIONS, ...TOPIC_OPTIONS, "grace");
export const checkNack = optionsCheck<NackOptions>("delay", "keep", "dead", "reason", ...CALL);
