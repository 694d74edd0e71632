// The stored entries of one job, and the commands that read and add them.
//
// An error of the cluster decides the outcome of the delivery. Only a refused command in the transaction
// of a step does not, because that is an error of the step.

import type { Core } from "../../core.js";
import {
  ClosedError,
  ConflictError,
  FencedError,
  hasCause,
  hasCode,
  InDoubtError,
  JobGoneError,
  lacksRoom,
  messageOf,
  RefusedError,
  TooLargeError,
  UnavailableError,
} from "../../errors.js";
import { idempotencyKey } from "../../idempotency-key.js";
import { keyOf } from "../../jobs/format.js";
import { receipt } from "../../messages.js";
import type { RawReply, Word } from "../../protocol/frames.js";
import { Request } from "../../protocol/request.js";
import type { TaskUse } from "../../tasks/setup.js";
import { execReplies, Transaction } from "../../transaction.js";
import type { WorkerContext } from "../context.js";
import { rejectionForShards, deferred, outcomeFor, libraryReject, Suspended } from "../errors.js";
import { withIdentities, withIdentity } from "../follow-ups.js";
import type { Job, Spawn } from "../job.js";
import type { JobLease } from "../lease.js";
import type { JobLocks } from "../locks.js";
import { unsentMessage } from "../mistakes.js";
import type { Progress } from "../progress.js";
import type { Outcome } from "../rules/outcome.js";
import type { CallKind } from "../rules/overlap.js";
import { Entries, type Entry, type EntryRow, KnownEntries, type Stored } from "./cache.js";
import { SpawnLimits } from "./limits.js";

// Fewer entries are read so quickly that they need no place in the worker's cache.
const CACHED_ENTRIES_MIN = 16;
// So many spawns are under way together. More would delay the renewals of leases behind them.
const BATCH_SPAWNS_MAX = 256;
const BATCH_BYTES_MAX = 1 << 20;
// Replies to QSTEP. The first is also one to QWAIT, and to PUB with PARENT.
const DELIVERY_ENDED = 0;
const STORED_BEFORE = 2;
// A stale delivery still gets a NACK, because its handler may have taken over the next one meanwhile.
const STALE = "this delivery has ended";

export type StepWorker = Core & Pick<WorkerContext, "stopSignal" | "entryCache" | "task">;

/** Says whether a reply has ended the delivery. */
export type EndOf = (reply: RawReply) => Outcome | undefined;

/** What steps need from their `Delivery`, which describes each member. */
export interface StepDelivery {
  readonly job: Job;
  readonly transaction: Transaction;
  readonly locks: JobLocks | undefined;
  readonly progress: Progress | undefined;
  readonly isOver: boolean;
  checkOpen(): void;
  checkLocksOf(transaction: Transaction): void;
  awaitStopSignal(error: unknown): Promise<unknown>;
  decide(outcome: Outcome): unknown;
  fail(error: unknown): unknown;
  suspend(why: string): unknown;
  write(nextRequest: () => Request, endOf?: EndOf): Promise<RawReply>;
}

/** The name of an entry makes a repetition harmless, so a request needs no session. */
function repeatable(words: Word[]): Request {
  return new Request(words, "repeat");
}

function* batchesOf(spawns: Spawn[]): Generator<Spawn[]> {
  let batch: Spawn[] = [];
  let bytes = 0;
  for (const spawn of spawns) {
    batch.push(spawn);
    for (const word of spawn.words) bytes += word.length;
    if (batch.length === BATCH_SPAWNS_MAX || bytes >= BATCH_BYTES_MAX) {
      yield batch;
      batch = [];
      bytes = 0;
    }
  }
  if (batch.length > 0) yield batch;
}

export class StepStore {
  isLoaded: boolean;
  readonly #lease: JobLease;
  readonly #worker: StepWorker;
  readonly #delivery: StepDelivery;
  readonly #limits = new SpawnLimits();
  /** The entries that this delivery has stored or read. They are newer than those of `#known`. */
  readonly #own = new Entries();
  /** The entries in the worker's cache. A later delivery may add to them. */
  #known: KnownEntries | undefined;
  #identity: string | undefined;

  constructor(lease: JobLease, worker: StepWorker, delivery: StepDelivery) {
    this.#lease = lease;
    this.#worker = worker;
    this.#delivery = delivery;
    this.isLoaded = !lease.row.steps;
  }

  step(name: string): Stored | undefined {
    return this.#own.steps.get(name) ?? this.#known?.steps.get(name);
  }

