// The JSON of /page/data (page_data.rs), /page/job and /page/jobs (jobs.rs), and /page/search (cluster_search.rs).
// It may change in any release.

/** A part whose command has failed. */
export interface Failure {
  error: string;
  code: string;
}

export type List<Row> = { rows: Row[]; has_more: boolean } | Failure;

export interface Data {
  node: number;
  identity: string;
  status: Status | Failure;
  members: Member[] | Failure;
  shards: Shard[] | Failure;
  largest_topics: { topic: string; memory_usage: Parts; disk_usage: Parts }[];
  history: Point[];
  topics: List<Topic>;
  problems: Problem[];
  /** Why a problem may be missing. */
  limits: string[];
  workers: List<Worker>;
  schedules: Schedule[];
  locks: List<Holder & { name: string }>;
  waits: List<Wait>;
  has_all_waits: boolean;
  lock_details: Lock[];
}

/** See problems.rs. */
export interface Problem {
  kind: string;
  text: Part[];
  advice: Part[];
  topics: string[];
}

export interface Part {
  text: string;
  is_name: boolean;
  place: Record<string, string> | null;
}

/** `topics` and `jobs` are the first ones. */
export interface Worker {
  worker: string | null;
  node: number | null;
  client: number | null;
  slots: number | null;
  leased: number;
  age: number | null;
  topic_count: number;
  topics: string[];
  jobs: { topic: string; id: string }[];
}

/** STATUS. `stop` and `survives_zone_loss` are "ok", or "no: " and a reason. */
export interface Status {
  stop: string;
  survives_zone_loss: string | null;
  leader_zone: string | null;
  links: { node: number; round_trip_us: number }[];
  memory_usage: Parts;
  memory_limit_bytes: number | null;
  disk_usage: Parts;
  capacity_warnings: string[];
  spread_advice: string | null;
}

/** Bytes by kind. */
export type Parts = Record<string, number>;

/** A row of MEMBERS. */
export interface Member {
  node: number;
  client: string;
  zone: string | null;
  standing: string;
  leads: number;
  holds: number;
  contact: "ok" | "none";
  stop: string;
  fault: "unreachable" | "cloned" | null;
  impairment: string | null;
}

/** A row of SHARDS. `lag` has pairs of a node and a number of entries. */
export interface Shard {
  shard: number;
  leader: number | null;
  replicas: number[];
  lag: [number, number][];
}

/** See history.rs. */
export interface Point {
  reads_per_second: number;
  writes_per_second: number;
  errors_per_second: number;
  slow_commands: number;
  read_ms: number | null;
  write_ms: number | null;
  sync_ms: number | null;
}

/** A row of QSTATS. */
export interface Topic {
  topic: string;
  messages: number;
  age: number;
  published: number;
  acknowledged: number;
  failures?: number;
  dead: number;
  is_dlq: 0 | 1;
  paused_tenants?: number;
  group_count: number;
  groups: (Group & { acknowledged: number })[];
}

export interface Group {
  group: string;
  ready: number;
  delayed: number;
  unacknowledged: number;
  subscriptions: number;
  waiting: number;
  age: number;
  paused: 0 | 1;
  consumers: number;
  held_by?: string;
}

/** See schedules.rs. The rule and the time are null if the viewer cannot read the key. */
export interface Schedule {
  topic: string;
  name: string;
  workers: number;
  due_in: number | null;
  rule: { every: number | null; cron: string | null; timezone: string | null } | null;
}

export type ActionName = "retry" | "remove" | "signal" | "pause" | "resume";
export type State = "ready" | "leased" | "delayed" | "dead";

/** /page/job. Without full access, bodies, names, keys, reasons and the values of headers are null. */
export interface JobData {
  identity: string;
  /** The time of the node, in milliseconds since 1970. */
  now: number;
  has_full_access: boolean;
  actions: ActionName[];
  job: OpenJob | Failure | null;
  /** The history of the open job. `ended_job` and `final_outcome` are there only if the job is gone. */
  past:
    | { events: JobEvent[]; has_more: boolean; is_off: boolean; ended_job: Details | null; final_outcome: string | null }
    | Failure
    | null;
  output: { result: JobValue; progress: JobValue } | null;
}

export type JobValue = Payload | { is_too_large: true } | { is_hidden: true } | Failure | null;

/** /page/jobs. */
export interface TopicData extends JobData {
  info: TopicInfo | Failure | null;
  stats: Pick<Topic, "messages" | "dead" | "is_dlq"> | null;
  is_unknown: boolean;
  run_times: { counts: number[]; bounds: number[]; sum: number } | null;
  tenants: Tenants | Failure | null;
  /** Of the first `jobs` dead letters that the search finds. */
  reasons: { rows: { reason: string; text: string; jobs: number }[]; jobs: number; has_more: boolean } | null;
  page?: { rows: Job[]; next: string | null } | Failure;
  /** Instead of `page`, for the state `finished`. */
  finished?: { rows: FinishedJob[]; next: string | null; not_searched: string | null } | Failure;
}

