// The JSON of /page/data (page_data.rs) and /page/jobs (jobs.rs). It may change in any release.

/** A part whose command has failed. */
export interface Failure {
  error: string;
  code: string;
}

export type List<Row> = { rows: Row[]; has_more: boolean } | Failure;

export interface Data {
  node: number;
  identity: string;
  not_ready: string | null;
  status: Status | Failure;
  members: Member[] | Failure;
  shards: Shard[] | Failure;
  history: Point[];
  topics: List<Topic>;
  schedules: Schedule[];
  locks: List<Holder & { name: string }>;
  waits: List<Wait>;
  has_all_waits: boolean;
  lock_details: Lock[];
}

/** STATUS. `stop`, `survives_zone_loss` and `writes` are "ok", or "no: " and a reason. */
export interface Status {
  stop: string;
  survives_zone_loss: string | null;
  leader_zone: string | null;
  links: { node: number; round_trip_us: number }[];
  lost: number[];
  disk: "ok" | "full";
  memory: "ok" | "full";
  shards: { shard: number; differs_from: number[]; writes: string }[];
}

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
  dead: number;
  is_dlq: 0 | 1;
  paused_tenants?: number;
  group_count: number;
  groups: (Group & { acknowledged: number })[];
}

/** A leader of release 0.2.0 omits the optional fields. */
export interface Group {
  group: string;
  ready: number;
  delayed: number;
  unacknowledged: number;
  subscriptions: number;
  waiting: number;
  age: number;
  paused?: 0 | 1;
  consumers?: number;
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

export type ActionName = "retry" | "remove" | "pause" | "resume";
export type State = "ready" | "leased" | "delayed" | "dead";

/** /page/jobs. Without full access, bodies, keys, reasons and the values of headers are null. */
export interface TopicData {
  identity: string;
  has_full_access: boolean;
  actions: ActionName[];
  info: TopicInfo | Failure | null;
  stats: Pick<Topic, "messages" | "dead" | "is_dlq"> | null;
  is_unknown: boolean;
  tenants: { rows: Tenant[]; has_more: boolean; has_unread: boolean; group: string } | Failure | null;
  /** Of the first `jobs` dead letters that the search finds. */
  reasons: { rows: { reason: string; text: string; jobs: number }[]; jobs: number; has_more: boolean } | null;
  page: { rows: Job[]; next: string | null } | Failure;
  job: OpenJob | Failure | null;
}

/** QINFO. */
export interface TopicInfo {
  groups: Group[];
  dlq: string | null;
  rate?: [number, number] | null;
  maxleased?: number | null;
}

/** A row of QTENANTS. */
export interface Tenant {
  tenant: string;
  ready: number;
  delayed: number;
  leased: number;
  age: number | null;
  rate: [number, number] | null;
  maxleased: number | null;
  maxlen: number | null;
  held_by: string | null;
}

/** /page/job-ids. */
export type JobIds = { ids: string[]; next: string | null } | Failure;

export interface Job {
  id: string;
  first_id: string;
  state: State;
  failures: number | null;
  age: number | null;
  priority: number;
  tenant: string | null;
  key: string | null;
  size: number;
  /** The first `bytes` bytes. */
  body: { text: string; is_binary: boolean; bytes: number } | null;
  groups: JobInGroup[];
}

export interface OpenJob extends Job {
  headers: [string, string | null][];
  parent: { topic: string; id: string; name: string } | null;
  /** The newest entries, and the number of the others. */
  entries: { rows: Entry[]; earlier: number } | Failure | null;
}

/** A row of QSTEPS. Without full access, the value is empty. */
export interface Entry {
  kind: string;
  name: string;
  state: string;
  value: string;
  age: number;
  due_in: number | null;
  awaited: 0 | 1;
  topic: string | null;
  id: string;
}

export interface JobInGroup {
  group: string;
  state: State;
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

interface Request {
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
