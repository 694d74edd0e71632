// Gives the topic of a task the settings that its `keep` needs, and again after QDEL or a restore.
//
// Replies to PUB and deliveries show the topic's `retention`, so a change is noticed without a request.
// Replies to spawns and transactions do not, so a check goes along with each of them.

import { AuthError, hasCode, lacksRoom, messageOf, UnavailableError } from "../errors.js";
import { after, Bell, now } from "../io/time.js";
import type { Transport } from "../io/transport.js";
import type { CallOptions } from "../options.js";
import { Request } from "../protocol/request.js";
import type { Task } from "./task.js";

const TRUSTED_MS = 1000;
const EVENTS_MAX = 67_108_864;

/** The fields of QINFO that matter here. */
interface TopicSettings {
  dedup?: number;
  history?: [events: number, milliseconds: number] | null;
  history_off?: number;
  on_expiry?: Buffer;
  retention?: number[];
}

/** A write to the topic of a task. */
export interface TaskUse {
  readonly task: Task;
  /** Such a job could expire before a repair, and would then be dropped instead of becoming a dead letter. */
  readonly hasTtl: boolean;
}

/** The running checks of the topics of one write. */
export interface TopicChecks {
  /** The write waits for this. */
  readonly before?: Promise<unknown>;
  /** The call waits for this after its write. It never rejects. */
  readonly beside?: Promise<unknown>;
}

/** Each method returns nothing if it need not wait. */
export class TopicSetup {
  /** Whether a check has ever succeeded. */
  wasChecked = false;
  readonly #transport: Transport;
  readonly #task: Task;
  #running: Promise<void> | undefined;
  #retention: number[] | undefined;
  #checkedAt = -Infinity;
  #hasWarned = false;

  constructor(transport: Transport, task: Task) {
    this.#transport = transport;
    this.#task = task;
  }

  /** Precedes a request whose reply goes to `compare`. */
  ensureOnce(): Promise<void> | undefined {
    // A topic that an operator has prepared without ATLEAST never shows its retention.
    return this.#retention || now() - this.#checkedAt < TRUSTED_MS ? undefined : this.ensure();
  }

  /** For a request whose reply has no `retention`. */
  ensure(): Promise<void> {
    return (this.#running ??= this.#check().finally(() => (this.#running = undefined)));
  }

  compare(retention: number[] | undefined): Promise<void> | undefined {
    const known = this.#retention;
    if (known && (known[0] !== retention?.[0] || known[1] !== retention?.[1])) {
      this.#retention = undefined;
      this.#checkedAt = -Infinity;
    }
    return this.ensureOnce();
  }

  warnOfFailure(error: unknown): void {
    this.#transport.warn(`the topic ${JSON.stringify(this.#task.topic)} is not set up: ${messageOf(error)}`);
  }

  async #check(): Promise<void> {
    let settings = await this.#info();
    if (!settings.retention || !this.#suffices(settings)) {
      await this.#set(settings);
      settings = await this.#info();
    }
    this.#retention = settings.retention;
    this.#checkedAt = now();
    this.wasChecked = true;
    const trouble = !this.#hasWarned && this.#troubleWithHistory(settings);
    if (!trouble) return;
    this.#hasWarned = true;
    this.#transport.warn(`the topic of the task ${JSON.stringify(this.#task.topic)} ${trouble}`);
  }

  /** Returns no settings also for a sender that may only write. */
  async #info(): Promise<TopicSettings> {
    const info = await this.#transport
      .send(new Request(["QINFO", this.#task.topic], "read"))
      .catch((error) => {
        if (!hasCode(error, "NOPERM")) throw error;
      });
    return (info ?? {}) as TopicSettings;
  }

  async #set(present: TopicSettings): Promise<void> {
    const { topic, keep, history } = this.#task;
    const ofHistory = history ? ["HISTORY", EVENTS_MAX, keep] : [];
    const options = ["DEDUP", keep, ...ofHistory, "ONEXPIRY", "DEAD", "ATLEAST"].map(String);
    // A repetition is harmless. As a "read", it never makes a caller doubt a job that was not even sent.
    const request = new Request(["QSET", topic, ...options], "read");
    request.reportsFullDisk = true;
    try {
      await this.#transport.send(request);
    } catch (error) {
      const lacksRight = hasCode(error, "NOPERM");
      if ((lacksRight || lacksRoom(error)) && this.#suffices(present)) return;
      if (!lacksRight) throw error;
      const command = `QSET ${JSON.stringify(topic)} ${options.join(" ")}`;
      throw new AuthError(
        `${messageOf(error)}; to set up the task's topic, ask an admin to run: ${command}`,
        "NOPERM",
      );
    }
  }

  #suffices({ dedup = 0, history, history_off, on_expiry }: TopicSettings): boolean {
    const { keep } = this.#task;
    const lacksHistory = this.#task.history && !history_off && (history?.[1] ?? 0) < keep;
    return dedup >= keep && String(on_expiry) === "dead" && !lacksHistory;
  }

  #troubleWithHistory({ history, history_off }: TopicSettings): string | undefined {
    if (history && !this.#task.history)
      return "has a history, which keeps bodies; to delete it, use configureTopic with { history: false }";
    if (history_off && this.#task.history)
      return "has no history, because an operator has switched it off; results stay in memory for keep";
    if (history && history[0] < EVENTS_MAX)
      return `keeps only ${history[0]} events, so histories and results may be lost before keep has elapsed`;
    return undefined;
  }
}

/** The set-ups of one client. Equal declarations share one. */
export class TopicSetups {
  readonly #transport: Transport;
  readonly #setups = new Map<string, TopicSetup>();

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  of(task: Task): TopicSetup {
    const key = `${task.keep} ${task.history} ${task.topic}`;
    if (!this.#setups.has(key)) this.#setups.set(key, new TopicSetup(this.#transport, task));
    return this.#setups.get(key)!;
  }

  /** Starts the checks of all topics at once. Only a first use and a job with a ttl delay the write. */
  check(uses: readonly TaskUse[]): TopicChecks {
    if (uses.length === 0) return {};
    const delaysWrite = new Map<TopicSetup, boolean>();
    for (const { task, hasTtl } of uses) {
      const setup = this.of(task);
      delaysWrite.set(setup, delaysWrite.get(setup) || hasTtl || !setup.wasChecked);
    }
    const before: Promise<void>[] = [];
    const beside: Promise<void>[] = [];
    for (const [setup, delays] of delaysWrite) {
      if (delays) before.push(setup.ensure());
      else beside.push(setup.ensure().catch((error) => setup.warnOfFailure(error)));
    }
    return {
      before: before.length > 0 ? Promise.all(before) : undefined,
      beside: beside.length > 0 ? Promise.all(beside) : undefined,
    };
  }

  /** Callers share a set-up, so a caller's limits end only its own wait. Returns the limits that are left. */
  async within(setUp: Promise<unknown>, options: CallOptions): Promise<CallOptions> {
    const { signal, timeout = this.#transport.timeout } = options;
    const deadline = after(timeout);
    const bell = new Bell();
    let hasEnded = false;
    const onEnd = (): void => {
      hasEnded = true;
      bell.ring();
    };
    setUp.then(onEnd, onEnd);
    if (!(await bell.until(() => hasEnded, deadline, signal)))
      throw new UnavailableError(`the topic of a task was not set up within ${timeout} ms`);
    await setUp;
    return { signal, timeout: Math.max(deadline() - now(), 1) };
  }
}