/** /page/search. `found` is null before the first search. */
export interface SearchData {
  identity: string;
  has_full_access: boolean;
  found: Found | Failure | null;
}

export interface Found {
  rows: Hit[];
  next: string | null;
  has_more: boolean;
  topics: number;
  has_more_topics: boolean;
  /** Pairs of a topic and the cause. */
  unfinished: [string, string][];
  not_searched: string | null;
  without_history: string[];
}

export interface ListedJob extends Message {
  reason: string | null;
  result: JobValue;
}

export interface Hit extends ListedJob {
  topic: string;
  state: string;
  time: number | null;
}

export type FinishedJob = ListedJob & Pick<JobEvent, "outcome" | "group" | "published_at" | "ended_at">;

/** A map of QHISTORY. */
export interface JobEvent {
  outcome: string;
  group: string;
  attempt: number;
  worker: string | null;
  reason: string | null;
  published_at: number | null;
  started_at: number | null;
  ended_at: number;
}

/** QINFO. */
export interface TopicInfo {
  groups: Group[];
  dlq: string | null;
  rate?: [number, number] | null;
  maxleased?: number | null;
  paused_tenants?: number;
  history?: [number, number];
  events?: number;
  oldest_event_at?: number | null;
}

export interface Tenants {
  rows: Tenant[];
  has_more: boolean;
  has_unread: boolean;
  group: string;
  /** If not all dead letters were counted: how many. */
  dead_of_oldest: number | null;
}

/** A row of QTENANTS. A tenant that has only dead letters lacks the optional fields. */
export interface Tenant {
  tenant: string;
  ready: number;
  delayed: number;
  leased: number;
  dead: number | null;
  age?: number | null;
  rate?: [number, number] | null;
  maxleased?: number | null;
  maxlen?: number | null;
  held_by?: string | null;
}

/** /page/job-ids. */
export type JobIds = JobScope | Failure;

/** `group` is set if the id alone could reach other groups. */
export interface JobTarget {
  id: string;
  group: string | null;
}

/** inspection/src/job_scope.rs describes these fields. */
export interface JobScope {
  targets: JobTarget[];
  groups: [string, number][];
  names_groups: boolean;
  reaches_all_groups: boolean;
  waiting: number;
  without_parent: number;
  with_parent: number;
  may_have_children: boolean;
  children: { open: number; failed: number } | null;
  skipped: number;
  next: string | null;
}

export interface Message extends Payload {
  first_id: string;
  name: string | null;
  tenant: string | null;
  key: string | null;
  parent_gone: 1 | null;
  unread: number | null;
  inbox_closed: 1 | null;
  no_redrive: "unread" | "caught" | "cancelled" | null;
}

export interface Payload {
  size: number;
  /** The first `bytes` bytes. */
  body: { text: string; is_binary: boolean; bytes: number } | null;
}

export interface Job extends Message {
  id: string;
  state: State;
  failures: number | null;
  age: number | null;
  published_at: number | null;
  priority: number;
  groups: JobInGroup[];
}

/** Of an open job, or of the event of its end. Only an event has `steps`, and may lack some of them. */
export interface Details extends Message {
  id?: string;
  priority?: number;
  steps?: number;
  headers: [string, string | null][];
  parent: { topic: string; id: string; name: string } | null;
  /** The newest entries, and the number of the others. */
  entries: { rows: Entry[]; earlier: number } | Failure | null;
}

export type OpenJob = Job &
  Details & { retry_plan: { rows: FailedChild[]; has_more: boolean } | null; awaited_lock: string | null };

/** `text` says what a retry of its parent does with it. */
export interface FailedChild {
  name: string;
  topic: string;
  id: string;
  may_run: boolean;
  text: string;
}

/** A row of QSTEPS. Without full access, the value is empty. */
export interface Entry {
  kind: string;
  name: string;
  state: string;
  value: string;
  is_cut: boolean;
  has_failed: boolean;
  at: number;
  age: number;
  due_in: number | null;
  awaited: 0 | 1;
  closed: 1 | null;
  topic: string | null;
  id: string;
}

export interface JobInGroup {
  group: string;
  state: State;
  attempt: number | null;
  worker: string | null;
  failures: number | null;
  reason: string | null;
  reason_age: number | null;
  due_in: number | null;
  ttl: number | null;
  node: number | null;
  client: number | null;
  dlq: string | null;
  waits_for: string | null;
}

export interface LockUser {
  worker: string | null;
  job: number | null;
  topic: string | null;
}

interface Request extends LockUser {
  mode: string;
  node: number | null;
  client: number | null;
}

export interface Holder extends Request {
  owner: string;
  token: number;
  ttl: number;
  held: number | null;
}

/** A row of LOCKWAITS. */
export interface Wait extends Request {
  waiter: string;
  name: string;
  holders: string[];
  waited: number | null;
  standby?: number;
}

/** LOCKINFO. */
export interface Lock {
  name: string;
  waiting: number;
  holders: Holder[];
  waiters: (Request & { owner: string; waited: number | null; standby?: number })[];
}
