// Tells the cluster with QSERVE that a run serves its topics, so that it is listed while it is full.
//
// With 0 slots, it announces the stop. From then on, the end of the connection counts against no job.
// Nothing waits for either, and no refusal is reported.

import { hasCause, hasCode } from "../errors.js";
import { now, TimerAlarm } from "../io/time.js";
import type { Transport } from "../io/transport.js";
import type { Source } from "../messages.js";
import { Request } from "../protocol/request.js";

// A node holds each request for a shard without a leader, and jobs need the other places.
const BATCH_REQUESTS = 64;
const FIRST_PAUSE_MS = 1000;
const PAUSE_MAX_MS = 30_000;
const WITHDRAW_WITHIN_MS = 3000;

/** Returns true for a refusal that no repetition ends, such as that of a missing right. */
function willLast(error: unknown): boolean {
  return (hasCode(error, "ERR") || hasCode(error, "NOPERM")) && !hasCause(error, "node_session_ended");
}

/** A *round* sends QSERVE for the topics that the connection lacks: one first, then batches. */
export class Presence {
  readonly #transport: Transport;
  readonly #sources: Source[];
  #slots: number;
  readonly #name: string;
  readonly #alarm = new TimerAlarm(() => this.#beginRound());
  readonly #listener = { onDisconnect: () => this.#onNewConnection() };
  readonly #unanswered = new Map<Request, Source>();
  /** Whether the present connection may serve a topic. */
  #isAnnounced = false;
  #unsent: Source[] = [];
  #forNextRound: Source[] = [];
  #pause = FIRST_PAUSE_MS;

  /** Begins the first round. */
  constructor(transport: Transport, sources: Source[], name: string, slots: number) {
    this.#transport = transport;
    this.#sources = sources;
    this.#slots = slots;
    this.#name = name;
    transport.listeners.add(this.#listener);
    this.#onNewConnection();
  }

  /** Withdraws all topics at once, because a FETCH may have got a job before its topic was announced. */
  stop(): void {
    if (this.#slots === 0) return;
    this.#slots = 0;
    this.#abandonRest();
    if (this.#isAnnounced) this.#beginWithAll();
  }

  /** The run has ended. The requests that are under way go on. */
  close(): void {
    this.#transport.listeners.delete(this.#listener);
    this.#unanswered.clear();
    this.#alarm.clear();
  }

  #onNewConnection(): void {
    this.#abandonRest();
    this.#isAnnounced = false;
    if (this.#slots > 0) this.#beginWithAll();
  }

  #beginWithAll(): void {
    this.#forNextRound = [...this.#sources];
    this.#pause = FIRST_PAUSE_MS;
    this.#beginRound();
  }

  #abandonRest(): void {
    const unanswered = [...this.#unanswered.keys()];
    this.#unanswered.clear();
    this.#alarm.clear();
    for (const request of unanswered) {
      this.#isAnnounced ||= request.isSent;
      this.#transport.abandon(request);
    }
  }

  #beginRound(): void {
    this.#unsent = this.#forNextRound;
    this.#forNextRound = [];
    this.#sendBatch(this.#slots > 0 ? 1 : Infinity);
  }

  #sendBatch(count: number): void {
    for (const source of this.#unsent.splice(0, count)) {
      this.#unanswered.set(this.#request(source), source);
    }
    for (const request of [...this.#unanswered.keys()]) {
      request.onDone = () => this.#onReply(request);
      this.#submit(request);
    }
  }

  #request({ topic, group }: Source): Request {
    const slots = this.#slots;
    const words = ["QSERVE", topic, this.#name, String(slots)];
    if (group !== undefined) words.push("GROUP", group);
    const request = new Request(words, slots > 0 ? "read" : "never");
    request.isOptional = true;
    if (slots === 0) request.deadline = now() + WITHDRAW_WITHIN_MS;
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
    this.#isAnnounced ||= request.sentAt > 0;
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
