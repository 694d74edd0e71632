// One run of a worker: it connects the parts, and ends them in order at the stop.

import { AsyncResource } from "node:async_hooks";
import type { Core } from "../core.js";
import { ClosedError, isTransient, lacksRoom, messageOf } from "../errors.js";
import { after, Bell, now, onAbort, pause, unlessAborted } from "../io/time.js";
import { SETTLE_WITHIN_MS } from "../io/transport.js";
import { isDrained } from "../messages.js";
import type { Ticker } from "../schedules.js";
import type { TopicSetup } from "../tasks/setup.js";
import { Committer } from "./commits.js";
import type { Settings, WorkerContext } from "./context.js";
import { Delivery, JOB_SCOPE } from "./delivery.js";
import { untilGraceEnds } from "./grace.js";
import { Mistakes } from "./mistakes.js";
import { Presence } from "./presence.js";
import { RoomWait } from "./rules/room.js";
import { ShardCheck } from "./shard-check.js";
import { EntryCache } from "./steps/cache.js";
import { Supply } from "./supply.js";

const REFUSED_PAUSE_MS = 1000;
const SET_UP_WARNING_PAUSE_MS = 60_000;
export const EMPTY_CHECK_MS = 20;

type RunParts = Pick<WorkerContext, "supply" | "stopSignal" | "app"> & { room: RoomWait };

export function newContext(core: Core, settings: Settings, { room, ...parts }: RunParts): WorkerContext {
  return {
    ...core,
    ...settings,
    ...parts,
    scope: new AsyncResource(JOB_SCOPE),
    committer: new Committer(core, room, parts.stopSignal, parts.app?.pending),
    shardCheck: new ShardCheck(core.transport, settings.source.topic),
    entryCache: parts.app?.entryCache ?? new EntryCache(),
    mistakes: new Mistakes(core.transport),
  };
}

export class WorkerRun {
  readonly #core: Core;
  readonly #settings: Settings;
  readonly #stopper = new AbortController();
  readonly stopSignal: AbortSignal = this.#stopper.signal;
  readonly #bell = new Bell();
  readonly #errors: unknown[] = [];
  #supply: Supply | undefined;
  #presence: Presence | undefined;
  /** Resolves after the stop. It is undefined until the run has begun. */
  ended: Promise<void> | undefined;
  #graceEndsAt = Infinity;

  constructor(core: Core, settings: Settings) {
    this.#core = core;
    this.#settings = settings;
  }

  /** Throws the first error that has stopped the worker. */
  async untilStopped(tickers: Ticker[], roomWaitMs: number, signal?: AbortSignal): Promise<void> {
    if (this.#core.transport.isClosing) throw new ClosedError();
    this.#supply = this.#newSupply(new RoomWait(roomWaitMs));
    if (signal?.aborted || this.stopSignal.aborted) void this.stop();
    const unlisten = signal && onAbort(signal, () => void this.stop());
    this.#core.workers.add(this);
    await (this.ended = this.#work(this.#supply, tickers));
    this.#core.workers.delete(this);
    unlisten?.();
    if (this.#errors.length > 0) throw this.#errors[0];
  }

  async stop(grace = this.#settings.grace): Promise<void> {
    this.#graceEndsAt = Math.min(this.#graceEndsAt, now() + grace);
    this.#presence?.stop();
    this.#supply?.stop();
    this.#stopper.abort();
    this.#bell.ring();
    await this.ended;
  }

  /** Stops when no job is ready or leased, or when `signal` has aborted. */
  async stopWhenEmpty(signal: AbortSignal): Promise<void> {
    const { topic, group } = this.#settings.source;
    try {
      if (this.#settings.setup) await this.#setUpTopic(this.#settings.setup);
      while (!signal.aborted && !(await isDrained(this.#core.transport, topic, group, this.stopSignal)))
        await pause(EMPTY_CHECK_MS, this.stopSignal);
      void this.stop();
    } catch (error) {
      if (!this.stopSignal.aborted) this.#fail(error);
    }
  }

  async #work(supply: Supply, tickers: Ticker[]): Promise<void> {
    const ticking = tickers.map((ticker) => ticker.run().catch((error) => this.#fail(error)));
    if (this.#settings.setup) await this.#setUpWithRetries(this.#settings.setup);
    supply.start();
    const { source, concurrency } = this.#settings;
    if (!this.stopSignal.aborted) this.#presence = new Presence(this.#core.transport, [source], concurrency);
    await untilGraceEnds(this.#bell, this.stopSignal, [supply], () => this.#graceEndsAt);
    supply.abort();
    await Promise.all(ticking);
    await this.#bell.until(() => supply.isDrained, after(SETTLE_WITHIN_MS));
  }

  #newSupply(room: RoomWait): Supply {
    const { transport, keeper } = this.#core;
    const supply = new Supply(transport, keeper, {
      ...this.#settings,
      start: (lease) => void new Delivery(lease, context).runHandler(),
      onError: (error) => this.#fail(error),
      onProgress: () => this.#bell.ring(),
    });
    const context = newContext(this.#core, this.#settings, { supply, stopSignal: this.stopSignal, room });
    return supply;
  }

  #fail(error: unknown): void {
    this.#errors.push(error);
    void this.stop();
  }

  /** On a full node the worker starts anyway, because its jobs free room. Each delivery tries again. */
  async #setUpTopic(setup: TopicSetup): Promise<void> {
    try {
      await unlessAborted(async () => setup.ensureOnce(), this.stopSignal);
    } catch (error) {
      if (!lacksRoom(error)) throw error;
    }
  }

  /** Waits until the topic of a task is set up, or the worker stops. */
  async #setUpWithRetries(setup: TopicSetup): Promise<void> {
    const topic = JSON.stringify(this.#settings.source.topic);
    for (let warnAt = 0; !this.stopSignal.aborted; await pause(REFUSED_PAUSE_MS, this.stopSignal)) {
      try {
        return await this.#setUpTopic(setup);
      } catch (error) {
        if (this.stopSignal.aborted) return;
        if (!isTransient(error)) return this.#fail(error);
        if (now() < warnAt) continue;
        warnAt = now() + SET_UP_WARNING_PAUSE_MS;
        this.#core.transport.warn(`the worker of ${topic} cannot take jobs yet: ${messageOf(error)}`);
      }
    }
  }
}