  signal(name: string): Entry | undefined {
    return this.#own.signals.get(name) ?? this.#known?.signals.get(name);
  }

  received(name: string): Entry | undefined {
    return this.#own.receives?.get(name) ?? this.#known?.receives?.get(name);
  }

  /** Returns the names of all stored calls. */
  names(): string[] {
    const maps = [this.#own, this.#known].flatMap((it) => [
      it?.steps,
      it?.signals,
      it?.receives,
      it?.children,
    ]);
    return maps.flatMap((map) => [...(map?.keys() ?? [])]);
  }

  child(name: string): Entry | undefined {
    return this.#own.children.get(name) ?? this.#known?.children.get(name);
  }

  /** Returns the CRC of each child whose name is `prefix` and a number. */
  numberedChildren(prefix: string): Map<number, number | undefined> {
    const found = new Map<number, number | undefined>();
    for (const children of [this.#known?.children ?? [], this.#own.children]) {
      for (const [name, { bodyCrc }] of children) {
        const digits = name.startsWith(prefix) ? name.slice(prefix.length) : "";
        if (/^(0|[1-9]\d{0,8})$/.test(digits)) found.set(Number(digits), bodyCrc);
      }
    }
    return found;
  }

  /** Returns whether a call finds its value stored. The value of a child can also be stored as a step. */
  has(kind: CallKind | "receive" | "close", name: string): boolean {
    if (kind === "step") return this.step(name) !== undefined;
    if (kind === "spawn") return this.child(name) !== undefined;
    if (kind === "join" && this.has("step", name)) return true;
    const entry =
      kind === "wait" ? this.signal(name) : kind === "join" ? this.child(name) : this.received(name);
    if (kind === "close" && entry?.state === "timeout") return false;
    return entry !== undefined && entry.state !== "open";
  }

  async load(): Promise<void> {
    if ((this.#lease.row.steps ?? 0) >= CACHED_ENTRIES_MIN) await this.#loadWithCache();
    else this.#note(await this.#listEntries());
    this.isLoaded = true;
  }

  async store(name: string, stored: Word): Promise<void> {
    await this.#noteStep(name, stored, await this.#send(["QSTEP", ...this.#deliveryWords(), name, stored]));
  }

  async commit(name: string, stored: Word, transaction = new Transaction()): Promise<void> {
    const { locks } = this.#delivery;
    const ofLocks = locks?.commands() ?? [];
    const checks = this.#worker.setups.check(transaction.tasks);
    if (checks.before) await checks.before.catch((error) => this.#throwRefusal(error));
    let reply = 1;
    try {
      await this.#worker.hooks.around(transaction.publications, async (rewrite) => {
        const last = [["QSTEP", ...this.#deliveryWords(), name, stored], ...ofLocks];
        const request = (): Request =>
          transaction.request(
            "repeat",
            last,
            withIdentities(this.#lease, name, transaction.commands, rewrite),
            true,
          );
        execReplies(await this.#delivery.write(request), true);
      });
      locks?.onCommit(ofLocks.length);
    } catch (error) {
      const rejection = rejectionForShards(this.#lease, error);
      if (rejection) throw this.#delivery.fail(rejection);
      const isOwn = error instanceof RefusedError && (error.command ?? 0) > transaction.length;
      if (isOwn && error instanceof FencedError)
        throw this.#delivery.decide(deferred("lock_lost", this.#lease, error));
      if (!isOwn || !hasCause(error, "step_stored", "delivery_ended")) {
        this.#endUnlessRefused(error);
        throw error;
      }
      reply = hasCause(error, "step_stored") ? STORED_BEFORE : DELIVERY_ENDED;
    }
    await this.#noteStep(name, stored, reply);
    if (checks.beside) await checks.beside;
  }

  /** Publishes the children that are not stored yet. */
  async spawn(spawns: Spawn[], use?: TaskUse): Promise<void> {
    const missing = spawns.filter(({ name }) => !this.child(name));
    const fault = this.#limits.reserve(missing, this.#own, this.#known);
    if (fault) throw this.#delivery.fail(libraryReject(`no child is published: ${fault}`));
    const checks = this.#worker.setups.check(use ? [use] : []);
    if (checks.before) await checks.before.catch((error) => this.#throwRefusal(error));
    // Requests that are under way together share commits.
    for (const batch of batchesOf(missing)) await Promise.all(batch.map((spawn) => this.#publish(spawn)));
    if (checks.beside) await checks.beside;
  }

  /** Throws `Suspended` unless the awaited entries are closed. */
  async wait(awaited: Word[]): Promise<void> {
    const endOf: EndOf = (reply) => {
      if (reply === DELIVERY_ENDED) return outcomeFor("returned", this.#lease, new Suspended(STALE));
      if (reply !== null) return undefined;
      const warning = unsentMessage(this.#lease, this.#delivery.transaction, awaited[1]!);
      if (warning) this.#worker.values.warnOnce(`unsent in ${this.#lease.topic}`, warning);
      return { kind: "waiting", error: new Suspended(`the job waits for ${JSON.stringify(awaited[1])}`) };
    };
    this.#note(await this.#send(["QWAIT", ...this.#deliveryWords(), ...awaited], endOf));
  }

  /** Reads stored data: workers up to 0.3.0 put a result only into a key. That expires, so it is copied. */
  async readResultKey(name: string, { topic, id }: Entry): Promise<void> {
    const read = (): Request => new Request(["GET", keyOf(topic!, "result", id!)], "read").inDatabase0();
    const stored = await this.#delivery.write(read).catch((error) => this.#throwRefusal(error));
    if (stored) return this.store(name, stored as Buffer);
    const why = "its worker has stored no result, or that has expired";
    throw new JobGoneError(`the child ${JSON.stringify(name)} is done, but ${why}`, why);
  }

  async #loadWithCache(): Promise<void> {
    const { jobKey } = this.#lease;
    const earlier = this.#worker.entryCache.take(jobKey) ?? new KnownEntries();
    const reply = await this.#listEntries("KNOWN", earlier.mark);
    this.#known = earlier.after(reply, this.#own);
    this.#worker.entryCache.put(jobKey, this.#known);
  }

  async #listEntries(...options: Word[]): Promise<RawReply> {
    const { topic, id } = this.#lease;
    const reply = await this.#send(["QSTEPS", topic, String(id), ...options]);
    if (reply === null) throw this.#delivery.suspend(STALE);
    return reply;
  }

  #note(rows: RawReply): void {
    for (const row of rows as unknown as EntryRow[]) this.#own.add(row);
  }

  async #publish({ name, words, headers }: Spawn): Promise<void> {
    const identity = idempotencyKey(["child", (this.#identity ??= this.#lease.identity), name]);
    const reply = await this.#worker.hooks
      .around([{ words, headers }], (rewrite) =>
        this.#delivery.write(() =>
          repeatable([
            ...withIdentity(rewrite?.(words) ?? words, identity),
            "PARENT",
            ...this.#deliveryWords(),
            name,
          ]),
        ),
      )
      .catch((error) => this.#throwRefusal(error));
    this.#noteProgress(reply);
    this.#limits.release(name);
    this.#own.children.set(name, { state: "open", value: null, topic: undefined, id: reply as number });
  }

  async #noteStep(name: string, stored: Word, reply: RawReply): Promise<void> {
    this.#noteProgress(reply);
    this.#own.steps.set(name, typeof stored === "string" ? stored : Buffer.from(stored));
    if (reply === STORED_BEFORE) this.#note(await this.#listEntries());
  }

  #noteProgress(reply: RawReply): void {
    if (reply === DELIVERY_ENDED) throw this.#delivery.suspend(STALE);
    this.#lease.forgetFailures();
  }

  #send(words: Word[], endOf?: EndOf): Promise<RawReply> {
    return this.#delivery.write(() => repeatable(words), endOf).catch((error) => this.#throwRefusal(error));
  }

  /** Ends the delivery after an error that any command can get. Returns after other errors. */
  #endUnlessRefused(error: unknown): void {
    if (lacksRoom(error)) throw this.#delivery.decide(deferred("no_room", this.#lease, error));
    if (error instanceof TooLargeError) throw this.#delivery.fail(libraryReject(messageOf(error)));
    if ([ConflictError, UnavailableError, InDoubtError, ClosedError].some((type) => error instanceof type))
      throw this.#delivery.decide(outcomeFor("returned", this.#lease, error));
  }

  #throwRefusal(error: unknown): never {
    this.#endUnlessRefused(error);
    const advice = `a child needs the {tag} of its parent's topic: ${messageOf(error)}`;
    if (hasCode(error, "CROSSSLOT")) throw this.#delivery.fail(libraryReject(advice));
    throw this.#delivery.fail(hasCause(error, "bad_syntax") ? libraryReject(messageOf(error)) : error);
  }

  #deliveryWords(): Word[] {
    return [this.#lease.topic, receipt(this.#lease)];
  }
}
