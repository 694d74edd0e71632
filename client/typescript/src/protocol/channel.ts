// Sends requests over a connection, and again over the next one, until each has its result.
//
// Invariants:
// - A request that may have arrived is sent again only as its `Resend` allows.
// - A write that needs a session is never sent without one.
// - A write that may have taken effect never ends with an error that promises the opposite.
// - `#open` has all requests that are not done. Each is queued, parked, paused or sent.

import { ClosedError, copyOf, hasCause, hasCode, RefusedError, UnavailableError } from "../errors.js";
import type { QuorateError } from "../errors.js";
import { Brake } from "./brake.js";
import { backoff, Connection, isNotExecuted, type User } from "./connection.js";
import { Fifo } from "./fifo.js";
import { type Frame, FrameWriter, PUSH, type RawReply, type Stamp, type Word } from "./frames.js";
import { Leaderless, leaderlessShard } from "./leaderless.js";
import { NodeCheck, type OwnNode } from "./node-check.js";
import type { Alarm, Host } from "./ports.js";
import { Request } from "./request.js";
import { nameIn, shardOf } from "./routing.js";
import { Session } from "./session.js";
import type { Url } from "./url.js";

// A node executes 1,024 requests of a connection at a time, of which 512 may wait.
const WAITS_MAX = 448;
const OTHERS_MAX = 448;
// Renewals have these further places, so that refused calls cannot make a lease end.
const SPARE_RENEWALS_MAX = 64;
const BATCH_BYTES = 64 << 10;
// A node that is cut off from the others still answers PING.
const PATIENCE_MS = 3000;
// Messages end with their connection, so a consumer must outlast also an election on slow links.
const CONSUMER_PATIENCE_MS = 6000;
// The check of a node takes a second and begins at a refusal, so it begins before the patience ends.
const CHECK_EARLY_BY_MS = 1500;
const UPLOAD_BYTES_PER_MS = 16;
const UPLOAD_MAX_MS = 15_000;
// A sweep looks at all requests, so it must not run for each of them.
const SWEEP_PAUSE_MS = 10;
const CHECK_AGAIN_AFTER_MS = 500;
const UNREACHABLE_ADVICE = "check that the nodes are running, and that the URL has their client addresses";
// These say only that the last attempt had no effect. Rights and memory may have changed.
const DEPENDS_ON_TIME = new Set(["OOM", "NOAUTH", "NOPERM"]);

export interface Listener {
  onPush(push: RawReply): void;
  onDisconnect(why: string): void;
}

export class Channel implements User, OwnNode {
  /** The number of shards, which the first session reveals. */
  shards = 1;
  readonly #host: Host;
  readonly #database: number;
  readonly #listener: Listener;
  readonly #connection: Connection;
  readonly #check: NodeCheck;
  readonly #questions = new Map<number, (reply: RawReply) => void>();
  readonly #alarm: Alarm;
  readonly #waitBrake: Brake;
  readonly #callBrake = new Brake();
  readonly #writer = new FrameWriter();
  readonly #open = new Set<Request>();
  /** Also has the waits whose callers have left, because the node still counts them. */
  readonly #waits = new Set<Request>();
  readonly #urgent = new Fifo<Request>();
  readonly #again = new Fifo<Request>();
  readonly #fresh = new Fifo<Request>();
  readonly #leaderless = new Leaderless();
  readonly #paused = new Map<Request, number>();
  readonly #sent = new Map<number, Request>();
  readonly #sessions = new Map<number, Session>();
  #correlation = 0;
  #patience = PATIENCE_MS;
  /** The time of the first CLUSTERDOWN after the last success. */
  #downSince: number | undefined;
  #lastRefusal = "";
  #isFlushDue = false;

  /** All channels of a client share `waitBrake`. Only one has requests that do not wait. */
  constructor(url: Url, host: Host, listener: Listener, waitBrake: Brake) {
    this.#waitBrake = waitBrake;
    this.#host = host;
    this.#database = url.database;
    this.#listener = listener;
    this.#connection = new Connection(url, host, this);
    this.#check = new NodeCheck(url, host, this);
    this.#alarm = host.alarm(() => this.#sweep());
  }

