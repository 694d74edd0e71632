// Finds the address of the node that leads shard 0.
//
// Each node is asked for its own role, on a connection that serves nothing else. So the names that
// the nodes announce do not matter, and a failure here never fails a request.

import { hasCode, QuorateError } from "../errors.js";
import { FrameError, FrameReader, FrameWriter, type RawReply, type Word } from "./frames.js";
import type { Alarm, Host, Receiver, Wire } from "./ports.js";
import type { Url } from "./url.js";

const NEAR_WITHIN_MS = 1;

interface Effort {
  ms: number;
  /** A busy machine only makes a round trip longer, so the shortest of several counts. */
  pings: number;
}

export const BEFORE_CONNECTING: Effort = { ms: 300, pings: 8 };
export const IN_BACKGROUND: Effort = { ms: 3000, pings: 32 };

/** Takes the reply to STATUS. */
export function isLeader(status: RawReply): boolean {
  const role = (status as { role?: RawReply } | null)?.role;
  return Buffer.isBuffer(role) && role.toString() === "leader";
}

/** Asks one node for its role, and measures its round trip. */
class Probe implements Receiver {
  readonly index: number;
  leads = false;
  hasEnded = false;
  /** No search can succeed: the cluster has several shards, or the user lacks a right. */
  isFutile = false;
  /** It is set when the node has answered all commands. */
  roundTrip: number | undefined;
  readonly #host: Host;
  readonly #onEnd: () => void;
  readonly #wire: Wire;
  readonly #commands: Word[][];
  readonly #reader = new FrameReader();
  readonly #writer = new FrameWriter();
  #sentAt = 0;
  #shortest = Infinity;

  constructor(url: Url, host: Host, index: number, round: number, pings: number, onEnd: () => void) {
    this.index = index;
    this.#host = host;
    this.#onEnd = onEnd;
    this.#commands = [["STATUS"], ...Array.from({ length: pings }, () => ["PING"])];
    // STATUS lists only the shards that this node holds.
    if (url.prefer === "automatic") this.#commands.unshift(["SHARDS"]);
    if (url.login) this.#commands.unshift(["AUTH", ...url.login]);
    this.#wire = host.dial(url.addresses[index]!, round, this);
  }

  close(): void {
    if (!this.hasEnded) this.#wire.close(true);
    this.hasEnded = true;
  }

  wireOpened(): void {
    this.#send();
  }

  wireReceived(data: Buffer): void {
    const elapsed = this.#host.now() - this.#sentAt;
    this.#reader.push(data);
    let frame;
    try {
      frame = this.#reader.next();
    } catch (error) {
      if (!(error instanceof FrameError)) throw error;
      return this.#end();
    }
    if (frame) this.#onReply(frame.reply, elapsed);
  }

  wireProgressed(): void {
    // Its writes are small.
  }

  wireFailed(): void {
    this.#end();
  }

  #send(): void {
    this.#writer.add(0, this.#commands[0]!);
    this.#sentAt = this.#host.now();
    this.#wire.write(this.#writer.take());
  }

  #onReply(reply: RawReply, elapsed: number): void {
    const command = this.#commands.shift()?.[0];
    const hasSeveralShards = command === "SHARDS" && Array.isArray(reply) && reply.length > 1;
    this.isFutile = hasSeveralShards || hasCode(reply, "NOPERM");
    if (this.isFutile || reply instanceof QuorateError) return this.#end();
    if (command === "STATUS") this.leads = isLeader(reply);
    if (command === "PING") this.#shortest = Math.min(this.#shortest, elapsed);
    if (this.#commands.length > 0) return this.#send();
    this.roundTrip = this.#shortest;
    this.#end();
  }

  #end(): void {
    this.close();
    this.#onEnd();
  }
}

/** Runs one search at a time. */
export class LeaderSearch {
  /** False after a futile probe. Each further refusal would appear in the node's ACL LOG. */
  isOn: boolean;
  readonly #url: Url;
  readonly #host: Host;
  readonly #effort: Effort;
  readonly #onDone: (leader: number | undefined) => void;
  readonly #alarm: Alarm;
  #probes: Probe[] = [];

  /** `onDone` gets the index of the leader's address, or nothing if no leader is near. */
  constructor(url: Url, host: Host, effort: Effort, onDone: (leader: number | undefined) => void) {
    this.isOn = url.prefer !== "first" && url.addresses.length > 1;
    this.#url = url;
    this.#host = host;
    this.#effort = effort;
    this.#onDone = onDone;
    this.#alarm = host.alarm(() => this.#decide(true));
  }

  get isRunning(): boolean {
    return this.#probes.length > 0;
  }

  /** Asks `count` addresses, from the one that a connection dials in this turn. */
  begin(turn: number, count: number): void {
    const size = this.#url.addresses.length;
    const round = Math.floor(turn / size);
    const { ms, pings } = this.#effort;
    const onEnd = (): void => this.#decide(false);
    for (let index = turn; index < turn + count; index++) {
      this.#probes.push(new Probe(this.#url, this.#host, index % size, round, pings, onEnd));
    }
    this.#alarm.set(this.#host.now() + ms);
  }

  cancel(): void {
    for (const probe of this.#probes.splice(0)) probe.close();
    this.#alarm.clear();
  }

  #decide(isLate: boolean): void {
    if (this.#probes.some((probe) => probe.isFutile)) {
      this.isOn = false;
      return this.#finish(undefined);
    }
    // Without a search, the client would use the first node that answers.
    let usual: number | undefined;
    let isComplete = true;
    for (const { index, leads, hasEnded, roundTrip } of this.#probes) {
      if (roundTrip !== undefined) {
        usual ??= roundTrip;
        if (leads) return this.#finish(roundTrip <= usual + NEAR_WITHIN_MS ? index : undefined);
      } else if (!hasEnded && !isLate) {
        if (usual === undefined) return;
        isComplete = false;
      }
    }
    if (isComplete) this.#finish(undefined);
  }

  #finish(leader: number | undefined): void {
    this.cancel();
    this.#onDone(leader);
  }
}
