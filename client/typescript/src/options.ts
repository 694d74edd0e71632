// The types of arguments and options. All times are milliseconds.

/** The state of a job that is in its topic, or is a dead letter. */
export type JobState = "ready" | "delayed" | "leased" | "dead";

/** What an event of a history reports. After `"failed"`, the job runs again. */
export type JobOutcome = "failed" | "done" | "dead" | "removed" | "expired";

/** The name of a key. Text is stored as UTF-8. */
export type Key = string | Uint8Array;

/** A value or the body of a message. Text is stored as UTF-8, and a number in decimal digits. */
export type Value = string | Uint8Array | number | bigint;

/** Names with their values: an object, a `Map` or a list of pairs. */
export type Entries = Readonly<Record<string, Value>> | Iterable<readonly [Key, Value]>;

/** The id of a job, also as decimal text. */
export type JobId = number | bigint | string;

/** What a read returns: text, or a `Buffer` with the option `binary`. */
export type Data<Binary extends boolean = false> = Binary extends true ? Buffer : string;

/** Guards a write: a held lock, or any other object with the name and the token of one. */
export interface Fence {
  /** The name of the lock. */
  readonly name: string;
  /** The fencing token. */
  readonly token: number | bigint;
}

/** The options of a client. */
export interface ClientOptions {
  /** The certificates to trust instead of those of Node.js, in PEM. It switches TLS on. */
  ca?: string | Uint8Array | undefined;
  /** A file with them, which is read for each connection. The default is QUORATE_CA_FILE. */
  caFile?: string | URL | undefined;
  /**
   * The database of the client's keys, from 0 to 15. It overrides the path of the URL. Locks and
   * topics, with their results and schedules, belong to no database.
   */
  database?: number | undefined;
  /**
   * A transaction or a job commits nothing if one of its commands fails. With `false`, a transaction
   * that has only commands of Redis behaves as in Redis: the other commands take effect.
   */
  strict?: boolean | undefined;
  /**
   * Refuses a body, step, signal, result or progress that would not come back equal, such as a `Date`.
   * It also reads each integer from 2^53 on as a `bigint`. The default is true. With false, a plain topic
   * stores such a value with one warning, and such an integer is a `number` if that shows the same digits.
   */
  exactValues?: boolean | undefined;
  /** The time limit of each call, with all its retries, in milliseconds. The default is 30 s. */
  timeout?: number | undefined;
  /**
   * Gets the trouble that no caller learns of, such as a lost lock, the loss of a node that is in
   * use, or the error of a job's handler. The default writes to `console.warn`, or to `console.error`
   * if an error makes a dead letter. The console also gets the warnings for which this one throws.
   * For the outcome of a job, it runs in the `AsyncLocalStorage` context that hooks gave the handler.
   *
   * A function that names its first two parameters also gets the level, which is `"error"` for such a
   * dead letter. For pino: `(message, err, level = "warn") => log[level]({ err }, message)`.
   */
  onWarning?: ((message: string, cause?: unknown, level?: "warn" | "error") => void) | undefined;
}

/** The options of every call. */
export interface CallOptions {
  /**
   * Cancels the call, which then rejects with the signal's reason. It leaves no lock and no fetched
   * message behind. A write may still take effect.
   */
  signal?: AbortSignal | undefined;
  /** Replaces the client's time limit, in milliseconds. The `wait` of a call is added to it. */
  timeout?: number | undefined;
}

/** The options of a call that returns values. */
export interface ReadOptions<Binary extends boolean = boolean> extends CallOptions {
  /** Returns each value as a `Buffer`. By default, it is text, and a `TypeError` unless it is UTF-8. */
  binary?: Binary | undefined;
}

/** The options of `set`. */
export interface SetOptions extends CallOptions {
  /** The key expires after so many milliseconds. */
  ttl?: number | undefined;
  /** The key keeps its expiry. By default, a write removes it. */
  keepTtl?: boolean | undefined;
  /** Writes only if the key does not exist. */
  ifAbsent?: boolean | undefined;
  /** Writes only if the key has this version, as `getVersioned` returns it. `undefined` is refused. */
  ifVersion?: number | bigint;
  /** Writes only if the key has this value, or with null if it does not exist. `undefined` is refused. */
  ifValue?: Value | null;
  /** The call throws `FencedError` unless this lock is still held. */
  fence?: Fence | undefined;
}

/** The options of `getOrCompute`. */
export interface ComputeOptions<Binary extends boolean = boolean> extends ReadOptions<Binary> {
  /** The computed value expires after so many milliseconds. */
  ttl?: number | undefined;
  /** After so many milliseconds without a value, the next caller computes too. Default: 10 s. */
  wait?: number | undefined;
}

