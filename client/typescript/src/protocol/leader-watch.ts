// Moves a client to a new leader, if that costs it nothing.
//
// Invariant: a connection is left only while it has no request, and only if the client has never
// asked for anything that ends with a connection.

import { hasCode } from "../errors.js";
import type { Channel } from "./channel.js";
import { names } from "./commands.js";
import type { Word } from "./frames.js";
import { IN_BACKGROUND, isLeader, LeaderSearch } from "./leader-search.js";
import type { Host } from "./ports.js";
import { Request } from "./request.js";
import type { Url } from "./url.js";

const FIRST_PAUSE_MS = 1000;
const PAUSE_MAX_MS = 60_000;
const STATUS_WITHIN_MS = 5000;
// A lock with an owner would survive a move, but the message about its loss could be missed.
const BINDING_WORDS = names("LOCK RENEW FETCH QSERVE SUB SUBSCRIBE PSUBSCRIBE SSUBSCRIBE FILL");

/** Returns whether the command may get something that belongs to its connection. */
function binds(words: Word[]): boolean {
  const command = String(words[0]).toUpperCase();
  if (command !== "EXEC" && command !== "GETV") return BINDING_WORDS.has(command);
  return words.some((word) => word.length <= "RENEW".length && BINDING_WORDS.has(String(word).toUpperCase()));
}

/** It acts only when the client sends a request, so that an idle client stays idle. */
export class LeaderWatch {
  readonly #addresses: number;
  readonly #host: Host;
  readonly #channel: Channel;
  readonly #search: LeaderSearch;
  #pause = FIRST_PAUSE_MS;
  #checkAt: number;
  #leader: number | undefined;
  #hasEnded = false;

  constructor(url: Url, host: Host, channel: Channel) {
    this.#addresses = url.addresses.length;
    this.#host = host;
    this.#channel = channel;
    this.#search = new LeaderSearch(url, host, IN_BACKGROUND, (leader) => (this.#leader = leader));
    this.#checkAt = host.now() + FIRST_PAUSE_MS;
  }

  before(request: Request): void {
    if (this.#hasEnded) return;
    if (this.#leader !== undefined && this.#channel.isIdle) {
      this.#channel.moveTo(this.#leader);
      this.#leader = undefined;
    }
    if (binds(request.words) || !this.#search.isOn || !this.#channel.seeksLeader) this.#hasEnded = true;
    else if (this.#host.now() >= this.#checkAt) this.#check();
  }

  close(): void {
    this.#search.cancel();
  }

  #check(): void {
    const now = this.#host.now();
    this.#pause = Math.min(2 * this.#pause, PAUSE_MAX_MS);
    this.#checkAt = now + this.#pause;
    const status = new Request(["STATUS"], "read");
    status.deadline = now + STATUS_WITHIN_MS;
    status.onDone = () => this.#onStatus(status);
    this.#channel.submit(status);
  }

  #onStatus({ error, reply }: Request): void {
    this.#leader = undefined;
    // Each further attempt would add a line to the node's ACL LOG.
    if (hasCode(error, "NOPERM")) this.#hasEnded = true;
    if (error || isLeader(reply) || this.#search.isRunning) return;
    this.#search.begin(this.#channel.turn, this.#addresses);
  }
}
