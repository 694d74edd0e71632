// An app during one run: the set-up of its topics, its schedules, its health, and its stop.

import { hostname } from "node:os";
import { duration } from "../arguments.js";
import type { Core } from "../core.js";
import { ClosedError, hasCode, isTransient, lacksRoom, messageOf } from "../errors.js";
import { after, now, onAbort, pause, unlessAborted } from "../io/time.js";
import { SETTLE_WITHIN_MS } from "../io/transport.js";
import { isDrained } from "../messages.js";
import { Request } from "../protocol/request.js";
import type { Ticker } from "../schedules.js";
import { Committer } from "../worker/commits.js";
import type { AppContext, Settings, WorkerContext } from "../worker/context.js";
import { Delivery } from "../worker/delivery.js";
import { diesOfError } from "../worker/errors.js";
import type { JobLease } from "../worker/lease.js";
import { PendingResults } from "../worker/pending.js";
import { Presence } from "../worker/presence.js";
import type { Outcome } from "../worker/rules/outcome.js";
import { RoomWait } from "../worker/rules/room.js";
import { ShardCheck } from "../worker/shard-check.js";
import { slotChanges, slotsOfProcess } from "../worker/slot.js";
import { EntryCache } from "../worker/steps/cache.js";
import type { Consumer, Supply } from "../worker/supply.js";
import { type Health, ProbeServer, READY_WITHIN_MS } from "./health.js";
import { SharedSlots } from "./slots.js";

// With the time for the last answers, a stop then ends before Kubernetes kills the process after 30 s.
export const GRACE_MS = 20_000;
const EMPTY_CHECK_MS = 20;
// Each further handler that still runs after it was given up takes a slot.
const OVERRUNS_MAX = 32;
const RESULTS_SETTLE_WITHIN_MS = 3000;
const SET_UP_PAUSE_MS = 1000;
const STALL_CHECK_MS = 1000;
// With the process id, the name of a run then fits into its 128 bytes.
const HOST_BYTES_MAX = 112;

/** One handler of an app, bound to a client. */
export interface Plan {
  readonly core: Core;
  readonly settings: Settings;
  readonly tickers: Ticker[];
}

/** Of these, only `concurrency` is checked already. */
export interface RunOptions {
  concurrency: number;
  grace?: number | undefined;
  healthAddress?: string | undefined;
  untilEmpty?: boolean;
}

/** The runs of a client need different names, because one name means shared slots and one stop. */
function unusedName({ workers }: Core): string {
  const first = `${Buffer.from(hostname()).toString("utf8", 0, HOST_BYTES_MAX)}:${process.pid}`;
  let name = first;
  for (let number = 2; [...workers].some((run) => run.name === name); number++) name = `${first}#${number}`;
  return name;
}

export class AppRun implements AppContext, Consumer {
  readonly name: string;
  readonly pending = new PendingResults();
  /** With `untilEmpty`: the error of each job whose latest delivery has failed. */
  readonly jobErrors = new Map<string, unknown>();
  readonly #core: Core;
  readonly #plans: Plan[];
  readonly #concurrency: number;
  readonly #grace: number;
  readonly #untilEmpty: boolean;
  readonly #slots: SharedSlots;
  readonly #contexts: WorkerContext[];
  readonly #probes: ProbeServer | undefined;
  readonly #stopper = new AbortController();
  readonly #stopSignal = this.#stopper.signal;
  readonly #errors: unknown[] = [];
  /** The reason for each topic that is not set up yet. */
  readonly #setUpFaults = new Map<string, string>();
  #presence: Presence | undefined;
  #overruns = 0;
  #startedJobs = 0;
  #graceEndsAt = Infinity;
  #ended: Promise<void> | undefined;

