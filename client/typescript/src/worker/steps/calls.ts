// The durable steps of one delivery. docs/coding/writing-a-library.md has the rules.
//
// A call replays its stored entry, or does its work. It never answers, but can decide the outcome.

import { anyText } from "../../arguments.js";
import { StepFailedError, UsageError, WaitTimeoutError } from "../../errors.js";
import { nextTurn } from "../../io/time.js";
import { shorten, TIMED_OUT } from "../../jobs/format.js";
import type { Publication } from "../../messages.js";
import type { Word } from "../../protocol/frames.js";
import type { TaskUse } from "../../tasks/setup.js";
import { classify, decidingError, encodeOrReject, libraryReject } from "../errors.js";
import { NOT_AWAITED } from "../guard.js";
import type { Child, Steps } from "../job.js";
import type { JobLease } from "../lease.js";
import type { Progress } from "../progress.js";
import { failsForGood } from "../rules/outcome.js";
import { type Advice, type CallKind, Overlap } from "../rules/overlap.js";
import type { Stored } from "./cache.js";
import { childNumbers } from "./matching.js";
import { type StepDelivery, StepStore, type StepWorker } from "./store.js";

const JOINED_MAX = 1024;
const FAILED = "error:";
const IS_STORED =
  " (this failure is stored, because the handler made another call after it, so a retry repeats it; " +
  "publish a new job, or rename the call)";
const ONE_AT_A_TIME = "steps, waits and joins run one at a time; do not nest them, and await each";
const ADVICE: Record<Advice, string> = {
  parallel: `${ONE_AT_A_TIME}: for work in parallel, use job.spawn and job.join; put a timeout inside the function of its step`,
  join: `${ONE_AT_A_TIME}: to wait for several children, use job.join(children), and then read each result`,
  deadline: `${ONE_AT_A_TIME}: for a signal with a deadline, use job.waitFor(name, { timeout })`,
};

function failure(name: string, reason: string, note = ""): StepFailedError {
  const noted = reason.replace(/\n|$/, (endOfSummary) => note + endOfSummary);
  return new StepFailedError(`${JSON.stringify(name)} has failed: ${noted}`, reason);
}

function shellWord(word: string): string {
  return /^[\w.:/-]+$/.test(word) ? word : `'${word.replaceAll("'", `'"'"'`)}'`;
}

function isStoredFailure(stored: Stored): boolean {
  const start = typeof stored === "string" ? stored : stored.toString("latin1", 0, FAILED.length);
  return start.startsWith(FAILED);
}

export class StepCalls implements Steps {
  /** Whether a QWAIT may have ended the delivery. */
  mayHaveWaited = false;
  /** Awaits the function of the running step, to which the job's locks belong. */
  stepWaiter: (() => Promise<void>) | undefined;
  readonly #lease: JobLease;
  readonly #worker: StepWorker;
  readonly #delivery: StepDelivery;
  readonly #store: StepStore;
  readonly #overlap = new Overlap();
  #loading: Promise<void> | undefined;
  /** The calls that wait for `#loading`. Each may turn out to be no read. */
  readonly #unjudged: CallKind[] = [];
  /** The reasons of thrown failures, by name. The handler has caught them if it goes on. */
  readonly #failures = new Map<string, string>();
  #storingFailures: Promise<void> | undefined;
  /** The name of the running step, from the start of its function. */
  #begunStep: string | undefined;
  #hasNewWork = false;
  /** For `#isReplaying`: the stored calls that may not have been made yet, and the joined children. */
  #toReplay: string[] | undefined;
  #joined: Set<string> | undefined;

  constructor(lease: JobLease, worker: StepWorker, delivery: StepDelivery) {
    this.#lease = lease;
    this.#worker = worker;
    this.#delivery = delivery;
    this.#store = new StepStore(lease, worker, delivery);
  }

