// Finds out whether the client should leave a node that answers, but does not serve a request.
//
// To leave ends the deliveries of all shards. So a client leaves only if another node serves it,
// and its own node still does not a second later. READY shows whether a node is cut off, and
// SESSION OPEN whether it reaches the leader of a shard. Neither needs a permission.

import { QuorateError, RefusedError } from "../errors.js";
import { FrameError, FrameReader, FrameWriter, type RawReply, REPLY, type Word } from "./frames.js";
import type { Alarm, Host, Receiver, Wire } from "./ports.js";
import type { Url } from "./url.js";

// After an election, one node learns of the leader before the other.
const CONFIRM_AFTER_MS = 1000;
const PROBE_WITHIN_MS = 3000;
const PAUSE_MS = 2000;
// Other errors come from a full shard.
const NOT_SERVED = new Set(["CLUSTERDOWN", "TRYAGAIN", "LOADING", "INDOUBT"]);
// Each node that has used a lost shard answers READY so, although it serves the other shards.
const LACKS_SESSION = "not ready: this node has no session";

/** A shard, or the whole node. */
type Subject = number | "node";

export interface OwnNode {
  /** Sends a command once, before all queued requests. */
  ask(words: Word[], onReply: (reply: RawReply) => void): void;
  /** Ends the connection. The next one has this turn. */
  leave(turn: number, why: string): void;
}

function isUnserved(reply: RawReply): boolean {
  return (
    reply instanceof RefusedError && NOT_SERVED.has(reply.code) && !reply.message.includes(LACKS_SESSION)
  );
}

function question(subject: Subject): Word[] {
  return subject === "node" ? ["READY"] : ["SESSION", "OPEN", String(subject)];
}

/** Returns the command that closes the session, if a question has opened one. */
function closing(reply: RawReply): Word[] | undefined {
  if (!Array.isArray(reply)) return undefined;
  const id = reply[0] as number | bigint;
  return ["SESSION", "CLOSE", String(id)];
}

/** Asks one node on a connection that serves nothing else. */
class Probe implements Receiver {
  readonly wire: Wire;
  readonly #onEnd: (serves: boolean) => void;
  readonly #commands: Word[][] = [question("node")];
  readonly #reader = new FrameReader();
  readonly #writer = new FrameWriter();

  constructor(url: Url, host: Host, turn: number, subject: Subject, onEnd: (serves: boolean) => void) {
    this.#onEnd = onEnd;
    if (url.login) this.#commands.unshift(["AUTH", ...url.login]);
    if (subject !== "node") this.#commands.push(question(subject));
    const size = url.addresses.length;
    this.wire = host.dial(url.addresses[turn % size]!, Math.floor(turn / size), this);
  }

  wireOpened(): void {
    this.#send(this.#commands[0]!);
  }

  wireReceived(data: Buffer): void {
    this.#reader.push(data);
    let frame;
    try {
      frame = this.#reader.next();
    } catch (error) {
      if (!(error instanceof FrameError)) throw error;
      return this.#onEnd(false);
    }
    if (!frame) return;
    const command = this.#commands.shift()?.[0];
    const isLoginRefused = command === "AUTH" && frame.reply instanceof QuorateError;
    if (frame.kind !== REPLY || isLoginRefused || isUnserved(frame.reply)) return this.#onEnd(false);
    if (this.#commands[0]) return this.#send(this.#commands[0]);
    const words = closing(frame.reply);
    if (words) this.#send(words);
    this.#onEnd(true);
  }

  wireProgressed(): void {
    // Its writes are small.
  }

  wireFailed(): void {
    this.#onEnd(false);
  }

  #send(words: Word[]): void {
    this.#writer.add(0, words);
    this.wire.write(this.#writer.take());
  }
}

/** Runs one check at a time. */
export class NodeCheck {
  readonly #url: Url;
  readonly #host: Host;
  readonly #own: OwnNode;
  readonly #alarm: Alarm;
  readonly #pausedUntil = new Map<Subject, number>();
  /** The probes that have not ended, by their turns. */
  readonly #probes = new Map<number, Probe>();
  #isRunning = false;
  #subject: Subject = "node";
  #rounds = 0;
  #servingTurn: number | undefined;

  constructor(url: Url, host: Host, own: OwnNode) {
    this.#url = url;
    this.#host = host;
    this.#own = own;
    this.#alarm = host.alarm(() => this.#onAlarm());
  }

  /** Checks the node of this turn, which has not served the shard for a while. */
  begin(turn: number, shard: number): void {
    if (this.#isRunning) return;
    this.#isRunning = true;
    this.#own.ask(question("node"), (reply) => this.#probe(turn, isUnserved(reply) ? "node" : shard));
  }

  /** The connection has ended, so no question gets its reply. */
  cancel(): void {
    this.#closeProbes();
    this.#pausedUntil.clear();
    this.#isRunning = false;
  }

  #probe(turn: number, subject: Subject): void {
    const now = this.#host.now();
    if (now < (this.#pausedUntil.get(subject) ?? -Infinity)) {
      this.#isRunning = false;
      return;
    }
    this.#subject = subject;
    this.#servingTurn = undefined;
    // One name may stand for several nodes. So the own address is asked too, and each round begins
    // with another of its IP addresses.
    const count = this.#url.addresses.length;
    const first = turn + 1 + this.#rounds * count;
    this.#rounds++;
    for (let other = first; other < first + count; other++) {
      const onEnd = (serves: boolean): void => this.#onProbeEnd(other, serves);
      this.#probes.set(other, new Probe(this.#url, this.#host, other, subject, onEnd));
    }
    this.#alarm.set(now + PROBE_WITHIN_MS);
  }

  #onProbeEnd(turn: number, serves: boolean): void {
    this.#probes.get(turn)?.wire.close(true);
    this.#probes.delete(turn);
    if (serves) {
      if (this.#servingTurn === undefined) {
        this.#alarm.clear();
        this.#alarm.set(this.#host.now() + CONFIRM_AFTER_MS);
      }
      this.#servingTurn = Math.min(this.#servingTurn ?? turn, turn);
    } else if (this.#probes.size === 0 && this.#servingTurn === undefined) {
      this.#stay();
    }
  }

  #onAlarm(): void {
    const turn = this.#servingTurn;
    if (turn === undefined) return this.#stay();
    this.#closeProbes();
    this.#own.ask(question(this.#subject), (reply) => {
      if (isUnserved(reply)) return this.#own.leave(turn, (reply as RefusedError).message);
      const words = closing(reply);
      if (words) this.#own.ask(words, () => undefined);
      this.#stay();
    });
  }

  #stay(): void {
    this.#closeProbes();
    this.#pausedUntil.set(this.#subject, this.#host.now() + PAUSE_MS);
    this.#isRunning = false;
  }

  #closeProbes(): void {
    for (const probe of this.#probes.values()) probe.wire.close(false);
    this.#probes.clear();
    this.#alarm.clear();
  }
}
