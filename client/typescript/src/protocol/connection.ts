// The connection to one node at a time: the login, the check for silence, and the next node.
//
// Invariant: nothing but the greeting is sent until the node has accepted all of it.

import { AuthError, hasCause, QuorateError, RefusedError, UnavailableError } from "../errors.js";
import { VERSION } from "../version.js";
import { FrameError, FrameReader, FrameWriter, GOODBYE, REPLY } from "./frames.js";
import type { Frame, RawReply, Word } from "./frames.js";
import { BEFORE_CONNECTING, LeaderSearch } from "./leader-search.js";
import type { Alarm, Host, Receiver, Wire } from "./ports.js";
import type { Address, Url } from "./url.js";

const PING_AFTER_MS = 1000;
const ANSWER_WITHIN_MS = 2000;
const BLOCKED_FROM_MS = 500;
const FROZEN_FROM_MS = 10_000;
// The first attempt gives up soon, because another node may be there. Later ones outlast slow DNS.
const FIRST_DIAL_WITHIN_MS = 3000;
const DIAL_WITHIN_MS = 10_000;
const BACKLOG_BYTES_MAX = 256 << 10;
// Each refused login costs the node a handshake and a log line, and only a person can repair it.
const REFUSED_PAUSE_MS = 3000;
// The correlation id of PING. Those of requests are higher.
const OWN = 0;
const CHECK_LEVEL = ["CLIENT", "LEVEL", "9"];
const NEEDS_UPGRADE = "this library needs a cluster of Quorate 0.9.0 or later; upgrade the servers first";
const NOT_EXECUTED = new Set(["CLUSTERDOWN", "TRYAGAIN", "BUSY", "LOADING"]);

/** Returns whether the same request may succeed later. */
export function isNotExecuted(error: QuorateError): boolean {
  return error instanceof RefusedError && NOT_EXECUTED.has(error.code);
}

export function backoff(failures: number): number {
  return Math.min(20 * 2 ** failures, 500) * (0.5 + Math.random() / 2);
}

function needingLevel(error: RefusedError): RefusedError {
  return Object.assign(error, { cause: "needs_level" as const });
}

function greetingError(command: Word[] | undefined, refusal: RefusedError): RefusedError {
  // A node without users refuses AUTH with ERR.
  if (command?.[0] === "AUTH" && !isNotExecuted(refusal)) return new AuthError(refusal.message, refusal.code);
  return command === CHECK_LEVEL && refusal.code === "ERR" ? needingLevel(refusal) : refusal;
}

/** The sender of requests. */
export interface User {
  /** The connection may have room for frames. */
  onRoom(): void;
  onFrame(frame: Frame): void;
  /** A connection that was ready has ended. */
  onLost(why: string): void;
  /** Each node was tried in vain. `refusal` is set if waiting cannot help. */
  onNoNode(refusal: RefusedError | undefined): void;
  needsNode(): boolean;
  /** Whether requests wait in the cluster. Their silence does not show that the node is cut off. */
  hasWaits(): boolean;
  /** The node has answered each READY of the last `duration` ms with such a refusal. */
  onNotReady(refusal: RefusedError, duration: number): void;
  /** The process was frozen, so the connection may have ended unnoticed. */
  onThaw(): void;
  /** How long the unanswered requests may need on a slow link. Buffers hide their progress. */
  uploadTime(): number;
}

export class Connection implements Receiver {
  isReady = false;
  /** When a part of a large frame was last sent or received. */
  transferredAt = 0;
  readonly #url: Url;
  readonly #host: Host;
  readonly #user: User;
  readonly #alarm: Alarm;
  readonly #writer = new FrameWriter();
  #wire: Wire | undefined;
  #reader = new FrameReader();
  /** The commands that have no reply yet, by their correlation ids. */
  #greeting = new Map<number, Word[]>();
  #turn = 0;
  #heardAt = 0;
  #notReadySince = Infinity;
  #awakeAt = Infinity;
  #awakeDate = Infinity;
  #answerBy = Infinity;
  #checkAt = 0;
  #wasExtended = false;
  #isPinging = false;
  #dialAt = 0;
  #failures = 0;
  #round: QuorateError[] = [];
  readonly #troubles = new Map<string, string>();
  #refusal: RefusedError | undefined;
  readonly #search: LeaderSearch;
  /** How many addresses the next attempt to connect asks for the leader. */
  #nodesToSearch: number;

  constructor(url: Url, host: Host, user: User) {
    this.#url = url;
    this.#host = host;
    this.#user = user;
    this.#alarm = host.alarm(() => this.#check());
    this.#nodesToSearch = url.addresses.length;
    this.#search = new LeaderSearch(url, host, BEFORE_CONNECTING, (leader) => this.#onSearchDone(leader));
  }

