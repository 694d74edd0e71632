// Publishes a job once for each time of a schedule, however many workers know the schedule.
//
// A key holds the rule and the next time. A *tick* is a message that becomes ready at this time.
// The worker that gets it commits one transaction: it compares and sets the key, publishes the job
// and the next tick, and acknowledges the tick. So a second tick for the same time does nothing,
// and any worker may publish a tick that seems to be missing.
//
// Only workers with the stored rule wait for ticks. So the consumers of the ticks show whether that
// rule still has workers. docs/coding/writing-a-library.md has all steps, and the stored formats.

import { isDeepStrictEqual } from "node:util";
import { TIMESTAMP_MIN_MS } from "./arguments.js";
import type { Core } from "./core.js";
import { itemsOf, type Sender } from "./cursor.js";
import { isTransient, messageOf, UsageError } from "./errors.js";
import { pause, unlessAborted } from "./io/time.js";
import type { Transport } from "./io/transport.js";
import { baseOf, RESULT_HEADER, SCHEDULED_HEADER } from "./jobs/format.js";
import { ackWords, giveBack, type Message, Source } from "./messages.js";
import { keyState } from "./observers.js";
import type { ScheduleOptions } from "./options.js";
import type { RawReply, Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";
import { tagOf, topicName } from "./protocol/routing.js";
import { latestPlausible, makeRule, nextAfterRun, nextTime, portable, type Rule } from "./rules.js";
import type { TopicSetup } from "./tasks/setup.js";
import { nameBytes, nameText } from "./text.js";
import { Transaction } from "./transaction.js";
import type { Settings } from "./worker/context.js";

const TICK_LEASE_MS = 5000;
// The alert for a stalled queue begins at 30 s.
const TICK_TTL_MS = 20_000;
const WAIT_MAX_MS = 120_000;
const CLOCKS_DIFFER_MS = 5000;
const MISSING_AFTER_MS = 2000;
const LAST_LOOK_MS = 1000;
const CHECK_AFTER_MS = 1000;
// A worker that commits or connects again is no consumer for a moment.
const IDLE_CHECKS = 3;
const ERROR_PAUSE_MS = 1000;
const BODY_MAX_BYTES = 8 * 2 ** 20;
const DATE_MAX_MS = 8.64e15;

/** A schedule, as the cluster has it. */
export interface Schedule {
  /** The name that `Worker.schedule` has got. */
  name: string;
  /** The time of the next job. It is in the past if no worker runs the schedule. */
  next: Date;
  /** The interval in milliseconds, unless it has `cron`. */
  every?: number;
  /** The expression, with five fields. */
  cron?: string;
  /** The time zone of `cron`. */
  timezone?: string;
}

/** The value of a schedule's key. */
interface State {
  rule: Rule;
  next: number;
}

function namesOf(topic: string, name: string): { key: string; ticks: string } {
  const prefix = baseOf(topic);
  return { key: `${prefix}:schedule:${name}`, ticks: `${prefix}:ticks:${name}` };
}

export async function listSchedules(send: Sender, topic: string): Promise<Schedule[]> {
  const prefix = namesOf(topic, "").key;
  const filter = ["MATCH", `${prefix.replace(/[\\*?[\]]/g, "\\$&")}*`, "COUNT", "1000"];
  const found = new Set<string>();
  for await (const key of itemsOf(send, ["SCAN"], filter)) found.add(nameText(key as Buffer));
  if (found.size === 0) return [];
  const keys = [...found].sort();
  const values = (await send(["MGET", ...keys.map(nameBytes)])) as (Buffer | null)[];
  return values.flatMap((value, index) => {
    if (!value) return [];
    const { rule, next } = parseState(value.toString());
    return { ...rule, name: keys[index]!.slice(prefix.length), next: new Date(Math.min(next, DATE_MAX_MS)) };
  });
}

export async function removeSchedule(send: Sender, topic: string, name: string): Promise<boolean> {
  const { key, ticks } = namesOf(topic, name);
  // The key goes last, so that a removal that has failed still shows in the list.
  await send(["PURGE", ticks]);
  return (await send(["DEL", key])) === 1;
}

/** Handles the ticks of one schedule in one worker. */
export class Ticker {
  readonly #transport: Transport;
  /** Ends `run`. */
  #signal = AbortSignal.abort();
  readonly #topic: string;
  readonly #name: string;
  readonly #rule: Rule;
  readonly #body: Word | undefined;
  readonly #headers: Record<string, number> | undefined;
  readonly #setup: TopicSetup | undefined;
  readonly #isJson: boolean;
  readonly #unique: string | undefined;
  readonly #key: string;
  readonly #ticks: Source;
  #isInstalled = false;
  /** While another rule is stored: later times of the own rule have had no job. */
  #coveredUntil: number | undefined;
  #idleChecks = 0;

  constructor(
    { transport, values }: Core,
    { source: { topic }, isJson, task, setup }: Pick<Settings, "source" | "isJson" | "task" | "setup">,
    name: string,
    options: ScheduleOptions<unknown>,
  ) {
    this.#transport = transport;
    this.#topic = topic;
    this.#name = name;
    this.#rule = makeRule(options);
    if (task && options.body === undefined) throw new UsageError("the schedule of a task needs a body");
    const body = task ? task.toStored("body", options.body) : options.body;
    this.#body = body === undefined ? undefined : values.body(body, isJson);
    this.#headers = task && { [RESULT_HEADER]: task.keep };
    this.#setup = setup;
    this.#isJson = isJson;
    if (Buffer.byteLength(this.#body ?? "") > BODY_MAX_BYTES) {
      throw new UsageError("the body of a schedule may have at most 8 MiB; store the data elsewhere");
    }
    if (options.overlap !== undefined && typeof options.overlap !== "boolean") {
      throw new TypeError("overlap must be true or false");
    }
    this.#unique = options.overlap === false ? `schedule:${name}` : undefined;
    const { key, ticks } = namesOf(topic, name);
    this.#key = key;
    this.#ticks = new Source(ticks, { lease: TICK_LEASE_MS });
    const tag = tagOf(topicName(topic));
    if (!tag.equals(tagOf(this.#key)) || !tag.equals(tagOf(topicName(this.#ticks.topic)))) {
      throw new UsageError("a topic with a schedule needs a tag such as {shop}, or a name without braces");
    }
  }

  async run(signal: AbortSignal): Promise<void> {
    this.#signal = signal;
    let tick: Message | undefined;
    while (!this.#signal.aborted) {
      try {
        tick = await this.#step(tick);
      } catch (error) {
        if (this.#signal.aborted) break;
        // A schedule that has begun must not end its worker, whose other jobs may be fine.
        if (!this.#isInstalled && !isTransient(error)) throw error;
        this.#transport.warn(`the schedule ${JSON.stringify(this.#name)} is delayed: ${messageOf(error)}`);
        [tick, this.#idleChecks] = [undefined, 0];
        await pause(ERROR_PAUSE_MS, this.#signal);
      }
    }
    // Otherwise the other workers would wait for the end of its lease.
    if (tick) void giveBack(this.#transport, tick);
  }

  /** Handles a tick, or waits for one. Returns the tick that is still to be handled. */
  async #step(tick: Message | undefined): Promise<Message | undefined> {
    const { value, version } = keyState(await this.#read(["GETV", this.#key]), false).state;
    // The clock of this machine may be wrong.
    const [seconds, micros] = (await this.#read(["TIME"])) as Buffer[];
    const time = Number(seconds) * 1000 + Math.floor(Number(micros) / 1000);
    const state = value === null ? undefined : parseState(value);
    const transaction = new Transaction().watch(this.#key, version);
    const isOwn = isDeepStrictEqual(state?.rule, this.#rule);
    if (!state || (!this.#isInstalled && !isOwn)) {
      await this.#install(transaction, state?.next ?? Infinity, time, time);
      return tick;
    }
    const due = state.next;
    // A clock that was ahead has set this time. Two clocks must say so: one that is behind would
    // repeat jobs.
    const latest = Math.max(time, Date.now());
    if (due > latestPlausible(state.rule, latest + CLOCKS_DIFFER_MS)) {
      await this.#store(transaction, { rule: state.rule, next: nextTime(state.rule, latest) });
      return tick;
    }
    if (!isOwn) {
      if (tick) void giveBack(this.#transport, tick);
      await this.#standBy(transaction, state, time);
      return undefined;
    }
    this.#coveredUntil = undefined;
    if (!tick) {
      if (!this.#isInstalled || time >= due + MISSING_AFTER_MS) await this.#commitWithTick(transaction, due);
      this.#isInstalled = true;
      // The last look finds a new rule before the own time has passed, so that this is not lost.
      const dueIn = Math.max(due - time, 0);
      const wait = Math.min(
        dueIn > 2 * LAST_LOOK_MS ? dueIn - LAST_LOOK_MS : dueIn + MISSING_AFTER_MS,
        WAIT_MAX_MS,
      );
      return this.#ticks.messages(await this.#send(this.#ticks.fetch(this.#transport, 1, wait)))[0];
    }
    if (tick.text() !== String(due)) {
      await this.#read(ackWords(tick));
      return undefined;
    }
    const planned = new Date(due).toISOString().replace("Z", "+00:00");
    const body = this.#body ?? (this.#isJson ? JSON.stringify(planned) : planned);
    if (this.#setup) await unlessAborted(async () => this.#setup?.ensure(), this.#signal);
    const headers = this.#headers && { ...this.#headers, [SCHEDULED_HEADER]: due };
    transaction.ack(tick).publish(this.#topic, body, { unique: this.#unique, headers });
    const next = nextAfterRun(state.rule, due, time);
    return (await this.#store(transaction, { rule: state.rule, next })) ? undefined : tick;
  }

  /** Watches another rule, and replaces it when its workers have left. */
  async #standBy(transaction: Transaction, { rule, next }: State, time: number): Promise<void> {
    if (this.#coveredUntil === undefined || nextTime(rule, this.#coveredUntil) < next) {
      // That rule is new, or has given a job since the last look.
      [this.#coveredUntil, this.#idleChecks] = [time, 0];
    }
    const info = (await this.#read(["QINFO", this.#ticks.topic])) as {
      groups: { waiting: number; unacknowledged: number }[];
    } | null;
    const hasWorkers = info?.groups.some((group) => group.waiting > 0 || group.unacknowledged > 0);
    this.#idleChecks = hasWorkers ? 0 : this.#idleChecks + 1;
    if (this.#idleChecks >= IDLE_CHECKS) await this.#install(transaction, next, time, this.#coveredUntil);
    else await pause(CHECK_AFTER_MS, this.#signal);
  }

  /** Stores the own rule. A job that the stored rule owes stays due. */
  #install(transaction: Transaction, due: number, time: number, from: number): Promise<boolean> {
    return this.#store(transaction, {
      rule: this.#rule,
      next: due <= time ? due : nextTime(this.#rule, from),
    });
  }

  #store(transaction: Transaction, state: State): Promise<boolean> {
    return this.#commitWithTick(transaction.set(this.#key, JSON.stringify(state)), state.next);
  }

  /** Returns false if the key has changed. That makes a repetition safe without a session. */
  async #commitWithTick(transaction: Transaction, due: number): Promise<boolean> {
    // A stored time may be so early that `at` would take it for seconds.
    const at = Math.max(due, TIMESTAMP_MIN_MS);
    transaction.publish(this.#ticks.topic, due, { at, unique: due, ttl: TICK_TTL_MS });
    return (await this.#send(transaction.request("read"))) !== null;
  }

  #read(words: Word[]): Promise<RawReply> {
    return this.#send(new Request(words, "read"));
  }

  #send(request: Request): Promise<RawReply> {
    return this.#transport.send(request.inDatabase0(), undefined, this.#signal);
  }
}

function parseState(value: string): State {
  try {
    const { rule, next } = JSON.parse(value) as { rule: Record<string, unknown>; next: number };
    const isEveryValid = !("every" in rule) || (Number.isSafeInteger(rule.every) && Number(rule.every) > 0);
    const isCronValid =
      !("cron" in rule) || (typeof rule.cron === "string" && typeof rule.timezone === "string");
    if (typeof rule.cron === "string") rule.cron = portable(rule.cron);
    if (isEveryValid && isCronValid && Number.isSafeInteger(next)) return { rule: rule as Rule, next };
  } catch {
    // The advice is below.
  }
  throw new UsageError("the key of the schedule holds something other than a schedule; delete it");
}
