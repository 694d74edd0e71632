// The calls of a client.

import { settingsOf } from "./app/settings.js";
import { Worker } from "./app/worker.js";
import {
  addOption,
  checkCall,
  checkDefined,
  checkFunction,
  checkIterable,
  count,
  duration,
  fenceWords,
  flag,
  idWords,
  literal,
  millis,
  positiveMillis,
  text,
  word,
  wordsOf,
} from "./arguments.js";
import { currentCaller } from "./callers.js";
import {
  checkCampaign,
  checkClient,
  checkCompute,
  checkConnect,
  checkFetch,
  checkGroup,
  checkHistory,
  checkJobs,
  checkJoin,
  checkLock,
  checkNack,
  checkPause,
  checkPublish,
  checkRateLimit,
  checkRead,
  checkSet,
  checkSubmit,
  checkTenant,
  checkTopic,
  checkWorker,
} from "./client-options.js";
import type { Core } from "./core.js";
import { itemsOf, type Sender } from "./cursor.js";
import { hasCode, InDoubtError, lacksRoom, messageOf, UsageError } from "./errors.js";
import { Fills } from "./fills.js";
import { type Hook, Hooks } from "./hooks.js";
import { invalidation } from "./invalidation.js";
import { SocketHost } from "./io/sockets.js";
import { now, unlessAborted } from "./io/time.js";
import { Transport, warnOnConsole } from "./io/transport.js";
import { LIFETIME_MAX_MS, LIFETIME_MS, RESULT_HEADER } from "./jobs/format.js";
import { checkRemove, checkRetry, JobHandle } from "./jobs/handle.js";
import { historyFilter, jobEvent, type JobEvent, newestEvent } from "./jobs/history.js";
import { jobInfo, type JobInfo } from "./jobs/info.js";
import { LeaseKeeper } from "./leases.js";
import { type Claim, claimOf, LockTable } from "./lock-table.js";
import { Lock } from "./lock.js";
import { Memberships } from "./memberships.js";
import {
  ACK_IDS_MAX,
  answerWords,
  childrenFlag,
  type Delivery,
  extendWords,
  mayBeDuplicate,
  type Message,
  nackWords,
  namesInPub,
  nameWord,
  publication,
  type Publication,
  published,
  type Published,
  type PublishReply,
  receipt,
  removalFlags,
  Source,
  withResult,
} from "./messages.js";
import {
  changes,
  hashState,
  keyState,
  leaderState,
  type Member,
  membersState,
  type Versioned,
  type VersionedHash,
  WAIT_MAX_MS,
} from "./observers.js";
import type {
  CallOptions,
  CampaignOptions,
  ClientOptions,
  ComputeOptions,
  Data,
  Entries,
  FetchOptions,
  GroupOptions,
  HistoryOptions,
  JobId,
  JobsOptions,
  JoinOptions,
  Key,
  LockOptions,
  NackOptions,
  PauseOptions,
  PublishOptions,
  RateLimitOptions,
  ReadOptions,
  RemoveOptions,
  RetryOptions,
  SetOptions,
  SubmitOptions,
  TenantOptions,
  TopicHandlerOptions,
  TopicOptions,
  Value,
  WorkerOptions,
} from "./options.js";
import { runAsBlock } from "./outer-locks.js";
import { PrefixState, prefixValues, type PrefixView } from "./prefixes.js";
import type { RawReply, Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";
import { isSelect, requestFor, split, topicName } from "./protocol/routing.js";
import { checkLoginWithoutTls, DATABASES, parseUrl, type Url } from "./protocol/url.js";
import { rateLimitResult, type RateLimitResult, rateLimitWords } from "./rate-limits.js";
import { data, dataOrNull, decoded, fieldsOf, type Reply } from "./replies.js";
import { listSchedules, removeSchedule, type Schedule } from "./schedules.js";
import { TaskClient } from "./tasks/client.js";
import { TopicSetups } from "./tasks/setup.js";
import type { Task } from "./tasks/task.js";
import { tenantInfo, type TenantInfo, tenantWords } from "./tenants.js";
import { topicWords } from "./topic-settings.js";
import { entryWords, execReplies, keyWords, type Rewrite, setWords, Transaction } from "./transaction.js";
import { Values } from "./values.js";
import type { Handler, Settings } from "./worker/context.js";

type Parser<T> = (item: RawReply) => T;

const ONE_KEY = "this call follows one key; for all keys with a prefix, call followPrefix without the *";
const NO_PATTERN = "a prefix is no pattern; leave the * out, or call scan";

// This member is declared here, so that imports run one way.
declare module "./tasks/job.js" {
  interface TaskJob {
    /** The client that runs this job. */
    client: Client;
  }
}

/**
 * Creates a client, connects and logs in. It throws if no node accepts the client.
 *
 * `url` is `quorates://user:password@host1,host2:7411`; `quorate://` has no TLS. The default is the
 * variable QUORATE_URL, and then `quorate://127.0.0.1`. The option `signal` cancels only this call.
 * A path from `/0` (the default) to `/15` names the database of the keys. In a cluster with one
 * shard, the client uses the leader if that is near. `?prefer=first` at the end of the URL selects
 * the first node that answers instead.
 */
export async function connect(
  url?: string,
  options: ClientOptions & Pick<CallOptions, "signal"> = {},
): Promise<Client> {
  checkConnect(options);
  const { signal, ...clientOptions } = options;
  const client = new Client(url, clientOptions);
  try {
    await client.connect({ signal });
  } catch (error) {
    await client.close();
    throw error;
  }
  return client;
}

/**
 * A client of a cluster. All code of a thread can share it. All times are milliseconds.
 *
 * It uses the nodes in their order, and changes to the next one when a node fails. Each write still
 * takes effect once. It keeps the process alive only while it has a call, a lock or a worker.
 */
export class Client {
  readonly #transport: Transport;
  readonly #core: Core;
  readonly #memberships: Memberships;
  readonly #fills: Fills;
  readonly #tasks = new WeakMap<Task, unknown>();
  #closing: Promise<void> | undefined;

  /** Creates a client that connects at its first call. The function `connect` describes `url`. */
  constructor(url?: string, options: ClientOptions = {}) {
    const parsed = urlOf(url);
    checkClient(options);
    const { ca, database = parsed.database, timeout = 30_000, onWarning = warnOnConsole } = options;
    checkFunction("onWarning", onWarning);
    flag("strict", options.strict);
    const isExact = flag("exactValues", options.exactValues ?? true);
    if (!Number.isInteger(database) || database < 0 || database >= DATABASES) {
      throw new UsageError("database must be an integer from 0 to 15");
    }
    if (ca !== undefined && options.caFile !== undefined) throw new UsageError("give ca or caFile, not both");
    const caFile = ca === undefined ? options.caFile || process.env.QUORATE_CA_FILE || undefined : undefined;
    if (!parsed.isTls && ca === undefined && caFile === undefined) checkLoginWithoutTls(parsed);
    const host = new SocketHost(parsed.isTls, ca === undefined ? ca : Buffer.from(word(ca)), caFile);
    const transport = new Transport({ ...parsed, database }, host, timeout, onWarning);
    this.#transport = transport;
    const keeper = new LeaseKeeper(transport);
    const locks = new LockTable(transport, keeper);
    const values = new Values(isExact, (message) => transport.warn(message));
    const setups = new TopicSetups(transport);
    this.#core = {
      transport,
      keeper,
      locks,
      values,
      setups,
      hooks: new Hooks(),
      allowsPartialCommits: options.strict === false,
      workers: new Set(),
    };
    this.#memberships = new Memberships(transport, locks);
    this.#fills = new Fills(transport);
  }

  /** Connects and logs in now. Unlike other calls, it fails when each node was tried once. */
  async connect(options: CallOptions = {}): Promise<void> {
    checkCall(options);
    const request = new Request(["PING"], "read");
    request.isProbe = true;
    await this.#send(request, options);
  }

  /**
   * Stops the apps and workers gracefully, releases the locks, and ends the connection. Calls
   * that wait for a lock, a message or a change throw `ClosedError`. The others have 5 s to finish.
   */
  close(): Promise<void>;
  close(...[options]: [object?]): Promise<void> {
    // It may be the listener of an event, so it takes any argument. Its `length` must stay 0, or a test
    // runner would pass a callback and wait for that.
    if (options?.constructor === Object)
      this.#transport.warn("close has no options; for a shorter wait, call worker.stop({ grace }) first");
    return (this.#closing ??= this.#close());
  }

  /** Calls `close`, at the end of the block of `await using`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /**
   * Sends any command of the manual, and sends it again only if that is safe. The client does not
   * renew or return the locks and messages that are taken in this way.
   */
  async call<Binary extends boolean = false>(
    command: string,
    args: Iterable<Value> = [],
    options: ReadOptions<Binary> = {},
  ): Promise<Reply<Binary>> {
    checkRead(options);
    const words = [text("command", command), ...wordsOf("the arguments", args)];
    this.#checkOwnName(words);
    if (isSelect(words) && words.slice(1).join() === String(this.#transport.database)) {
      return decoded(await this.#read(words, options), options.binary);
    }
    return decoded(await this.#sendToShards(words, options), options.binary);
  }

  /**
   * Executes a transaction, and returns the reply to each command.
   *
   * Nothing is done after `ConflictError`, `FencedError` or another `RefusedError`. That includes a
   * command that fails on the value of its key, such as `increment` of a text.
   */
  async commit<Binary extends boolean = false>(
    transaction: Transaction,
    options: ReadOptions<Binary> = {},
  ): Promise<Reply<Binary>[]> {
    checkRead(options);
    if (!(transaction instanceof Transaction)) throw new TypeError("commit needs a Transaction");
    if (transaction.values)
      throw new UsageError("the worker commits job.transaction when the handler returns");
    const replies = await this.#commit(transaction, !this.#core.allowsPartialCommits, options);
    return replies.map((reply) => decoded(reply, options.binary));
  }

  // Keys

  /** Returns the value of a key, or null if it does not exist. */
  async get<Binary extends boolean = false>(
    key: Key,
    options: ReadOptions<Binary> = {},
  ): Promise<Data<Binary> | null> {
    checkRead(options);
    return dataOrNull(await this.#read(["GET", word(key)], options), options.binary, key);
  }

  /** Returns the values of keys, in their order. The read is atomic within each shard. */
  async getMany<Binary extends boolean = false>(
    keys: Iterable<Key>,
    options: ReadOptions<Binary> = {},
  ): Promise<(Data<Binary> | null)[]> {
    checkRead(options);
    const names = wordsOf("keys", keys);
    if (names.length === 0) return [];
    const values = (await this.#read(["MGET", ...names], options)) as RawReply[];
    return values.map((value, index) => dataOrNull(value, options.binary, names[index]));
  }

  /** Returns the value and the version of a key, for `ifVersion` and `Transaction.watch`. */
  async getVersioned<Binary extends boolean = false>(
    key: Key,
    options: ReadOptions<Binary> = {},
  ): Promise<Versioned<Binary>> {
    checkRead(options);
    return keyState(await this.#read(["GETV", word(key)], options), options.binary).state;
  }

  /**
   * Returns the value of a key. If it is missing, one caller in the cluster computes it, and the others
   * wait for that. The first result is stored. If `compute` throws, the next caller computes at once.
   * After two failures in a row, all who wait get a `RefusedError` with the cause `"fill_failed"`.
   *
   * A computation stores nothing if the key is written or deleted meanwhile, if the leader changes, or
   * if the cluster is full. It still returns its value.
   */
  async getOrCompute<Binary extends boolean = false>(
    key: Key,
    compute: () => Value | PromiseLike<Value>,
    options: ComputeOptions<Binary> = {},
  ): Promise<Data<Binary>> {
    checkFunction("compute", compute);
    checkCompute(options);
    return data(await this.#fills.get(word(key), compute, options), options.binary, key);
  }

  /**
   * Like `delete`, but it also stops the running computations of clients of release 0.8.0. It leaves a
   * small key for a day.
   */
  async invalidate(key: Key, options: CallOptions = {}): Promise<void> {
    checkCall(options);
    await this.#commit(invalidation(word(key)), false, options);
  }

  /** Writes a key. Returns false if `ifAbsent`, `ifVersion` or `ifValue` does not hold. */
  async set(key: Key, value: Value, options: SetOptions = {}): Promise<boolean> {
    checkSet(options);
    const words = setWords(key, value, options);
    if (options.fence !== undefined) words.push(...fenceWords(options.fence));
    return (await this.#write(words, options)) !== null;
  }

  /** Writes the entries of an object or a `Map`, atomically within each shard. */
  async setMany(entries: Entries, options: CallOptions = {}): Promise<void> {
    checkCall(options);
    const words = ["MSET", ...entryWords("setMany", entries)];
    if (words.length > 1) await this.#sendToShards(words, options);
  }

  /** Deletes one key or several, atomically within each shard. Returns how many of them existed. */
  async delete(keys: Key | Iterable<Key>, options: CallOptions = {}): Promise<number> {
    checkCall(options);
    const names = keyWords(keys);
    return names.length === 0 ? 0 : ((await this.#sendToShards(["DEL", ...names], options)) as number);
  }

  /** Returns whether a key exists. */
  async exists(key: Key, options: CallOptions = {}): Promise<boolean> {
    checkCall(options);
    return (await this.#read(["EXISTS", word(key)], options)) === 1;
  }

  /**
   * Adds to the integer in a key, and returns the sum. A missing key counts as 0. A sum beyond 2^53
   * arrives as a `bigint`. If you expect that, pass a `bigint`; the result then is always one.
   */
  increment(key: Key, by?: number, options?: CallOptions): Promise<number>;
  /** Adds to the integer in a key, and returns the exact sum. A missing key counts as 0. */
  increment(key: Key, by: bigint, options?: CallOptions): Promise<bigint>;
  async increment(key: Key, by: number | bigint = 1, options: CallOptions = {}): Promise<number | bigint> {
    checkCall(options);
    const sum = (await this.#write(["INCRBY", word(key), word(by)], options)) as number | bigint;
    return typeof by === "bigint" ? BigInt(sum) : sum;
  }

  /** Lets a key expire after `ttl` milliseconds. Returns false if it does not exist. */
  async expire(key: Key, ttl: number, options: CallOptions = {}): Promise<boolean> {
    checkCall(options);
    return (await this.#write(["PEXPIRE", word(key), String(millis("ttl", ttl))], options)) === 1;
  }

  /** Returns the milliseconds until a key expires: `Infinity` for never, null if it is missing. */
  async ttl(key: Key, options: CallOptions = {}): Promise<number | null> {
    checkCall(options);
    const rest = Number(await this.#read(["PTTL", word(key)], options));
    return rest === -2 ? null : rest === -1 ? Infinity : rest;
  }

  /** Yields the keys that match a glob pattern and exist during the whole scan. */
  async *scan<Binary extends boolean = false>(
    pattern: Key = "*",
    options: ReadOptions<Binary> = {},
  ): AsyncGenerator<Data<Binary>, void, undefined> {
    checkRead(options);
    const filter = ["MATCH", word(pattern), "COUNT", "1000"];
    yield* this.#list(["SCAN"], filter, (key) => data(key as Buffer, options.binary), options);
  }

  /**
   * Yields the state of a key now and after each change, without polling. It always gets to the
   * latest state, and may skip states between. After the first state, it outlasts an outage.
   */
  follow<Binary extends boolean = false>(
    key: Key,
    options: ReadOptions<Binary> = {},
  ): AsyncGenerator<Versioned<Binary>, void, undefined> {
    checkRead(options);
    const read: [string, Word] = ["GETV", literal(key, ONE_KEY)];
    return changes(this.#transport, read, (reply) => keyState(reply, options.binary), options);
  }

  /**
   * Returns the keys that begin with `prefix`, with their values, sorted by name. The read is atomic
   * within each shard. It omits hashes, and throws `TooLargeError` beyond 65,536 keys or 16 MiB.
   */
  async getPrefix<Binary extends boolean = false>(
    prefix: Key,
    options: ReadOptions<Binary> = {},
  ): Promise<PrefixView<Binary>["values"]> {
    checkRead(options);
    return prefixValues(
      await this.#read(["GETPREFIX", literal(prefix, NO_PATTERN)], options),
      options.binary,
    );
  }

  /** Yields the keys of `getPrefix` now and after each change, in the way of `follow`. */
  followPrefix<Binary extends boolean = false>(
    prefix: Key,
    options: ReadOptions<Binary> = {},
  ): AsyncGenerator<PrefixView<Binary>, void, undefined> {
    checkRead(options);
    const read: [string, Word] = ["GETPREFIX", literal(prefix, NO_PATTERN)];
    const state = new PrefixState(options.binary);
    return changes(this.#transport, read, (reply) => state.apply(reply), options);
  }

  /**
   * Counts a call against a limit of so many calls `per` period, which all clients share through `key`.
   * A refusal is no error, so check `allowed`.
   */
  async rateLimit(key: Key, limit: number, options: RateLimitOptions): Promise<RateLimitResult> {
    checkRateLimit(options ?? {});
    return rateLimitResult(await this.#write(rateLimitWords(key, limit, options ?? {}), options));
  }

  // Hashes

  /** Returns one field of a hash, or null if the field or the key does not exist. */
  async getField<Binary extends boolean = false>(
    key: Key,
    field: Key,
    options: ReadOptions<Binary> = {},
  ): Promise<Data<Binary> | null> {
    checkRead(options);
    return dataOrNull(await this.#read(["HGET", word(key), word(field)], options), options.binary);
  }

  /** Returns all fields of a hash. A missing key has none. Their names are always read as text. */
  async getHash<Binary extends boolean = false>(
    key: Key,
    options: ReadOptions<Binary> = {},
  ): Promise<Record<string, Data<Binary>>> {
    checkRead(options);
    return fieldsOf(await this.#read(["HGETALL", word(key)], options), options.binary);
  }

  /** Returns the fields and the version of a hash, for `Transaction.watch`. */
  async getHashVersioned<Binary extends boolean = false>(
    key: Key,
    options: ReadOptions<Binary> = {},
  ): Promise<VersionedHash<Binary>> {
    checkRead(options);
    return hashState(await this.#read(["HGETV", word(key)], options), options.binary).state;
  }

  /**
   * Writes fields of a hash atomically, and keeps its others. Returns how many are new. A hash has
   * at most 8 MiB, and one call writes at most 16,384 fields.
   */
  async setFields(key: Key, fields: Entries, options: CallOptions = {}): Promise<number> {
    checkCall(options);
    const pairs = entryWords("setFields", fields);
    return pairs.length === 0 ? 0 : ((await this.#write(["HSET", word(key), ...pairs], options)) as number);
  }

  /** Deletes one field or several, and the key with the last one. Returns how many existed. */
  async deleteFields(key: Key, fields: Key | Iterable<Key>, options: CallOptions = {}): Promise<number> {
    checkCall(options);
    const names = keyWords(fields, "fields");
    return names.length === 0 ? 0 : ((await this.#write(["HDEL", word(key), ...names], options)) as number);
  }

  /** Adds to the integer in a field, as `increment` does for a key, and returns the sum. */
  incrementField(key: Key, field: Key, by?: number, options?: CallOptions): Promise<number>;
  /** Adds to the integer in a field, and returns the exact sum. A missing field counts as 0. */
  incrementField(key: Key, field: Key, by: bigint, options?: CallOptions): Promise<bigint>;
  async incrementField(
    key: Key,
    field: Key,
    by: number | bigint = 1,
    options: CallOptions = {},
  ): Promise<number | bigint> {
    checkCall(options);
    const words = ["HINCRBY", word(key), word(field), word(by)];
    const sum = (await this.#write(words, options)) as number | bigint;
    return typeof by === "bigint" ? BigInt(sum) : sum;
  }

  /**
   * Yields a whole hash now and after each change, in the way of `follow`. No state has only a part
   * of a write or of a transaction.
   */
  followHash<Binary extends boolean = false>(
    key: Key,
    options: ReadOptions<Binary> = {},
  ): AsyncGenerator<VersionedHash<Binary>, void, undefined> {
    checkRead(options);
    const read: [string, Word] = ["HGETV", literal(key, ONE_KEY)];
    return changes(this.#transport, read, (reply) => hashState(reply, options.binary), options);
  }

  // Locks, elections and membership

  /**
   * Waits for a lock, and throws `LockTimeoutError` after `wait`. Declare the result with
   * `await using`, or use `withLock`. Locks are not reentrant.
   */
  async lock(name: string, options: LockOptions = {}): Promise<Lock> {
    checkLock(options);
    return await this.#acquire(claimOf("plain", name, options, 30_000, 30_000));
  }

  /** Like `lock`, but it does not wait by default, and returns null if others hold the lock. */
  async tryLock(name: string, options: LockOptions = {}): Promise<Lock | null> {
    checkLock(options);
    const lease = await this.#core.locks.acquire(claimOf("plain", name, options, 30_000, 0));
    return lease ? new Lock(this.#core.locks, lease) : null;
  }

  /**
   * Runs `work` while it holds a lock, and returns the result. It throws the error of `work`, or
   * else `LockLostError` if the lock was lost meanwhile.
   *
   * A further lock that `work` awaits throws `DeadlockError` if its wait would close a cycle, also in
   * a `Promise.race` with a timer. Work that `work` only starts waits for its locks as any caller does.
   */
  async withLock<T>(
    name: string,
    work: (lock: Lock) => T | PromiseLike<T>,
    options: LockOptions = {},
  ): Promise<T> {
    checkFunction("the second argument", work);
    checkLock(options);
    const lease = await this.#core.locks.acquireOrThrow(claimOf("plain", name, options, 30_000, 30_000));
    const lock = new Lock(this.#core.locks, lease);
    let result: T;
    try {
      result = await runAsBlock(lease, () => work(lock));
    } catch (error) {
      await lock.release({ timeout: options.timeout }).catch(() => undefined);
      throw error;
    }
    await lock.release({ timeout: options.timeout });
    return result;
  }

  /**
   * Waits until this caller leads an election, and returns its lock. Candidates take over in their
   * order. Observers see `address`, which may be any text.
   */
  async campaign(name: string, address: string, options: CampaignOptions = {}): Promise<Lock> {
    checkCampaign(options);
    return await this.#acquire(
      claimOf("election", name, options, 10_000, Infinity, text("address", address)),
    );
  }

  /** Returns the leader of an election, or null. */
  async leader(name: string, options: CallOptions = {}): Promise<Member | null> {
    checkCall(options);
    return leaderState(await this.#read(["LOCKINFO", text("name", name)], options)).state;
  }

  /** Yields the leader of an election now and after each change, in the way of `follow`. */
  followLeader(name: string, options: CallOptions = {}): AsyncGenerator<Member | null, void, undefined> {
    checkCall(options);
    return changes(this.#transport, ["LOCKINFO", text("name", name)], leaderState, options);
  }

  /**
   * Makes this caller a member of a service, until it releases the returned lock. Observers see
   * `address`, which may be any text.
   *
   * After a loss, the client joins again as soon as it can, but the returned lock stays lost. For a
   * valid token, call `join` again with the same address, which replaces the lost membership. The
   * release of a lost membership throws no error.
   */
  async join(name: string, address: string, options: JoinOptions = {}): Promise<Lock> {
    checkJoin(options);
    return await this.#memberships.join(
      claimOf("membership", name, { ...options, shared: true }, 10_000, 0, text("address", address)),
    );
  }

  /** Returns the members of a service, the oldest first, and at most 1,000. An address is listed once. */
  async members(name: string, options: CallOptions = {}): Promise<Member[]> {
    checkCall(options);
    return membersState(await this.#read(["LOCKINFO", text("name", name)], options)).state;
  }

  /** Yields the members of a service now and after each change, in the way of `follow`. */
  followMembers(name: string, options: CallOptions = {}): AsyncGenerator<Member[], void, undefined> {
    checkCall(options);
    return changes(this.#transport, ["LOCKINFO", text("name", name)], membersState, options);
  }

  // Queues

  /** Returns the calls for a task from `defineTask`. It sends nothing. */
  task<Body, Result, Message>(task: Task<Body, Result, Message>): TaskClient<Body, Result, Message> {
    if (!this.#tasks.has(task)) {
      const client = new TaskClient(this.#core, task, {
        client: this,
        publish: (message, options) => this.#publish(message, options, true),
        findJob: (name, options) => this.findJob(task.topic, name, options),
      });
      this.#tasks.set(task, client);
    }
    return this.#tasks.get(task) as TaskClient<Body, Result, Message>;
  }

  /** Adds code around each later publication and each later job of this client. */
  addHook(hook: Hook): void {
    this.#core.hooks.add(hook);
  }

  /** Publishes a value as JSON, and returns its id when a majority has stored it. */
  publish<Body>(topic: string, body: Body, options: PublishOptions & { json: true }): Promise<number>;
  /** Publishes a message, and returns its id when a majority has stored it. */
  publish(topic: string, body: Value, options?: PublishOptions): Promise<number>;
  async publish(topic: string, body: unknown, options: PublishOptions = {}): Promise<number> {
    checkPublish(options);
    return (await this.#publish(this.#publication(topic, body, options), options)).id;
  }

  /** Like `publish` with `json`, but it also tells whether the message was a duplicate. */
  publishFull<Body>(topic: string, body: Body, options: PublishOptions & { json: true }): Promise<Published>;
  /** Like `publish`, but it also tells whether the message was a duplicate. */
  publishFull(topic: string, body: Value, options?: PublishOptions): Promise<Published>;
  async publishFull(topic: string, body: unknown, options: PublishOptions = {}): Promise<Published> {
    checkPublish(options);
    const message = this.#publication(topic, body, options);
    const { id, duplicate } = await this.#publish(message, options, mayBeDuplicate(options));
    return { id, duplicate: duplicate ?? false };
  }

  /** Like `publish` with `json`, but the worker stores what its handler returns. */
  submit<Result = unknown, Progress = unknown>(
    topic: string,
    body: unknown,
    options: SubmitOptions & { json: true },
  ): Promise<JobHandle<Result, Progress>>;
  /** Like `publish`, but the worker stores what its handler returns. */
  submit<Result = unknown, Progress = unknown>(
    topic: string,
    body: Value,
    options?: SubmitOptions,
  ): Promise<JobHandle<Result, Progress>>;
  async submit(topic: string, body: unknown, options: SubmitOptions = {}): Promise<JobHandle> {
    checkSubmit(options);
    const askedMs = positiveMillis("resultTtl", options.resultTtl ?? LIFETIME_MS);
    if (askedMs > LIFETIME_MAX_MS) this.#transport.warn(`resultTtl is capped at ${LIFETIME_MAX_MS} ms`);
    const lifetime = String(Math.min(askedMs, LIFETIME_MAX_MS));
    // A handler may pass on the headers of its own job. They count unless it gives resultTtl.
    const isGiven = options.headers?.[RESULT_HEADER] !== undefined;
    if (isGiven && options.resultTtl !== undefined) {
      options = { ...options, headers: { ...options.headers, [RESULT_HEADER]: lifetime } };
    }
    const message = withResult(this.#publication(topic, body, options), options, lifetime);
    const { id, duplicate } = await this.#publish(message, options, mayBeDuplicate(options));
    return new JobHandle(this.#core, topic, id, duplicate ?? false);
  }

  /** Returns the handle for the id from `submit` or `publish`. It sends nothing. */
  job<Result = unknown, Progress = unknown>(topic: string, id: JobId): JobHandle<Result, Progress> {
    return new JobHandle(this.#core, topic, id);
  }

  /**
   * Returns the handle of the newest job with this `name`, or null. It finds a job that exists, for
   * `dedup` after its end, and while the topic's history has it.
   */
  async findJob<Result = unknown, Progress = unknown>(
    topic: string,
    name: Value,
    options: CallOptions = {},
  ): Promise<JobHandle<Result, Progress> | null> {
    checkCall(options);
    const send = this.#senderToDatabase0(options);
    const holder = (await send(["QFIND", text("topic", topic), nameWord(name)])) as number | null;
    const id = holder ?? (await newestEvent(send, topic, { name }))?.firstId;
    return id === undefined ? null : this.job(topic, id);
  }

  /**
   * Yields the failures and ends of a topic's jobs, the newest first. There are none until
   * `configureTopic` gets the option `history`.
   */
  async *history(topic: string, options: HistoryOptions = {}): AsyncGenerator<JobEvent, void, undefined> {
    checkHistory(options);
    yield* this.#list(
      ["QHISTORY", text("topic", topic), "CURSOR"],
      historyFilter(options),
      jobEvent,
      options,
    );
  }

  /** Yields the jobs of a topic, the oldest first. It reads them in pages, and delivers none. */
  async *jobs(topic: string, options: JobsOptions = {}): AsyncGenerator<JobInfo, void, undefined> {
    checkJobs(options);
    const filter: Word[] = [];
    addOption(filter, "STATE", options.state);
    addOption(filter, "GROUP", options.group);
    addOption(filter, "MAXBODY", options.maxBody);
    addOption(filter, "TENANT", options.tenant);
    addOption(filter, "KEY", options.key);
    addOption(filter, "CONTAINS", options.contains);
    yield* this.#list(["PEEK", text("topic", topic), "CURSOR"], filter, jobInfo, options);
  }

  /** Yields the tenants that have jobs, limits or a pause, by name. */
  async *tenants(topic: string, options: GroupOptions = {}): AsyncGenerator<TenantInfo, void, undefined> {
    checkGroup(options);
    const filter: Word[] = [];
    addOption(filter, "GROUP", options.group);
    yield* this.#list(["QTENANTS", text("topic", topic), "CURSOR"], filter, tenantInfo, options);
  }

  /** Removes jobs in any state, and returns their number with children. A running handler cannot commit. */
  async removeJobs(
    topic: string,
    ids: JobId | Iterable<JobId>,
    options: RemoveOptions = {},
  ): Promise<number> {
    checkRemove(options);
    return await this.#changeJobs("QREMOVE", topic, ids, options, removalFlags(options));
  }

  /** Makes dead and delayed jobs ready, and returns their number with children. */
  async retryJobs(topic: string, ids: JobId | Iterable<JobId>, options: RetryOptions = {}): Promise<number> {
    checkRetry(options);
    return await this.#changeJobs("QRETRY", topic, ids, options, childrenFlag(options));
  }

  /** Stops the deliveries of a topic. Publishing goes on, and so do the jobs that workers have. */
  pauseTopic(topic: string, options: PauseOptions = {}): Promise<void> {
    return this.#changePause("QPAUSE", topic, options);
  }

  /** Ends a pause. */
  resumeTopic(topic: string, options: PauseOptions = {}): Promise<void> {
    return this.#changePause("QRESUME", topic, options);
  }

  /**
   * Publishes messages in order, all or none, and returns their ids. A batch has at most 4,096
   * messages and 8 MiB. For the options of messages, use `Transaction.publish`.
   */
  async publishMany(topic: string, bodies: Iterable<Value>, options: CallOptions = {}): Promise<number[]> {
    checkCall(options);
    checkIterable("bodies", bodies);
    const transaction = new Transaction();
    for (const body of bodies) transaction.publish(topic, body);
    // The cluster checks each PUB beforehand, so STRICT would change nothing.
    return (await this.#commit(transaction, false, options)) as number[];
  }

  /** Changes settings of a topic, for all clients. A topic works without this call. */
  async configureTopic(topic: string, options: TopicOptions): Promise<void> {
    checkTopic(options);
    const words = topicWords(topic, options);
    if (words) await this.#send(requestFor(words), options);
  }

  /**
   * Changes limits of a tenant. The tenant `"*"` stands for the defaults, which apply to each tenant
   * separately.
   */
  async configureTenant(topic: string, tenant: Value, options: TenantOptions): Promise<void> {
    checkTenant(options);
    const words = tenantWords(topic, tenant, options);
    if (words) await this.#send(requestFor(words), options);
  }

  /** Returns a worker for JSON bodies, which its handler finds in `job.data`. */
  worker<Body = unknown>(
    topic: string,
    handler: Handler<Body>,
    options: WorkerOptions & { json: true },
  ): Worker<Body>;
  /**
   * Returns a worker, which `run` starts.
   *
   * When the handler returns, the job is acknowledged, in one step with `job.transaction`. After an
   * error, it runs again after the topic's `backoff`, or by default after 1 s, 2 s, 4 s and so on
   * up to 5 minutes. In the end it becomes a dead letter. See `Retry`, `Postpone` and `Reject`.
   */
  worker(topic: string, handler: Handler, options?: WorkerOptions): Worker;
  worker(topic: string, handler: Handler, options: WorkerOptions = {}): Worker<unknown> {
    checkFunction("the handler", handler);
    checkWorker(options);
    return new Worker(this.#core, settingsOf(topic, handler, options), options.grace);
  }

  /**
   * Returns what an app needs to run a handler.
   * @internal
   */
  bind(
    target: Task | string,
    handler: Handler,
    options: TopicHandlerOptions,
  ): { core: Core; settings: Settings } {
    if (typeof target !== "string") return this.task(target).bind(handler, options);
    return { core: this.#core, settings: settingsOf(target, handler, options) };
  }

  /** Returns the schedules of a topic, by name. It scans the keys. */
  async schedules(topic: string, options: CallOptions = {}): Promise<Schedule[]> {
    checkCall(options);
    return await listSchedules(this.#senderToDatabase0(options), text("topic", topic));
  }

  /**
   * Removes a schedule, and returns whether it existed. Its published jobs stay. A worker that
   * still has the schedule creates it again.
   */
  async removeSchedule(topic: string, name: string, options: CallOptions = {}): Promise<boolean> {
    checkCall(options);
    return await removeSchedule(this.#senderToDatabase0(options), text("topic", topic), text("name", name));
  }

  /**
   * Returns up to `count` messages, or none after `wait`. Most programs need only `worker`.
   *
   * Answer each with `ack` or `nack`. It is delivered again if its `lease` ends before or, unless
   * it is `detached`, if the connection breaks.
   */
  async fetch(topic: string, options: FetchOptions = {}): Promise<Message[]> {
    checkFetch(options);
    const source = new Source(topic, options);
    const most = count("count", options.count ?? 1);
    const until = now() + duration("wait", options.wait ?? 0);
    for (;;) {
      const request = source.fetch(this.#transport, most, Math.min(until - now(), WAIT_MAX_MS));
      const messages = source.messages(await this.#send(request, options));
      if (messages.length > 0 || now() >= until) return messages;
    }
  }

  /** Acknowledges one message or several. Returns how many deliveries were still current. */
  async ack(messages: Delivery | Iterable<Delivery>, options: CallOptions = {}): Promise<number> {
    checkCall(options);
    if (typeof messages !== "object") throw new TypeError("ack needs a message, or a list of them");
    const batches = new Map<string, [Delivery, string[]]>();
    for (const message of Symbol.iterator in messages ? messages : [messages]) {
      const key = JSON.stringify([message.topic, message.group]);
      if (!batches.has(key)) batches.set(key, [message, []]);
      batches.get(key)![1].push(receipt(message));
    }
    const writes: Word[][] = [];
    for (const [first, receipts] of batches.values()) {
      while (receipts.length > 0) writes.push(answerWords("ACK", first, receipts.splice(0, ACK_IDS_MAX)));
    }
    return sumOf(await this.#sendEach(writes, options));
  }

  /**
   * Returns a message to its topic, which counts as a failure. Returns false if the delivery has
   * ended before.
   */
  async nack(message: Delivery, options: NackOptions = {}): Promise<boolean> {
    checkNack(options);
    return Boolean(await this.#send(requestFor(nackWords(message, options)), options));
  }

  /** Gives a delivery a new lease, in milliseconds from now. Returns false if it has ended. */
  async extend(message: Delivery, lease: number, options: CallOptions = {}): Promise<boolean> {
    checkCall(options);
    const request = new Request(extendWords(message, positiveMillis("lease", lease)), "repeat");
    return Boolean(await this.#send(request, options));
  }

  async #close(): Promise<void> {
    while (this.#core.workers.size > 0)
      await Promise.all([...this.#core.workers].map((worker) => worker.stop()));
    this.#transport.isClosing = true;
    this.#memberships.close();
    this.#core.locks.close();
    this.#core.keeper.close();
    await this.#transport.close();
  }

  async #commit(transaction: Transaction, isStrict: boolean, options: CallOptions): Promise<RawReply[]> {
    if (transaction.isEmpty) return [];
    const { values, setups } = this.#core;
    transaction.checkValues(values);
    for (const command of transaction.commands) this.#checkOwnName(command);
    if (transaction.tasks.length === 0) return await this.#exec(transaction, isStrict, options);
    const checks = setups.check(transaction.tasks);
    if (checks.before) options = await setups.within(checks.before, options);
    // The caller's limits end only this wait. A repair goes on, and warns if it fails.
    const repaired = checks.beside && setups.within(checks.beside, options).catch(() => undefined);
    const replies = await this.#exec(transaction, true, options);
    await repaired;
    return replies;
  }

  #exec(transaction: Transaction, isStrict: boolean, options: CallOptions): Promise<RawReply[]> {
    return this.#aroundPublish(transaction.publications, options, async (rewrite) => {
      const request = transaction.request("session", undefined, rewrite, isStrict);
      return execReplies(await this.#send(request, options), isStrict);
    });
  }

  #publication(topic: string, body: unknown, options: PublishOptions): Publication {
    return publication(topic, this.#core.values.body(body, options.json), options);
  }

  #publish(message: Publication, options: PublishOptions, isFull = false): Promise<PublishReply> {
    const name = options.name ?? options.id;
    const find =
      name === undefined
        ? undefined
        : ["QFIND", message.words[1]!, word(name), "TENANT", word(options.tenant ?? "")];
    if (find) this.#checkOwnName(message.words);
    return this.#aroundPublish([message], options, async (rewrite) => {
      const send = find && this.#senderToDatabase0(options);
      try {
        const words = rewrite?.(message.words) ?? message.words;
        const request = new Request(isFull ? [...words, "FULL"] : words, "session", topicName(words[1]!));
        return published(await this.#send(request, options));
      } catch (error) {
        if (!send || !lacksRoom(error)) throw error;
        // A full node refuses a duplicate too, although the job exists and will run.
        const id = await send(find).catch(() => null);
        options.signal?.throwIfAborted();
        if (id === null) throw error;
        return { id: id as number, duplicate: true };
      }
    });
  }

  #checkOwnName(command: Word[]): void {
    if (namesInPub(command).length > 0) currentCaller()?.checkOwnName(command, this.#transport.cluster);
  }

  /** A slow hook must not hold up a caller who has cancelled. */
  #aroundPublish<T>(
    publications: Publication[],
    { signal }: CallOptions,
    send: (rewrite?: Rewrite) => Promise<T>,
  ): Promise<T> {
    if (!this.#core.hooks.publish) return send();
    return unlessAborted(() => this.#core.hooks.around(publications, send), signal);
  }

  async #changeJobs(
    command: string,
    topic: string,
    ids: JobId | Iterable<JobId>,
    options: CallOptions,
    flags: string[],
  ): Promise<number> {
    const writes: Word[][] = [];
    for (const rest = idWords(ids); rest.length > 0;)
      writes.push([command, text("topic", topic), ...rest.splice(0, ACK_IDS_MAX), ...flags]);
    return sumOf(await this.#sendEach(writes, options));
  }

  async #changePause(command: string, topic: string, options: PauseOptions): Promise<void> {
    checkPause(options);
    checkDefined(options, "tenant", "to change the whole topic");
    const words = [command, text("topic", topic)];
    addOption(words, "GROUP", options.group);
    addOption(words, "TENANT", options.tenant);
    await this.#send(requestFor(words), options);
  }

  async *#list<T>(head: Word[], filter: Word[], parse: Parser<T>, options: CallOptions): AsyncGenerator<T> {
    for await (const item of itemsOf((words) => this.#read(words, options), head, filter)) {
      options.signal?.throwIfAborted();
      yield parse(item);
    }
  }

  async #acquire(claim: Claim): Promise<Lock> {
    return new Lock(this.#core.locks, await this.#core.locks.acquireOrThrow(claim));
  }

  /** Returns a function whose commands share one time limit. */
  #senderToDatabase0({ timeout = this.#transport.timeout, signal }: CallOptions): Sender {
    const until = now() + timeout;
    return (words) => this.#transport.send(requestFor(words).inDatabase0(), until - now(), signal);
  }

  #send(request: Request, options: CallOptions): Promise<RawReply> {
    return this.#transport.send(request, options.timeout, options.signal);
  }

  #read(words: Word[], options: CallOptions): Promise<RawReply> {
    return this.#send(new Request(words, "read"), options);
  }

  /** Sends a write of one key. */
  #write(words: Word[], options: CallOptions): Promise<RawReply> {
    return this.#send(new Request(words, "session", words[1]), options);
  }

  /** Sends a write of several keys in parts, because a session belongs to one shard. */
  async #sendToShards(words: Word[], options: CallOptions): Promise<RawReply> {
    const { shards } = this.#transport;
    try {
      const replies = await this.#sendEach(split(words, shards), options);
      return replies.length > 1 && typeof replies[0] === "number" ? sumOf(replies) : replies[0]!;
    } catch (error) {
      // The session for this very write may have revealed the number of shards.
      if (!hasCode(error, "CROSSSLOT") || shards === this.#transport.shards) throw error;
      return await this.#sendToShards(words, options);
    }
  }

  async #sendEach(commands: Word[][], options: CallOptions): Promise<RawReply[]> {
    const until = now() + (options.timeout ?? this.#transport.timeout);
    const replies: RawReply[] = [];
    for (const request of commands.map(requestFor)) {
      try {
        replies.push(await this.#transport.send(request, until - now(), options.signal));
      } catch (cause) {
        if (replies.length === 0 || options.signal?.aborted) throw cause;
        const done = `only ${replies.length} of ${commands.length} parts are done`;
        throw new InDoubtError(`${done}: ${messageOf(cause)}`, { cause });
      }
    }
    return replies;
  }
}

function urlOf(url: string | undefined): Url {
  if (url === undefined) return parseUrl(process.env.QUORATE_URL || "quorate://127.0.0.1", "QUORATE_URL");
  if (typeof url === "string") return parseUrl(url);
  throw new UsageError('the URL must be one string, such as "quorate://host1,host2:7411"');
}

function sumOf(replies: RawReply[]): number {
  return (replies as number[]).reduce((sum, part) => sum + part, 0);
}