  /** Checks all input, and starts nothing. */
  constructor(plans: Plan[], options: RunOptions) {
    this.#concurrency = options.concurrency;
    this.#grace = duration("grace", options.grace ?? GRACE_MS);
    this.#untilEmpty = options.untilEmpty ?? false;
    this.#probes = options.healthAddress === undefined ? undefined : new ProbeServer(options.healthAddress);
    this.#plans = plans;
    this.#core = this.#plans[0]!.core;
    if (this.#core.transport.isClosing) throw new ClosedError();
    this.name = unusedName(this.#core);
    const handlers = plans.map(({ settings }) => settings);
    this.#slots = new SharedSlots(this.#core, this, handlers, this.#concurrency);
    const entryCache = new EntryCache();
    this.#contexts = plans.map(({ core, settings }, at) => ({
      ...core,
      ...settings,
      app: this,
      slots: this.#slots,
      stopSignal: this.#stopSignal,
      supply: this.#slots.supplies[at]!,
      committer: new Committer(
        core,
        new RoomWait(this.#untilEmpty ? 0 : settings.lease),
        this.#stopSignal,
        this.pending,
      ),
      shardCheck: new ShardCheck(core.transport, settings.source.topic),
      entryCache,
    }));
    for (const { setup, source } of handlers) if (setup) this.#noteSetUpFault(source.topic);
  }

