// Publishes a job once for each time of a schedule, however many workers know the schedule.
//
// A key holds the rule and the next time. A *tick* is a message that becomes ready at this time.
// The worker that gets it commits one transaction: it compares and sets the key, publishes the job
// and the next tick, and acknowledges the tick. So a second tick for the same time does nothing,
// and any worker may publish a tick that seems to be missing.
//
// Clients in other languages share this format:
// - The key is `TOPIC:schedule:NAME`, and the ticks are in the topic `TOPIC:ticks:NAME`. If TOPIC
//   has no tag, `{TOPIC}` follows it, which selects the same shard and keeps a user's prefix.
// - The value is JSON: `{"rule": {"every": ms}, "next": unix-ms}`, or with the rule
//   `{"cron": expression, "timezone": name}`. The expression has five fields with single spaces.
// - The body and the UNIQUE text of a tick are its time in unix-ms.

import { isDeepStrictEqual } from "node:util";
import { word } from "./arguments.js";
import { isTransient, messageOf, UsageError } from "./errors.js";
import { after, Bell } from "./io/time.js";
import type { Transport } from "./io/transport.js";
import { ackWords, giveBack, type Message, Source } from "./messages.js";
import { keyState, WAIT_MAX_MS } from "./observers.js";
import type { ScheduleOptions } from "./options.js";
import type { RawReply, Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";
import { tagOf, topicName } from "./protocol/routing.js";
import { makeRule, nextTime, type Rule } from "./rules.js";
import { Transaction } from "./transaction.js";

const TICK_LEASE_MS = 5000;
const MISSING_AFTER_MS = 2000;
const ERROR_PAUSE_MS = 1000;

/** Handles the ticks of one schedule in one worker. */
export class Ticker {
  readonly #transport: Transport;
  readonly #signal: AbortSignal;
  readonly #topic: string;
  readonly #name: string;
  readonly #rule: Rule;
  readonly #body: Word | undefined;
  readonly #key: string;
  readonly #ticks: Source;
  #isInstalled = false;

  /** `signal` ends `run`. */
  constructor(
    transport: Transport,
    signal: AbortSignal,
    topic: string,
    name: string,
    options: ScheduleOptions,
  ) {
    this.#transport = transport;
    this.#signal = signal;
    this.#topic = topic;
    this.#name = name;
    this.#rule = makeRule(options);
    this.#body = options.body === undefined ? undefined : word(options.body);
    const hasTag = tagOf(topic).length < Buffer.byteLength(topic);
    const prefix = hasTag ? topic : `${topic}{${topicName(topic).toString()}}`;
    this.#key = `${prefix}:schedule:${name}`;
    this.#ticks = new Source(`${prefix}:ticks:${name}`, { lease: TICK_LEASE_MS });
    const tag = tagOf(topicName(topic));
    if (!tag.equals(tagOf(this.#key)) || !tag.equals(tagOf(topicName(this.#ticks.topic)))) {
      throw new UsageError("a topic with a schedule needs a proper {tag}, or a name without braces");
    }
  }

  async run(): Promise<void> {
    let tick: Message | undefined;
    while (!this.#signal.aborted) {
      try {
        tick = await this.#step(tick);
      } catch (error) {
        if (this.#signal.aborted) break;
        // A schedule that has begun must not end its worker, whose other jobs may be fine.
        if (!this.#isInstalled && !isTransient(error)) throw error;
        this.#transport.warn(`the schedule ${JSON.stringify(this.#name)} is delayed: ${messageOf(error)}`);
        tick = undefined;
        await new Bell().until(() => this.#signal.aborted, after(ERROR_PAUSE_MS), this.#signal);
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
    // Only a worker that starts replaces the rule. So old and new workers do not take turns.
    if (!state || (!this.#isInstalled && !isDeepStrictEqual(state.rule, this.#rule))) {
      await this.#advance(transaction, this.#rule, time);
      return tick;
    }
    const due = state.next;
    if (!tick) {
      if (!this.#isInstalled || time >= due + MISSING_AFTER_MS) await this.#commitWithTick(transaction, due);
      this.#isInstalled = true;
      const wait = Math.min(Math.max(due - time, 0) + MISSING_AFTER_MS, WAIT_MAX_MS);
      return this.#ticks.messages(await this.#send(this.#ticks.fetch(this.#transport, 1, wait)))[0];
    }
    if (tick.text() !== String(due)) {
      await this.#read(ackWords(tick));
      return undefined;
    }
    const body = this.#body ?? new Date(due).toISOString().replace("Z", "+00:00");
    transaction.ack(tick).publish(this.#topic, body);
    return (await this.#advance(transaction, state.rule, Math.max(time, due))) ? undefined : tick;
  }

  #advance(transaction: Transaction, rule: Rule, from: number): Promise<boolean> {
    const next = nextTime(rule, from);
    return this.#commitWithTick(transaction.set(this.#key, JSON.stringify({ rule, next })), next);
  }

  /** Returns false if the key has changed. That makes a repetition safe without a session. */
  async #commitWithTick(transaction: Transaction, due: number): Promise<boolean> {
    transaction.publish(this.#ticks.topic, due, { at: due, unique: due });
    return (await this.#send(transaction.request("read"))) !== null;
  }

  #read(words: Word[]): Promise<RawReply> {
    return this.#send(new Request(words, "read"));
  }

  #send(request: Request): Promise<RawReply> {
    return this.#transport.send(request, undefined, this.#signal);
  }
}

function parseState(value: string): { rule: Rule; next: number } {
  try {
    const { rule, next } = JSON.parse(value) as { rule: Record<string, unknown>; next: number };
    const isEveryValid = !("every" in rule) || (Number.isSafeInteger(rule.every) && Number(rule.every) > 0);
    const isCronValid =
      !("cron" in rule) || (typeof rule.cron === "string" && typeof rule.timezone === "string");
    if (isEveryValid && isCronValid && Number.isSafeInteger(next)) return { rule: rule as Rule, next };
  } catch {
    // The advice is below.
  }
  throw new UsageError("the key of the schedule has a value of another kind; delete it");
}