  /** Throws if the handler has returned while a call runs that may be no read. */
  checkReturn(): void {
    const advice = this.#unjudged.includes("wait") ? "deadline" : this.#overlap.atReturn();
    if (advice) throw libraryReject(ADVICE[advice]);
    if (this.#overlap.running || this.#unjudged.length > 0) throw new UsageError(NOT_AWAITED);
  }

  /** Stores the progress, or holds it back during a replay. */
  async report(progress: Progress, value: unknown): Promise<void> {
    const isReplaying = this.#isReplaying();
    await progress.store(value, isReplaying);
    if (!isReplaying || this.#store.isLoaded || this.#delivery.isOver) return;
    // A delivery also counts messages as entries, so there may be no call to replay.
    await (this.#loading ??= this.#store.load());
    if (!this.#delivery.isOver && this.#store.names().length === 0) await progress.flush();
  }

  /** Returns whether the handler still has calls before it that earlier deliveries have stored. */
  #isReplaying(): boolean {
    if (this.#hasNewWork || !this.#lease.row.steps) return false;
    if (!this.#store.isLoaded) return true;
    const names = (this.#toReplay ??= this.#store.names());
    for (; names.length > 0; names.pop()) {
      const name = names.at(-1)!;
      const isEndedChild = this.#store.has("spawn", name) && this.#store.has("join", name);
      if (!(isEndedChild ? this.#joined?.has(name) : this.#overlap.isClaimed(name))) return true;
    }
    return false;
  }

  /** A step that loses a race with a timer runs on, so the handler gets no `StepFailedError` for its undo. */
  adviceOnRunningStep(): string | undefined {
    if (this.#begunStep === undefined) return undefined;
    const name = JSON.stringify(this.#begunStep);
    return `the step ${name} was still running; put a timeout inside the function of its step`;
  }

  /**
   * Admits a stored step, and returns its value. After `undefined`, `step` decides what happens.
   * Each delivery repeats all earlier steps, so this needs no promise.
   */
  replay(name: string): unknown {
    const stored = this.#store.step(name);
    if (stored === undefined || isStoredFailure(stored)) return undefined;
    if (this.#delivery.isOver || this.#worker.stopSignal.aborted || this.#delivery.locks?.holdsAny)
      return undefined;
    try {
      const value = this.#worker.values.decodeCopy(name, stored);
      return this.#overlap.claimStored(name) ? value : undefined;
    } catch {
      return undefined;
    }
  }

  async step(name: string, work: () => unknown): Promise<unknown> {
    await this.#call("step", [name], () => this.#run(name, work));
    return this.#valueOfStep(name);
  }

  async wait(name: string, awaited: Word[]): Promise<unknown> {
    await this.#call("wait", [name], () => this.#wait(awaited));
    const { state, value } = this.#store.signal(name)!;
    if (awaited[0] === "SLEEP") return undefined;
    if (state !== "timeout" && value !== TIMED_OUT) return value === null ? null : this.#decode(name, value);
    this.#failures.set(name, "the signal has not come in time");
    const note = this.#store.has("step", name) ? IS_STORED : "";
    throw new WaitTimeoutError(`the signal ${JSON.stringify(name)} has not come in time${note}`);
  }

  /** Returns null after the timeout. With `orClose`, the inbox is closed then. */
  async receive(
    name: string,
    options: Word[],
    orClose: boolean,
    parse: (json: unknown) => unknown,
  ): Promise<unknown> {
    let label = name;
    for (let repetitions = 1; ; repetitions++) {
      const awaited = ["INBOX", label, ...options];
      await this.#call(options.includes("CLOSE") ? "close" : "receive", [label], () => this.#wait(awaited));
      const { state, value } = this.#store.received(label)!;
      const message =
        value === null || value === TIMED_OUT ? undefined : this.#readMessage(label, value, parse);
      if (message) return message.value;
      if (!orClose || state === "inbox closed") return null;
      // `timeOutReceive` has ended the wait, but the inbox is still open.
      label = `${name} (close ${repetitions})`;
      options = ["CLOSE"];
    }
  }

  /** Returns undefined for JSON's null, which stands for no message. */
  #readMessage(
    name: string,
    stored: Stored,
    parse: (json: unknown) => unknown,
  ): { value: unknown } | undefined {
    try {
      const json = this.#worker.values.decodeCopy(name, stored);
      return json === null ? undefined : { value: parse(json) };
    } catch (error) {
      const { topic, firstId } = this.#delivery.job;
      const command = `quorate job reopen ${shellWord(topic)} ${firstId} ${shellWord(name)}`;
      // The advice has its own line, because `quorate job reasons` counts equal first lines.
      if (error instanceof Error)
        Reflect.set(error, "message", `${error.message}\nto discard the message, run: ${command}`);
      throw this.#delivery.fail(error);
    }
  }

  async spawn(
    name: string,
    given: Publication | Publication[],
    use?: TaskUse,
  ): Promise<Pick<Child, "name" | "id">[]> {
    anyText("name", name);
    if (Array.isArray(given) && !this.#store.isLoaded) {
      this.#admit([]);
      await this.#load("spawn");
    }
    const names = Array.isArray(given) ? this.#namesOfChildren(name, given) : [name];
    const spawns = [given].flat().map((message, at) => ({ ...message, name: names[at]! }));
    await this.#call("spawn", names, () => this.#store.spawn(spawns, use));
    return names.map((name) => ({ name, id: this.#store.child(name)!.id! }));
  }

  #namesOfChildren(name: string, messages: Publication[]): string[] {
    const children = this.#lease.row.steps
      ? this.#store.numberedChildren(`${name} `)
      : new Map<number, number>();
    // These belong to another call.
    for (const number of children.keys())
      if (this.#overlap.isClaimed(`${name} ${number}`)) children.delete(number);
    const numbers = childNumbers(
      messages.map(({ words }) => words[2]!),
      children,
    );
    if (numbers) return numbers.map((number) => `${name} ${number}`);
    const fault = `the bodies of spawnMany(${JSON.stringify(name)}) differ from those of an earlier delivery`;
    throw this.#delivery.fail(new UsageError(`${fault}; compute the list in a step`));
  }

  join(names: string[]): Promise<void> {
    for (const name of names) (this.#joined ??= new Set()).add(name);
    return this.#call("join", names, async () => {
      const open = names.filter((name) => !this.#store.has("join", name));
      while (open.length > 0) await this.#wait(["CHILDREN", ...open.splice(0, JOINED_MAX)]);
    });
  }

  async result(name: string): Promise<unknown> {
    await this.join([name]);
    if (!this.#store.has("step", name)) {
      const entry = this.#store.child(name)!;
      if (entry.state === "failed") {
        this.#failures.set(name, String(entry.value));
        throw failure(name, String(entry.value));
      }
      if (entry.value !== null) return this.#decode(name, entry.value);
      await this.#store.readResultKey(name, entry);
    }
    return this.#valueOfStep(name);
  }

  /** Checks a call, and does its `work` unless it is a read. A join uses the names of earlier spawns. */
  async #call(
    call: CallKind | "receive" | "close",
    names: string[],
    work: () => Promise<void>,
  ): Promise<void> {
    const kind = call === "receive" || call === "close" ? "wait" : call;
    this.#admit(kind === "join" ? [] : names);
    if (!this.#store.isLoaded) await this.#load(kind);
    if (names.every((name) => this.#store.has(call, name))) return;
    if (kind === "step" || kind === "spawn") this.#checkSameKind(kind, names);
    this.#hasNewWork = true;
    const advice = this.#overlap.begin(kind);
    // A wait can be nested in a step only after the step's function has begun. Before, the two race.
    const isRace = kind === "wait" && this.#begunStep === undefined;
    if (advice) throw this.#delivery.fail(libraryReject(ADVICE[isRace ? "deadline" : advice]));
    try {
      if (this.#failures.size > 0) this.#storingFailures = this.#storeFailures(this.#storingFailures);
      // Even without failures, this await lets the other calls of a `Promise.all` show their overlap.
      await this.#storingFailures;
      if (this.#delivery.progress?.held) await this.#delivery.progress.flush();
      this.#checkMayGoOn();
      await work();
    } finally {
      this.#overlap.end();
    }
  }

  async #load(kind: CallKind): Promise<void> {
    this.#unjudged.push(kind);
    // A failed load decides the outcome, so it need not be repeated.
    await (this.#loading ??= this.#store.load());
    this.#unjudged.shift();
    this.#delivery.checkOpen();
  }

  /** A deploy may turn a step into a child, or back. The work of a job in progress would then be repeated. */
  #checkSameKind(kind: "step" | "spawn", names: string[]): void {
    const other = kind === "step" ? "spawn" : "step";
    const name = names.find((name) => this.#store.has(other, name) && !this.#store.has(kind, name));
    if (name === undefined) return;
    const change = kind === "step" ? "a child, but is now a step" : "a step, but is now a child";
    const advice = "keep the earlier call for the jobs in progress, or rename it to do the work again";
    throw this.#delivery.fail(new UsageError(`${JSON.stringify(name)} was stored as ${change}; ${advice}`));
  }

  #admit(names: string[]): void {
    this.#delivery.checkOpen();
    if (this.#worker.stopSignal.aborted && this.#begunStep === undefined)
      throw this.#delivery.suspend("the worker stops");
    if ((this.#lease.group ?? "default") !== "default" || this.#lease.isDeadLetter) {
      const fault = "neither dead letters nor other groups than default have steps; publish a job for this";
      throw this.#delivery.fail(libraryReject(fault));
    }
    this.#checkMayGoOn();
    const fault = this.#overlap.claim(names);
    if (fault) throw this.#delivery.fail(libraryReject(fault));
  }

  #checkMayGoOn(): void {
    this.#delivery.checkOpen();
    if (!this.#delivery.locks?.holdsAny || this.#begunStep !== undefined) return;
    const fault = "the job holds a lock outside of its steps; call job.lock inside the step that needs it";
    throw this.#delivery.fail(libraryReject(fault));
  }

  /** Stores caught failures, or such a call could succeed later, after the handler has begun its undo. */
  async #storeFailures(earlier: Promise<void> | undefined): Promise<void> {
    const caught = [...this.#failures];
    this.#failures.clear();
    await earlier;
    for (const [name, reason] of caught) {
      if (this.#store.has("step", name)) continue;
      await this.#store.store(name, FAILED + shorten(reason));
      if (!isStoredFailure(this.#store.step(name)!))
        throw this.#delivery.suspend("the step has committed after all");
    }
  }

  async #run(name: string, work: () => unknown): Promise<void> {
    const { job } = this.#delivery;
    const outer = job.transaction.take();
    let hasReturned = false;
    this.#begunStep = name;
    try {
      this.stepWaiter = async () => {
        this.#delivery.checkOpen();
        const value = await work();
        this.#delivery.checkOpen();
        const stored = this.#encode(name, value);
        if (this.#delivery.locks?.isWaiting)
          throw new UsageError("a step has returned without waiting for job.lock");
        // From here on, a write to job.transaction is one of the job again.
        const own = job.transaction.take();
        hasReturned = true;
        if (own) this.#delivery.checkLocksOf(own);
        if (own || this.#delivery.locks?.holdsAny) await this.#store.commit(name, stored, own);
        else await this.#store.store(name, stored);
      };
      await this.#worker.hooks.aroundStep(job, name, this.stepWaiter);
    } catch (error) {
      if (!hasReturned) job.transaction.take();
      const verifying = this.#delivery.locks?.verify(decidingError(error));
      if (verifying) await verifying;
      if (job.isLastAttempt && !this.#delivery.isOver) await this.#delivery.awaitStopSignal(error);
      throw this.#delivery.isOver ? error : this.#onStepError(name, error);
    } finally {
      this.#begunStep = this.stepWaiter = undefined;
      if (outer) job.transaction.putBack(outer);
      this.#delivery.locks?.release();
    }
  }

  /** Returns the error that the step throws. */
  #onStepError(name: string, error: unknown): unknown {
    const { job, locks } = this.#delivery;
    const outcome = classify(this.#lease, error, locks);
    // During a stop, an unexpected error is no failure, so it must begin no undo.
    const isExcused = outcome.kind === "failed" && this.#worker.stopSignal.aborted;
    if (isExcused || !failsForGood(outcome, job.isLastAttempt)) return this.#delivery.decide(outcome);
    // The handler can catch this failure and still succeed, so it does not decide the outcome.
    const step = `the step ${JSON.stringify(name)} of ${this.#lease.label}`;
    this.#worker.transport.warn(`${step} has failed permanently`, error);
    const reason = outcome.nack?.reason ?? "";
    this.#failures.set(name, reason);
    return Object.assign(failure(name, reason), { cause: error });
  }

  #encode(name: string, value: unknown): Word {
    try {
      if (this.#worker.task && ArrayBuffer.isView(value)) {
        const what = `the value of the step ${JSON.stringify(name)}`;
        throw libraryReject(`${what} must be JSON, not bytes; encode them as Base64`);
      }
      return encodeOrReject(this.#worker.values, value, name);
    } catch (error) {
      throw this.#delivery.fail(error);
    }
  }

  #decode(name: string, stored: Stored): unknown {
    try {
      return this.#worker.values.decodeCopy(name, stored);
    } catch (error) {
      throw this.#delivery.fail(error);
    }
  }

  #valueOfStep(name: string): unknown {
    const stored = this.#store.step(name);
    if (stored === undefined)
      throw this.#delivery.fail(new UsageError("a step hook has returned without awaiting next"));
    if (isStoredFailure(stored)) throw failure(name, String(stored).slice(FAILED.length), IS_STORED);
    return this.#decode(name, stored);
  }

  async #wait(awaited: Word[]): Promise<void> {
    // QWAIT can end the delivery, and a misuse could then no longer make a dead letter. So the other
    // side of a race must begin first, also if it is inside an async function.
    await nextTurn();
    if (this.#delivery.progress?.writing) await this.#delivery.progress.writing;
    this.#checkMayGoOn();
    this.mayHaveWaited = true;
    await this.#store.wait(awaited);
    this.mayHaveWaited = false;
    this.#delivery.checkOpen();
  }
}
