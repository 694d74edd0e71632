// Tells the cluster with QSERVE that a run serves its topics, so that it is listed while it is full.
//
// No job depends on this, so nothing waits for it, and no refusal is reported.

import { hasCause, hasCode } from "../errors.js";
import { now, TimerAlarm } from "../io/time.js";
import type { Transport } from "../io/transport.js";
import type { Source } from "../messages.js";
import { Request } from "../protocol/request.js";
import { workerName } from "./supply.js";

// A node holds each request for a shard without a leader, and jobs need the other places.
const BATCH_REQUESTS = 64;
const FIRST_PAUSE_MS = 1000;
const PAUSE_MAX_MS = 30_000;
const WITHDRAW_WITHIN_MS = 3000;

/** The runs of a client need different names, because one name means shared slots. */
const namesOf = new WeakMap<Transport, Set<string>>();

function takeName(transport: Transport): string {
  const names = namesOf.get(transport) ?? new Set();
  let name = workerName();
  for (let number = 2; names.has(name); number++) name = `${workerName()}#${number}`;
  namesOf.set(transport, names.add(name));
  return name;
}

/** Returns true for a refusal that no repetition ends, such as that of a missing right. */
function willLast(error: unknown): boolean {
  return (hasCode(error, "ERR") || hasCode(error, "NOPERM")) && !hasCause(error, "node_session_ended");
}

/** A *round* sends QSERVE for the topics that the connection lacks: one first, then batches. */
export class Presence {
  readonly #transport: Transport;
  readonly #sources: Source[];
  readonly #slots: number;
  readonly #name: string;
  readonly #alarm = new TimerAlarm(() => this.#beginRound());
  readonly #listener = { onDisconnect: () => this.#onNewConnection() };
  readonly #unanswered = new Map<Request, Source>();
  /** The topics that the present connection may serve. */
  readonly #announced = new Set<Source>();
  #unsent: Source[] = [];
  #forNextRound: Source[] = [];
  #pause = FIRST_PAUSE_MS;

  /** Begins the first round. */
  constructor(transport: Transport, sources: Source[], slots: number) {
    this.#transport = transport;
    this.#sources = sources;
    this.#slots = slots;
    this.#name = takeName(transport);
    transport.listeners.add(this.#listener);
    this.#onNewConnection();
  }

  stop(): void {
    if (!this.#transport.listeners.delete(this.#listener)) return;
    namesOf.get(this.#transport)?.delete(this.#name);
    this.#abandonRest();
    for (const source of this.#announced) {
      const request = this.#request(source, 0);
      request.deadline = now() + WITHDRAW_WITHIN_MS;
      this.#submit(request);
    }
  }

  #onNewConnection(): void {
    this.#abandonRest();
    this.#announced.clear();
    this.#forNextRound = [...this.#sources];
    this.#pause = FIRST_PAUSE_MS;
    this.#beginRound();
  }

  #abandonRest(): void {
    const unanswered = [...this.#unanswered];
    this.#unanswered.clear();
    this.#alarm.clear();
    for (const [request, source] of unanswered) {
      if (request.isSent) this.#announced.add(source);
      this.#transport.abandon(request);
    }
  }

  #beginRound(): void {
    this.#unsent = this.#forNextRound;
    this.#forNextRound = [];
    this.#sendBatch(1);
  }

  #sendBatch(count: number): void {
    for (const source of this.#unsent.splice(0, count)) {
      this.#unanswered.set(this.#request(source, this.#slots), source);
    }
    for (const request of [...this.#unanswered.keys()]) {
      request.onDone = () => this.#onReply(request);
      this.#submit(request);
    }
  }

  #request({ topic, group }: Source, slots: number): Request {
    const words = ["QSERVE", topic, this.#name, String(slots)];
    if (group !== undefined) words.push("GROUP", group);
    const request = new Request(words, slots > 0 ? "read" : "never");
    request.isOptional = true;
    return request;
  }

  #submit(request: Request): void {
    if (!this.#transport.isClosing) this.#transport.backgroundChannel(request).submit(request);
  }

  #onReply(request: Request): void {
    const source = this.#unanswered.get(request);
    if (!source) return;
    this.#unanswered.delete(request);
    if (willLast(request.error)) return this.#abandonRest();
    if (request.sentAt > 0) this.#announced.add(source);
    if (request.error) this.#forNextRound.push(source);
    if (this.#unanswered.size > 0) return;
    if (this.#unsent.length > 0) {
      this.#sendBatch(BATCH_REQUESTS);
    } else if (this.#forNextRound.length > 0) {
      this.#alarm.set(now() + this.#pause);
      this.#pause = Math.min(2 * this.#pause, PAUSE_MAX_MS);
    }
  }
}