  /** Throws the first error that has stopped the app. `onEnd` is called before `stop` resolves. */
  async untilStopped(signal: AbortSignal | undefined, onEnd: () => void): Promise<void> {
    if (signal?.aborted) void this.stop();
    const unlisten = signal && onAbort(signal, () => void this.stop());
    this.#core.workers.add(this);
    slotsOfProcess.add(this.#slots);
    this.#slots.update();
    this.#ended = this.#work().finally(() => {
      this.#core.workers.delete(this);
      slotsOfProcess.delete(this.#slots);
      this.#presence?.close();
      unlisten?.();
      onEnd();
    });
    await this.#ended;
    if (this.#errors.length > 0) throw this.#errors[0];
  }

  async stop(grace = this.#grace): Promise<void> {
    this.#graceEndsAt = Math.min(this.#graceEndsAt, now() + grace);
    this.#presence?.stop();
    this.#slots.stop();
    this.#stopper.abort();
    slotChanges.ring();
    await this.#ended;
  }

  // Health

  async health(): Promise<Health> {
    const fault = this.#whyNotAlive();
    const reason = fault ?? (await this.#whyNotReady());
    return { alive: fault === null, ready: reason === null, reason };
  }

  #whyNotAlive(): string | null {
    const [error] = this.#errors;
    if (error) return `the app has failed with ${error instanceof Error ? error.name : "an error"}`;
    if (this.#overruns > OVERRUNS_MAX)
      return `${this.#overruns} handlers are still running past their time limits`;
    return null;
  }

  async #whyNotReady(): Promise<string | null> {
    if (this.#stopSignal.aborted) return "the app is stopping";
    const [fault] = this.#setUpFaults.values();
    if (fault) return fault;
    const info = new Request(["QINFO", this.#plans[0]!.settings.source.topic], "read");
    try {
      await this.#core.transport.send(info, READY_WITHIN_MS);
    } catch (error) {
      if (!hasCode(error, "NOPERM")) return `the cluster is not responding: ${messageOf(error)}`;
    }
    return null;
  }

  // For the deliveries

  noteDeadline(lease: JobLease, deadline: number): void {
    this.#probes?.noteDeadline(lease, deadline);
  }

  countOverrun(change: 1 | -1): void {
    // The handlers that are given up at the end of the grace are no fault.
    if (now() >= this.#graceEndsAt) return;
    this.#overruns += change;
    const taken = Math.max(this.#overruns - OVERRUNS_MAX, 0);
    this.#slots.concurrency = Math.max(this.#concurrency - taken, 0);
    this.#slots.update();
    if (change === 1 && taken === this.#concurrency) {
      const fault = "handlers that hang past their time limits have taken all slots; restart this process";
      this.#core.transport.warn(fault, undefined, true);
    }
    this.#probes?.noteFault(this.#whyNotAlive());
  }

  noteOutcome(lease: JobLease, outcome: Outcome): void {
    this.pending.remove(lease);
    if (!this.#untilEmpty) return;
    if (outcome.kind === "failed" || diesOfError(lease, outcome))
      this.jobErrors.set(lease.jobKey, outcome.error);
    else this.jobErrors.delete(lease.jobKey);
  }

  // The course of a run

  start(lease: JobLease, handler: number): void {
    this.#startedJobs++;
    void new Delivery(lease, this.#contexts[handler]!).runHandler();
  }

  async #work(): Promise<void> {
    const slots = this.#slots;
    if (this.#probes) await this.#probes.listen(() => this.health(), this.fail).catch(this.fail);
    const helpers = this.#startHelpers().map((helper) => helper.catch(this.fail));
    if (!this.#stopSignal.aborted) {
      const sources = this.#plans.map(({ settings }) => settings.source);
      this.#presence = new Presence(this.#core.transport, sources, this.name, this.#concurrency);
    }
    await pause(Infinity, this.#stopSignal);
    await this.#untilGraceEnds();
    this.#graceEndsAt = Math.min(this.#graceEndsAt, now());
    for (const supply of slots.supplies) supply.returnRunningJobs();
    await slotChanges.until(() => this.pending.isEmpty, after(RESULTS_SETTLE_WITHIN_MS));
    for (const supply of slots.supplies) supply.abort();
    await Promise.all(helpers);
    await slotChanges.until(() => slots.isDrained, after(SETTLE_WITHIN_MS));
    await this.#probes?.close();
  }

  /**
   * The grace ends early if all remaining jobs only wait for locks. That needs two checks in a row,
   * because the lock of a job that has just ended may be on its way to the next.
   */
  async #untilGraceEnds(): Promise<void> {
    const slots = this.#slots;
    for (let earlier = 0; !slots.isDrained && now() < this.#graceEndsAt;) {
      const jobs = slots.supplies.flatMap((supply) => supply.startedJobs()).map((lease) => lease.holder!);
      const waiters = jobs.every((job) => job.waitsForLockUntil(this.#graceEndsAt)) ? jobs.length : 0;
      if (waiters > 0 && waiters === earlier) return;
      earlier = waiters;
      const checkAt = now() + STALL_CHECK_MS;
      await slotChanges.until(
        () => slots.isDrained,
        () => Math.min(checkAt, this.#graceEndsAt),
      );
    }
  }

  #startHelpers(): Promise<void>[] {
    const starts = this.#plans.map(({ settings }, task) =>
      this.#startTask(settings, this.#slots.supplies[task]!),
    );
    if (this.#untilEmpty) return [Promise.all(starts).then(() => this.#stopWhenEmpty())];
    const tickers = this.#plans.flatMap((plan) => plan.tickers);
    return [...starts, ...tickers.map((ticker) => ticker.run(this.#stopSignal))];
  }

  readonly fail = (error: unknown): void => {
    // A helper that the stop has interrupted has not failed.
    if (this.#stopSignal.aborted && error === this.#stopSignal.reason) return;
    this.#errors.push(error);
    this.#probes?.noteFault(this.#whyNotAlive());
    void this.stop();
  };

  /** Each task waits only for its own topic, because the shard of another may be down. */
  async #startTask({ source, setup }: Settings, supply: Supply): Promise<void> {
    for (let attempt = 1; setup; attempt++) {
      try {
        await unlessAborted(() => setup.ensure(), this.#stopSignal);
        break;
      } catch (error) {
        if (!lacksRoom(error) && (this.#untilEmpty || !isTransient(error))) throw error;
        if (attempt === 1) setup.warnOfFailure(error);
        // A deploy must go on, because its jobs may drain the node. Each delivery tries again.
        if (lacksRoom(error)) break;
        this.#noteSetUpFault(source.topic, `: ${messageOf(error)}`);
        await pause(SET_UP_PAUSE_MS, this.#stopSignal);
      }
    }
    if (setup) this.#setUpFaults.delete(source.topic);
    if (!this.#stopSignal.aborted) supply.start();
  }

  #noteSetUpFault(topic: string, detail = ""): void {
    this.#setUpFaults.set(topic, `the topic of the task ${JSON.stringify(topic)} is not set up yet${detail}`);
  }

  async #stopWhenEmpty(): Promise<void> {
    while (!this.#stopSignal.aborted) {
      if (await this.#isEmpty()) void this.stop();
      await pause(EMPTY_CHECK_MS, this.#stopSignal);
    }
  }

  /** A job that runs during the pass may add work to a task that was checked before. */
  async #isEmpty(): Promise<boolean> {
    if (!this.#slots.isIdle) return false;
    const startedJobs = this.#startedJobs;
    const checks = this.#plans.map(({ core, settings }) =>
      isDrained(core.transport, settings.source.topic, settings.source.group, this.#stopSignal),
    );
    const areDrained = (await Promise.all(checks)).every(Boolean);
    return areDrained && this.#slots.isIdle && this.#startedJobs === startedJobs;
  }
}