/** The options of `rateLimit`. */
export interface RateLimitOptions extends CallOptions {
  /** The period of the limit, in milliseconds, and at least 100. The calls come back evenly during it. */
  per: number;
  /** This call counts as so many calls, at most `burst`. The default is 1. */
  cost?: number | undefined;
  /** So many calls are allowed at once after a pause. The default is the limit. */
  burst?: number | undefined;
}

/** The options of `join`. */
export interface JoinOptions extends CallOptions {
  /**
   * The lease, in milliseconds: if this process dies, the lock ends after at most this time. The
   * default is 30 s, and 10 s for `campaign` and `join`. The minimum is 100 ms.
   */
  ttl?: number | undefined;
}

/** The options of `campaign`. */
export interface CampaignOptions extends JoinOptions {
  /**
   * How many milliseconds to wait for other holders. The default is 30 s for `lock`, 0 for
   * `tryLock`, and `Infinity` for `campaign`.
   */
  wait?: number | undefined;
}

/** The options of a lock. Its `signal` cancels only the wait, and does not release it. */
export interface LockOptions extends CampaignOptions {
  /** Admits other shared holders. By default, a lock is exclusive. */
  shared?: boolean | undefined;
  /** Makes a semaphore that admits so many holders. */
  slots?: number | undefined;
  /**
   * By default, each acquisition has a random owner. If one unit of work takes several locks without
   * `withLock`, pass the `owner` of the first to the others: a cycle of waits then throws `DeadlockError`
   * at once. Equal owners do not exclude each other.
   */
  owner?: string | undefined;
}

/** The options of `Job.lock`. By default, `wait` is endless and `ttl` is the worker's `lease`. */
export type JobLockOptions = Omit<LockOptions, "owner" | "signal">;

/** The options of a message. */
export interface MessageOptions {
  /**
   * Names the job, for `findJob`. A further message with this name is dropped while the job exists,
   * also as a dead letter, and for `dedup` of `configureTopic` after its end. A name has 1 to 1,024
   * bytes, and covers all tenants of its topic. It excludes `id` and `unique`.
   */
  name?: Value | undefined;
  /**
   * A further message with this id is dropped, also if the first one is done or removed.
   * `publishFull` and `submit` tell whether that has happened. This lasts for `dedup` of
   * `configureTopic`, by default 2 minutes, even if the job takes longer. So prefer `name`.
   */
  id?: Value | undefined;
  /** Only one message with this text waits for its first delivery. */
  unique?: Value | undefined;
  /** Messages with the same key are delivered in order, one at a time. */
  key?: Value | undefined;
  /**
   * Whose job it is. Tenants share the handlers fairly, and can have limits of their own. A `key`
   * orders the jobs of one tenant.
   */
  tenant?: Value | undefined;
  /** From 0 to 9, by default 4. Higher ones come first. */
  priority?: number | undefined;
  /** The message becomes ready after so many milliseconds. */
  delay?: number | undefined;
  /** The message becomes ready at this time. A number means milliseconds since 1970. */
  at?: Date | number | undefined;
  /**
   * After so many milliseconds the message is dropped, unless a consumer has it. If it then fails
   * or is returned, it is dropped too. See `onExpiry` of `configureTopic`.
   */
  ttl?: number | undefined;
  /** The body is any value, and is stored as JSON. */
  json?: boolean | undefined;
  /** At most 32, with 8 KiB together. */
  headers?: Readonly<Record<string, Value>> | undefined;
}

/** The options of `publish`. */
export interface PublishOptions extends MessageOptions, CallOptions {
  /** The call throws `FencedError` unless this lock is still held. */
  fence?: Fence | undefined;
}

/** The options of `submit`. */
export interface SubmitOptions extends PublishOptions {
  /** The result and the progress expire so many milliseconds after the job is done. Default: 1 hour. */
  resultTtl?: number | undefined;
}

/** The options of `Job.spawn` and `Job.spawnMany`. By default, a child has the tenant of its parent. */
export type SpawnOptions = Omit<MessageOptions, "name" | "id" | "unique" | "key">;

/** The options of `Job.waitFor` and `TaskJob.receive`. */
export interface WaitOptions {
  /** So many milliseconds after the first call, `waitFor` throws `WaitTimeoutError`; `receive` is null. */
  timeout?: number | undefined;
}

/** The options of `TaskJob.receive`. */
export interface ReceiveOptions extends WaitOptions {
  /**
   * Waits only for a `timeout`. Then takes any unread message, or else closes the inbox and returns null.
   * So no accepted message is left.
   */
  orClose?: boolean | undefined;
}