  /** Selects the address, and by its rounds the IP address of a host that has several. */
  get turn(): number {
    return this.#turn;
  }

  get address(): Address {
    return this.#url.addresses[this.#turn % this.#url.addresses.length]!;
  }

  get seeksLeader(): boolean {
    return this.#search.isOn;
  }

  get hasRoom(): boolean {
    return this.isReady && this.#wire !== undefined && this.#wire.backlog < BACKLOG_BYTES_MAX;
  }

  /** Returns the error for new requests, shortly after the nodes have refused this client. */
  refusal(): RefusedError | undefined {
    return this.#host.now() < this.#dialAt ? this.#refusal : undefined;
  }

  /** Says why there is no connection. */
  trouble(): string {
    const troubles = new Map(this.#troubles);
    const isDialing = this.#wire !== undefined || this.#search.isRunning;
    if (isDialing && !troubles.has(this.address.label)) troubles.set(this.address.label, "no answer");
    return [...troubles].map(([address, why]) => `${address}: ${why}`).join("; ");
  }

  write(data: Buffer): void {
    this.#wire?.write(data);
  }

  /** Also reads the date, because the monotonic clock stands still in a suspended machine. */
  noticeThaw(now: number): void {
    const date = Date.now();
    if (Math.max(now - this.#awakeAt, date - this.#awakeDate) > FROZEN_FROM_MS) this.#user.onThaw();
    this.#awakeAt = now;
    this.#awakeDate = date;
  }

  /** Connects, now or after the pause that earlier failures require. */
  open(): void {
    if (this.#wire || this.#search.isRunning) return;
    if (this.#host.now() < this.#dialAt) {
      this.#alarm.set(this.#dialAt);
      return;
    }
    const count = this.#nodesToSearch;
    this.#nodesToSearch = 0;
    if (this.#search.isOn && count > 1) return this.#search.begin(this.#turn, count);
    const round = Math.floor(this.#turn / this.#url.addresses.length);
    this.#wire = this.#host.dial(this.address, round, this);
    this.#expectAnswer(this.#troubles.has(this.address.label) ? DIAL_WITHIN_MS : FIRST_DIAL_WITHIN_MS);
  }

  /** Ends the connection. The next one begins with this address. */
  moveTo(index: number): void {
    this.close(true);
    this.#turn += index - (this.#turn % this.#url.addresses.length);
  }

  close(flush: boolean): void {
    this.#search.cancel();
    this.#wire?.close(flush);
    this.#wire = undefined;
    this.isReady = this.#isPinging = false;
    this.#notReadySince = Infinity;
    this.#reader = new FrameReader();
    this.#alarm.clear();
  }

  wireOpened(): void {
    const { login, database } = this.#url;
    // Unlike PING, CLIENT needs a login. So a missing one is noticed at once.
    const commands: Word[][] = [
      CHECK_LEVEL,
      ["CLIENT", "SETINFO", "LIB-NAME", `quorate-typescript-${VERSION}`],
      ["CLIENT", "CAUSES", "ON"],
      ["CLIENT", "REMOVALS", "ON"],
    ];
    if (login) commands.unshift(["AUTH", ...login]);
    if (database) commands.push(["SELECT", String(database)]);
    this.#greeting = new Map(commands.entries());
    for (const [correlation, words] of this.#greeting) this.#writer.add(correlation, words);
    this.write(this.#writer.take());
    this.#expectAnswer(PING_AFTER_MS + ANSWER_WITHIN_MS);
  }

  wireReceived(data: Buffer): void {
    this.#noteLife();
    this.#reader.push(data);
    let isPart = true;
    try {
      // The end of the connection replaces the reader, and so ends the loop.
      for (let frame; (frame = this.#reader.next());) {
        isPart = false;
        if (frame.kind === GOODBYE) {
          const { reply } = frame;
          this.wireFailed(
            reply instanceof QuorateError
              ? reply
              : new UnavailableError("the node is closing the connection"),
          );
        } else if (frame.kind === REPLY && !this.isReady) {
          this.#onGreetingReply(frame);
        } else if (frame.kind === REPLY && frame.correlation === OWN) {
          this.#onPingReply(frame.reply);
        } else {
          this.#failures = 0;
          if (!(frame.reply instanceof RefusedError)) this.#notReadySince = Infinity;
          this.#user.onFrame(frame);
        }
      }
    } catch (error) {
      if (!(error instanceof FrameError)) throw error;
      this.wireFailed(new UnavailableError(error.message));
    }
    if (isPart) this.transferredAt = this.#heardAt;
    this.#user.onRoom();
  }

  wireProgressed(): void {
    this.#noteLife();
    this.transferredAt = this.#heardAt;
    this.#user.onRoom();
  }

  wireFailed(error: QuorateError): void {
    this.leave(this.#turn + 1, error);
  }

  leave(nextTurn: number, error: QuorateError): void {
    if (!this.#wire) return;
    const { address, isReady } = this;
    this.close(false);
    this.#troubles.set(address.label, error.message);
    const size = this.#url.addresses.length;
    const passed = (nextTurn - this.#turn - 1) % size;
    this.#turn = nextTurn;
    if (isReady) {
      // The lost node is left out, because it may lead and still fail this client.
      this.#nodesToSearch = size - 1 - passed;
      this.#pause();
      this.#user.onLost(`${address.label}: ${error.message}`);
    } else if (this.#round.push(error) === this.#url.addresses.length) {
      this.#endRound();
    }
    if (this.#user.needsNode()) this.open();
  }

  #onSearchDone(leader: number | undefined): void {
    if (leader !== undefined) this.moveTo(leader);
    this.open();
  }

  #pause(): void {
    this.#dialAt = this.#host.now() + backoff(this.#failures++);
  }

  #endRound(): void {
    const errors = this.#round.splice(0);
    this.#pause();
    this.#refusal = undefined;
    // One node alone may have a wrong setting, so it does not decide while another one starts.
    if (errors.some(isNotExecuted)) return;
    const refusal = errors.find((error) => error instanceof AuthError);
    if (refusal) {
      this.#refusal = new AuthError(`cannot log in: ${this.trouble()}`, refusal.code);
    } else if (errors.some((error) => hasCause(error, "needs_level"))) {
      this.#refusal = needingLevel(new RefusedError(`${NEEDS_UPGRADE} (${this.trouble()})`));
    }
    if (this.#refusal) this.#dialAt = this.#host.now() + REFUSED_PAUSE_MS;
    this.#user.onNoNode(this.#refusal);
  }

  #ping(): void {
    this.#writer.add(OWN, [this.#user.hasWaits() ? "READY" : "PING"]);
    this.write(this.#writer.take());
  }

  #onPingReply(reply: RawReply): void {
    this.#isPinging = false;
    if (reply instanceof RefusedError && isNotExecuted(reply)) {
      this.#notReadySince = Math.min(this.#notReadySince, this.#heardAt - PING_AFTER_MS);
      this.#user.onNotReady(reply, this.#heardAt - this.#notReadySince);
    } else {
      this.#notReadySince = Infinity;
    }
  }

  #onGreetingReply({ correlation, reply }: Frame): void {
    const command = this.#greeting.get(correlation);
    this.#greeting.delete(correlation);
    if (reply instanceof RefusedError) {
      this.wireFailed(greetingError(command, reply));
    } else if (this.#greeting.size === 0) {
      this.isReady = true;
      this.#refusal = undefined;
      this.#round = [];
      this.#troubles.clear();
      this.#noteLife();
    }
  }

  #noteLife(): void {
    if (!this.isReady) return;
    this.#heardAt = this.#host.now();
    this.#answerBy = Infinity;
  }

  #expectAnswer(within: number): void {
    const now = this.#host.now();
    this.#answerBy = now + within;
    this.#wasExtended = false;
    this.#checkAgain(now + PING_AFTER_MS);
  }

  #checkAgain(time: number): void {
    this.#checkAt = time;
    this.#alarm.set(time);
  }

  #check(): void {
    const now = this.#host.now();
    this.noticeThaw(now);
    // While the event loop was blocked, the node had no chance to be heard.
    if (now - this.#checkAt > BLOCKED_FROM_MS && !this.#wasExtended && this.#answerBy < Infinity) {
      this.#answerBy = Math.max(this.#answerBy, now + ANSWER_WITHIN_MS);
      this.#wasExtended = true;
    }
    if (!this.#wire) {
      if (this.#user.needsNode()) this.open();
    } else if (now >= this.#answerBy) {
      this.wireFailed(new UnavailableError("the node is not responding"));
    } else if (this.#answerBy < Infinity) {
      this.#checkAgain(Math.min(this.#answerBy, now + PING_AFTER_MS));
    } else if (now < this.#heardAt + PING_AFTER_MS) {
      this.#checkAgain(this.#heardAt + PING_AFTER_MS);
    } else {
      if (!this.#isPinging) this.#ping();
      this.#isPinging = true;
      this.#expectAnswer(ANSWER_WITHIN_MS + this.#user.uploadTime());
    }
  }
}