  get hasRoomForWait(): boolean {
    return this.#waits.size < WAITS_MAX;
  }

  get turn(): number {
    return this.#connection.turn;
  }

  get seeksLeader(): boolean {
    return this.#connection.seeksLeader;
  }

  /** Whether it has a connection, and awaits no reply. */
  get isIdle(): boolean {
    return this.#connection.isReady && this.#open.size === 0 && this.#sent.size === 0;
  }

  /** Makes the next request go to this address. The channel must be idle. */
  moveTo(index: number): void {
    for (const session of this.#sessions.values()) session.isOpen = false;
    this.#endCheck();
    this.#connection.moveTo(index);
  }

  /** The requests of one turn of the event loop go out in one write. */
  submit(request: Request): void {
    this.#open.add(request);
    const refusal = this.#connection.isReady ? undefined : this.#connection.refusal();
    if (refusal) return this.#fail(request, refusal);
    if (request.wait) this.#waits.add(request);
    (request.isUrgent ? this.#urgent : this.#fresh).push(request);
    this.#alarm.set(request.deadline);
    if (this.#connection.isReady) this.onRoom();
    else this.#connection.open();
  }

  /** Ends a request whose caller has left, if this channel has it. */
  abandon(request: Request, error: QuorateError): void {
    if (this.#open.has(request)) this.#fail(request, error);
  }

  /** Asks the node to end a wait. The reply is then nil, unless the request took effect first. */
  cancel(request: Request): void {
    if (!request.wait || this.#sent.get(request.correlation) !== request) return;
    this.#writer.add(++this.#correlation, ["CANCEL", String(request.correlation)]);
    this.#connection.write(this.#writer.take());
  }

  abandonWaits(error: QuorateError): void {
    for (const request of [...this.#waits]) this.abandon(request, error);
  }

  /**
   * Frees the places of idle sessions, and waits for no reply. A later write opens a new one. If this
   * fails, a session ends after its timeout.
   */
  closeSessions(): void {
    for (const [shard, session] of this.#sessions) {
      if (!session.isIdle) continue;
      this.#sessions.delete(shard);
      this.#writer.add(++this.#correlation, ["SESSION", "CLOSE", String(session.id)]);
    }
    if (this.#writer.length > 0) this.#connection.write(this.#writer.take());
  }

  close(): void {
    this.closeSessions();
    this.#endCheck();
    this.#connection.close(true);
    this.#failAll(new ClosedError());
    for (const request of this.#sent.values()) request.onSettled?.(false);
    this.#alarm.clear();
  }

  needsNode(): boolean {
    return this.#open.size > 0;
  }

  hasWaits(): boolean {
    return this.#waits.size > 0;
  }

  onNotReady(refusal: RefusedError, duration: number): void {
    this.#lastRefusal = refusal.message;
    if (duration >= this.#patience - CHECK_EARLY_BY_MS) this.#check.begin(this.turn, 0);
  }

  ask(words: Word[], onReply: (reply: RawReply) => void): void {
    this.#questions.set(++this.#correlation, onReply);
    this.#writer.add(this.#correlation, words);
    this.#connection.write(this.#writer.take());
  }

  leave(turn: number, why: string): void {
    this.#connection.leave(turn, new UnavailableError(why));
  }

  /** A write into a dead connection may stay in doubt, so SESSION RESUME goes first. */
  onThaw(): void {
    for (const session of this.#sessions.values()) {
      session.isOpen = false;
      this.#unpark(session);
    }
  }

  uploadTime(): number {
    let bytes = 0;
    for (const request of this.#sent.values()) if (!request.wait) bytes += request.size;
    return Math.min(bytes / UPLOAD_BYTES_PER_MS, UPLOAD_MAX_MS);
  }

  onRoom(): void {
    if (this.#isFlushDue || (this.#queued() === 0 && this.#leaderless.isEmpty)) return;
    this.#isFlushDue = true;
    this.#host.defer(this.#flush);
  }

  onFrame({ kind, correlation, reply }: Frame): void {
    if (kind === PUSH) return this.#listener.onPush(reply);
    const request = this.#sent.get(correlation);
    if (!request) {
      const onReply = this.#questions.get(correlation);
      this.#questions.delete(correlation);
      return onReply?.(reply);
    }
    this.#sent.delete(correlation);
    this.#leaderless.noteReply(request);
    if (correlation !== request.correlation) {
      // If a replaced LOCK was granted, the last attempt returns the same token.
      if (reply !== null && !(reply instanceof RefusedError)) request.replaceAt = Infinity;
      return;
    }
    request.isSent = false;
    if (request.isOptional && reply instanceof RefusedError) return this.#fail(request, reply);
    if (request.isDone) {
      this.#waits.delete(request);
      if (!(reply instanceof RefusedError)) request.undo?.(reply);
      request.onSettled?.(!hasCode(reply, "INDOUBT"));
    } else if (reply instanceof RefusedError) {
      this.#onRefusal(request, reply);
    } else {
      this.#lastRefusal = "";
      request.reply = reply;
      this.#finish(request);
    }
    if (!(reply instanceof RefusedError)) {
      this.#downSince = undefined;
    } else if (reply.code === "CLUSTERDOWN" && !request.wait && this.#connection.isReady) {
      this.#checkIfDown(request, reply);
    }
  }

  onLost(why: string): void {
    this.#downSince = undefined;
    for (const request of this.#sent.values()) request.onSettled?.(false);
    this.#endCheck();
    this.#leaderless.clear();
    this.#sent.clear();
    this.#patience = PATIENCE_MS;
    this.#paused.clear();
    this.#waits.clear();
    this.#lastRefusal = "";
    for (const queue of [this.#urgent, this.#again, this.#fresh]) queue.drain();
    for (const session of this.#sessions.values()) {
      session.isOpen = false;
      session.parked.clear();
    }
    for (const request of this.#open) {
      request.maybeApplied ||= request.isSent;
      request.isSent = false;
      request.firstSentAt = Infinity;
      request.leaderlessShard = undefined;
      // `OTHERS_MAX` limits the other requests.
      request.needsBrake = request.wait > 0;
      if (request.wait) this.#waits.add(request);
      this.#requeue(request);
    }
    for (const request of [...this.#open]) {
      if (request.maybeApplied && request.resend === "never") {
        this.#fail(request, new UnavailableError(`the connection ended (${why})`));
      }
    }
    this.#listener.onDisconnect(why);
  }

  onNoNode(refusal: RefusedError | undefined): void {
    if (refusal) this.#failAll(refusal);
    for (const request of this.#open) {
      if (request.isProbe) this.#fail(request, this.#unavailable(this.#trouble(request)));
    }
  }

  #queued(): number {
    return this.#urgent.length + this.#again.length + this.#fresh.length;
  }

  #requeue(request: Request): void {
    if (request.leaderlessShard !== undefined) this.#leaderless.add(request.leaderlessShard, request);
    else (request.isUrgent ? this.#urgent : this.#again).push(request);
    this.onRoom();
  }

  readonly #flush = (): void => {
    const now = this.#host.now();
    this.#connection.noticeThaw(now);
    while (this.#connection.hasRoom) {
      while (this.#writer.length < BATCH_BYTES) {
        const request = this.#takeNext();
        if (!request) break;
        if (!request.isDone && !this.#brake(request, now)) this.#attempt(request, now);
      }
      if (this.#writer.length === 0) break;
      this.#connection.write(this.#writer.take());
    }
    this.#isFlushDue = false;
  };

  #takeNext(): Request | undefined {
    const room = OTHERS_MAX + this.#waits.size - this.#sent.size;
    if (this.#urgent.length > 0 && room + SPARE_RENEWALS_MAX > 0) return this.#urgent.shift();
    if (room <= 0) return undefined;
    return this.#leaderless.take() ?? this.#again.shift() ?? this.#fresh.shift();
  }

  /** Returns whether it has paused the request. */
  #brake(request: Request, now: number): boolean {
    if (!request.needsBrake) return false;
    request.needsBrake = false;
    const until = (request.wait ? this.#waitBrake : this.#callBrake).nextTime(now);
    if (until <= now) return false;
    this.#paused.set(request, until);
    this.#alarm.set(until);
    return true;
  }

  #attempt(request: Request, now: number): void {
    const stamp = request.resend === "session" ? this.#stamp(request) : undefined;
    if (request.resend === "session" && !stamp) return;
    this.#sent.set(++this.#correlation, request);
    request.correlation = this.#correlation;
    this.#leaderless.noteSent(request);
    request.beginAttempt(now);
    if (request.wait) this.#alarm.set(request.replaceAt);
    if (request.words[0] === "FETCH") this.#patience = CONSUMER_PATIENCE_MS;
    if (request.isUrgent) this.#alarm.set(request.firstSentAt + PATIENCE_MS - CHECK_EARLY_BY_MS);
    const database = this.#database && request.usesDatabase0 ? 0 : undefined;
    this.#writer.add(this.#correlation, request.words, stamp, 0, database);
  }

  /** Returns nothing if it has parked or failed the request. */
  #stamp(request: Request): Stamp | undefined {
    if (request.seq === 0) request.shard = shardOf(request.name, this.shards);
    let session = this.#sessions.get(request.shard);
    if (!session) this.#sessions.set(request.shard, (session = new Session()));
    if (request.maybeApplied && request.sessionId !== session.id) {
      this.#fail(request, new UnavailableError("the client session ended before the reply arrived"));
      return undefined;
    }
    const stamp = session.stamp(request);
    if (!stamp) {
      session.parked.add(request);
      if (!session.isOpen && !session.isOpening) this.#openSession(request.shard, session);
    }
    return stamp;
  }

  #openSession(shard: number, session: Session): void {
    const words = session.id === undefined ? ["OPEN", String(shard)] : ["RESUME", String(session.id)];
    const request = new Request(["SESSION", ...words], "read");
    request.isUrgent = session.isOpening = true;
    request.shard = shard;
    request.onDone = () => this.#onSessionReply(session, request);
    this.submit(request);
  }

  #onSessionReply(session: Session, { error, reply }: Request): void {
    session.isOpening = false;
    if (!error) {
      session.isOpen = true;
      if (session.id === undefined) [session.id, this.shards] = reply as [number | bigint, number];
    } else if (session.id !== undefined && hasCode(error, "ERR")) {
      session.id = undefined;
    } else if (hasCause(error, "sessions_full")) {
      // All pause equally long, so that one OPEN serves them.
      const refusals = [...session.parked].reduce((most, parked) => Math.max(most, parked.refusals), 0);
      const until = this.#host.now() + backoff(refusals);
      for (const parked of session.parked) this.#pause(parked, error, until);
      session.parked.clear();
    } else {
      for (const parked of session.parked) this.#fail(parked, error);
    }
    this.#unpark(session);
  }

  #unpark(session: Session): void {
    for (const request of session.parked) this.#requeue(request);
    session.parked.clear();
  }

  #pause(request: Request, refusal: QuorateError, until: number): void {
    request.refusals++;
    request.needsBrake = !request.isUrgent;
    request.lastRefusal = refusal.message;
    this.#paused.set(request, until);
    this.#alarm.set(until);
  }

  #onRefusal(request: Request, error: RefusedError): void {
    const isInDoubt = error.code === "INDOUBT";
    request.maybeApplied ||= isInDoubt;
    if (request.reportsFullDisk && hasCause(error, "disk_full")) return this.#fail(request, error);
    // A client session would only repeat its stored refusal.
    const mayPass = request.resend !== "session" && hasCause(error, "node_session_ended");
    if (!isInDoubt && !mayPass && !isNotExecuted(error)) {
      request.error = DEPENDS_ON_TIME.has(error.code) ? request.failure(error) : error;
      return this.#finish(request);
    }
    if (request.maybeApplied && request.resend === "never") return this.#fail(request, error);
    // RESUME shows whether the session still exists.
    if (isInDoubt && request.seq) this.#sessions.get(request.shard)!.isOpen = false;
    const now = this.#host.now();
    this.#lastRefusal = error.message;
    this.#pause(request, error, now + backoff(request.refusals));
    if (!request.wait && !request.isUrgent) request.leaderlessShard = leaderlessShard(error.message);
    // A wait that a change of leader has ended says nothing about this node. READY does.
    if (request.wait && (request.refusals === 1 || now - request.sentAt > 3 * PATIENCE_MS)) {
      request.firstSentAt = now;
    }
    if (error.code !== "BUSY") this.#checkNode(request, now - request.firstSentAt - this.#patience, error);
  }

  /** Counts the time across requests, because each may have a limit below the patience. */
  #checkIfDown(request: Request, refusal: RefusedError): void {
    const now = this.#host.now();
    this.#downSince ??= now;
    this.#lastRefusal = refusal.message;
    this.#checkNode(request, now - this.#downSince - this.#patience, refusal);
  }

  /** `late` is the time since the patience with this request has ended, or negative before. */
  #checkNode(request: Request, late: number, refusal?: RefusedError): void {
    if (refusal?.code === "CLUSTERDOWN" && !hasCause(refusal, "no_leader")) {
      // The node itself says that it serves no more, as during its removal.
      if (late >= 0) this.#connection.wireFailed(new UnavailableError(refusal.message));
    } else if (late >= -CHECK_EARLY_BY_MS) {
      const named = leaderlessShard(refusal?.message ?? request.lastRefusal);
      const shard = named ?? (request.shard || shardOf(request.name || nameIn(request.words), this.shards));
      this.#check.begin(this.turn, shard);
    }
  }

  #endCheck(): void {
    this.#check.cancel();
    this.#questions.clear();
  }

  #trouble(request: Request): string {
    if (!this.#connection.isReady) return `no node can be reached (${this.#connection.trouble()})`;
    return `${this.#connection.address.label}: ${request.lastRefusal || this.#lastRefusal || "no reply"}`;
  }

  #unavailable(why: string): UnavailableError {
    return new UnavailableError(this.#connection.isReady ? why : `${why}; ${UNREACHABLE_ADVICE}`);
  }

  #fail(request: Request, error: QuorateError): void {
    if (request.isDone) return;
    // Each caller gets an error of its own, with its own stack.
    request.error = request.failure(copyOf(error));
    this.cancel(request);
    this.#finish(request);
    // Otherwise the queues would grow while no node can be reached.
    if (this.#queued() > 2 * this.#open.size) {
      for (const queue of [this.#urgent, this.#again, this.#fresh]) {
        for (const queued of queue.drain()) if (!queued.isDone) queue.push(queued);
      }
    }
  }

  #failAll(error: QuorateError): void {
    for (const request of [...this.#open]) this.#fail(request, error);
  }

  #finish(request: Request): void {
    request.isDone = true;
    this.#open.delete(request);
    if (this.#paused.size > 0) this.#paused.delete(request);
    if (request.wait && !request.isSent) this.#waits.delete(request);
    const session = request.resend === "session" ? this.#sessions.get(request.shard) : undefined;
    if (session?.release(request)) this.#unpark(session);
    request.onDone?.(request);
  }

  /** Ends pauses and the requests whose time is over, and checks a node that is stuck. */
  #sweep(): void {
    const now = this.#host.now();
    let next = Infinity;
    for (const [request, until] of this.#paused) {
      if (until > now) {
        next = Math.min(next, until);
      } else {
        this.#paused.delete(request);
        this.#requeue(request);
      }
    }
    const patience = this.#patience + this.uploadTime();
    for (const request of this.#open) {
      const quietSince = Math.max(request.firstSentAt, this.#connection.transferredAt);
      let checkAt = request.isUrgent && request.isSent ? quietSince + patience - CHECK_EARLY_BY_MS : Infinity;
      if (now >= request.deadline) {
        const why = `the time limit was reached; ${this.#trouble(request)}`;
        this.#fail(request, this.#unavailable(why));
        continue;
      }
      if (now >= checkAt) {
        this.#checkNode(request, 0);
        checkAt = now + CHECK_AGAIN_AFTER_MS;
      }
      if (request.isSent && now >= request.replaceAt) {
        request.maybeApplied = true;
        request.refusals = 0;
        this.#attempt(request, now);
        this.#connection.write(this.#writer.take());
      }
      next = Math.min(next, request.deadline, checkAt, request.isSent ? request.replaceAt : Infinity);
    }
    this.#alarm.set(Math.max(next, now + SWEEP_PAUSE_MS));
  }
}