/** The options of `JobHandle.cancel`. */
export interface CancelOptions extends RemoveOptions {
  /**
   * By default, the job's open and dead children go too, and theirs, all at one moment. If they are more
   * than about 40,000, they go one by one, and one that is spawned meanwhile can stay. With true, the
   * dead ones stay, and with false all do.
   */
  children?: boolean | undefined;
}

/** The options of `retryJobs` and `JobHandle.retry`. */
export interface RetryOptions extends CallOptions {
  /**
   * Also revives each failed child whose error the job has not caught, and theirs. A child that is
   * gone is spawned again. The default is true for a handle, and false for `retryJobs`.
   */
  children?: boolean | undefined;
}

/** The options of `removeJobs`. */
export interface RemoveOptions extends CallOptions {
  /** The `name` or `id` of a removed job can be used again at once. */
  forgetId?: boolean | undefined;
  /** Also removes the children that have not ended, and theirs. */
  children?: boolean | undefined;
  /**
   * Like `children`, and also removes dead children, and theirs. Otherwise a later retry of such a
   * dead letter would run it without its parent.
   */
  deadChildren?: boolean | undefined;
}

/** The options of `JobHandle.info`. */
export interface JobInfoOptions extends CallOptions {
  /** Returns at most so many bytes of a body. */
  maxBody?: number | undefined;
}

/** The options of a call that can name a consumer group. */
export interface GroupOptions extends CallOptions {
  /** Only this consumer group. By default, all of them, and for `tenants` the default one. */
  group?: string | undefined;
}

/** The options of `pauseTopic` and `resumeTopic`. */
export interface PauseOptions extends GroupOptions {
  /** Only the jobs of this tenant, in all groups. `undefined` is refused. */
  tenant?: Value;
}

/** The options of `jobs`. */
export interface JobsOptions extends JobInfoOptions, GroupOptions {
  /** Only jobs in this state. Without it, those in the dead-letter topic are left out. */
  state?: JobState | undefined;
  /** Only jobs of this tenant. */
  tenant?: Value | undefined;
  /** Only jobs with this key. */
  key?: Value | undefined;
  /** Only jobs with this text in their body or reason. Case does not matter. */
  contains?: Value | undefined;
}

/** The options of `JobHandle.history`. */
export interface JobHistoryOptions extends JobInfoOptions {
  /** Only events at or after this time. */
  since?: Date | undefined;
  /** Only events before this time. */
  until?: Date | undefined;
}

/** The options of `history`. An event must match all that are given. */
export interface HistoryOptions extends JobHistoryOptions {
  /** Only events of the job with this first id. */
  job?: JobId | undefined;
  /** Only events of jobs with this name. */
  name?: Value | undefined;
  /** Only events of this tenant. */
  tenant?: Value | undefined;
  /** Only events of jobs with this key. */
  key?: Value | undefined;
  /** Only events with this outcome. */
  outcome?: JobOutcome | undefined;
  /** Only events with this text in their body, reason or result. This reads each event. */
  contains?: Value | undefined;
}

/** The settings for `configureTopic`. Those that are not given stay as they are. */
export interface TopicOptions extends CallOptions {
  /** So many failures make a message a dead letter. The default is 16. */
  maxFailures?: number | undefined;
  /**
   * The delays after the first, second and later failures, in milliseconds. The last one repeats.
   * An empty list restores the default.
   */
  backoff?: readonly number[] | undefined;
  /** The topic for dead letters. The default is `TOPIC.dlq`. */
  deadLetters?: string | undefined;
  /** With so many messages, a further one is refused with the code `"QFULL"`. */
  maxLength?: number | undefined;
  /** So many messages with the same key are delivered at a time. The default is 1. */
  keyLimit?: number | undefined;
  /**
   * For so many milliseconds, a `name` is remembered after the end of its job, and an `id` after its
   * publication. The default is 2 minutes. Make it as long as the sender retries.
   */
  dedup?: number | undefined;
  /**
   * Keeps the newest events of jobs, each for at most so many milliseconds. They include bodies and
   * the values of steps, so it is off by default. False deletes them.
   */
  history?: readonly [events: number, milliseconds: number] | false | undefined;
  /** The default lease of `fetch`, in milliseconds. The default is 30 s. */
  lease?: number | undefined;
  /** Each group gets at most so many deliveries in so many milliseconds. False ends the limit. */
  rate?: readonly [deliveries: number, milliseconds: number] | false | undefined;
  /** Each group runs at most so many jobs at a time, over all workers. False ends the limit. */
  maxLeased?: number | false | undefined;
  /**
   * With `"dead"`, a message whose `ttl` is over becomes a dead letter. The default is `"drop"`.
   */
  onExpiry?: "drop" | "dead" | undefined;
  /**
   * A job becomes a dead letter when so many workers have vanished with it, from 3 to 1000. By default,
   * that is 3, but only a crash in which the job ran alone kills it. With false, `maxFailures` limits that.
   */
  maxCrashes?: number | false | undefined;
  /**
   * A setting of a dead-letter queue, such as `TOPIC.dlq`. It deletes each dead letter so many
   * milliseconds after its death. With false, the default, they stay.
   */
  deadTtl?: number | false | undefined;
}

/** The limits for `configureTenant`. Each replaces its default, also false, which means no limit. */
export interface TenantOptions extends CallOptions {
  /** In each group, the tenant gets at most so many deliveries in so many milliseconds. */
  rate?: TopicOptions["rate"];
  /** Each group runs at most so many of its jobs at a time, over all workers. */
  maxLeased?: number | false | undefined;
  /** With so many jobs of the tenant, a further one is refused with the code `"QFULL"`. */
  maxLength?: number | false | undefined;
  /** First forgets the tenant's own limits. */
  reset?: boolean | undefined;
}

/** How a worker or `fetch` takes messages. */
export interface ConsumerOptions {
  /** A consumer group other than the default one. It must exist; the command GROUPADD adds one. */
  group?: string | undefined;
  /**
   * A message is delivered again if it has no answer after so many milliseconds. A worker extends
   * the lease while its handler runs. The default is 30 s; for `fetch`, that of the topic.
   */
  lease?: number | undefined;
  /**
   * The messages stay with this consumer when its connection breaks, which suits long jobs. But
   * those of a dead consumer then wait until their lease ends.
   */
  detached?: boolean | undefined;
}

/** The options of `fetch`. */
export interface FetchOptions extends ConsumerOptions, CallOptions {
  /** Returns at most so many messages. The default is 1. */
  count?: number | undefined;
  /** How many milliseconds to wait for the first one. The default is 0. */
  wait?: number | undefined;
}

/** The options of `nack`. */
export interface NackOptions extends CallOptions {
  /** The message is ready again after so many milliseconds, instead of the topic's backoff. */
  delay?: number | undefined;
  /** The delivery does not count as a failure. */
  keep?: boolean | undefined;
  /** The message becomes a dead letter at once. */
  dead?: boolean | undefined;
  /** Stays with the message, up to 4 KiB. Begin with a summary line. */
  reason?: string | undefined;
}

/** The options of a worker. */
export interface WorkerOptions extends ConsumerOptions {
  /** So many jobs run at a time. The default is 1. */
  concurrency?: number | undefined;
  /**
   * After `stop`, running jobs have so many milliseconds to finish. The default is 20 s. Set it
   * below the time after which the process is killed.
   */
  grace?: number | undefined;
  /**
   * After so many milliseconds, a job has failed: its `signal` aborts, it cannot commit, and the
   * next job takes its place. A wait in `job.lock` does not count. By default, there is no limit.
   */
  timeLimit?: number | undefined;
  /** Parses each body into `job.data`, and rejects the job if that fails. Schedules write JSON. */
  json?: boolean | undefined;
  /**
   * Also puts each result of up to 64 KiB into the topic's history, where a handle finds it after
   * `resultTtl`.
   */
  resultsInHistory?: boolean | undefined;
}

/** The options of a schedule. It needs either `every` or `cron`. */
export interface ScheduleOptions<Body = Value> {
  /** An interval in milliseconds. The times are its multiples since 1970. */
  every?: number | undefined;
  /** An expression with five fields, or a word such as `@daily`. It needs the package `croner`. */
  cron?: string | undefined;
  /** The time zone of `cron`, such as `"Europe/Berlin"`. The default is UTC. */
  timezone?: string | undefined;
  /** The body of each job. The default is its planned time in the format of ISO 8601. A task needs one. */
  body?: Body | undefined;
  /** With false, one job of the schedule runs at a time, and at most one waits. Default: true. */
  overlap?: boolean | undefined;
}

/** The options of `App.handler`. */
export interface AppHandlerOptions extends Pick<WorkerOptions, "timeLimit" | "lease" | "detached"> {
  /** Limits this task within the limit of the app. By default, the task may use all slots. */
  concurrency?: number | undefined;
  /**
   * A job runs again later, from the start and without a failure, if it waits in a `job.lock` without its
   * own `wait`, and one holder keeps the lock for so many milliseconds. By default, it goes on waiting, and
   * lends its slot to other tasks after 10 s.
   */
  lockWait?: number | undefined;
}

/** The options of `App.handler` for a plain topic. */
export interface TopicHandlerOptions
  extends AppHandlerOptions, Pick<WorkerOptions, "group" | "json" | "resultsInHistory"> {}
