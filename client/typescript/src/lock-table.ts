// Acquires and releases the locks of one client.
//
// Invariant: a LOCK that may have arrived ends as a lease in the table, or is given back.

import { randomUUID } from "node:crypto";
import { count, duration, fenceWords, millis, text } from "./arguments.js";
import { currentCaller, type Hold } from "./callers.js";
import {
  ClosedError,
  DeadlockError,
  hasCode,
  LockLostError,
  LockTimeoutError,
  UnavailableError,
  UsageError,
} from "./errors.js";
import { after, Bell, now } from "./io/time.js";
import type { Transport } from "./io/transport.js";
import { ENDED, Lease, type LeaseKeeper, NOT_RENEWED } from "./leases.js";
import type { CallOptions, LockOptions } from "./options.js";
import { outerLocks } from "./outer-locks.js";
import type { RawReply, Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";

// The rest covers clocks that drift, and the time that the holder needs to wake up.
const TRUSTED_PART = 0.9;
// The cluster accepts 30 days.
const WAIT_MAX_MS = 29 * 86_400_000;
const ATTEMPT_WAIT_MIN_MS = 1000;
// A shorter lease is probably meant in seconds, and would end at the first pause of the process.
const TTL_MIN_MS = 100;
const RELEASED = "it was released";
const CLOSED = "the client is closed";

/** What a caller asks for. */
export interface Claim extends CallOptions {
  purpose: "plain" | "job" | "election" | "membership";
  name: string;
  mode: Word[];
  ttl: number;
  wait: number;
  owner: string | undefined;
  address: string | undefined;
}

export function claimOf(
  purpose: Claim["purpose"],
  name: string,
  options: LockOptions,
  ttl: number,
  wait: number,
  address?: string,
): Claim {
  const { shared, slots, owner, signal, timeout } = options;
  if (shared && slots !== undefined) throw new UsageError("a lock is either shared or has slots, not both");
  if (options.ttl !== undefined && millis("ttl", options.ttl) < TTL_MIN_MS)
    throw new UsageError(
      `ttl must be at least ${TTL_MIN_MS} milliseconds, not ${options.ttl}; 30 s are 30_000`,
    );
  return {
    purpose,
    name: text("name", name),
    mode: shared ? ["SHARED"] : slots === undefined ? [] : ["SLOTS", String(count("slots", slots))],
    ttl: Math.ceil(options.ttl ?? ttl),
    wait: duration("wait", options.wait ?? wait),
    owner: owner === undefined ? undefined : text("owner", owner),
    address,
    signal,
    timeout,
  };
}

const selfWaits = new WeakSet<DeadlockError>();

/** Returns whether a caller has asked for its own outer lock. No later attempt would get it. */
export function waitsForItself(error: DeadlockError): boolean {
  return selfWaits.has(error);
}

interface Holder {
  name: string;
  owner: string;
}

function isSameHolder(a: Pick<Claim, "name" | "owner">, b: Pick<Claim, "name" | "owner">): boolean {
  return a.name === b.name && a.owner === b.owner;
}

function holderWords(command: string, name: string, owner: string, token: number): Word[] {
  return [command, name, "OWNER", owner, "TOKEN", String(token)];
}

export class LockLease extends Lease implements Hold {
  readonly account: string;
  readonly name: string;
  readonly owner: string;
  readonly token: number;
  readonly isPlain: boolean;
  readonly #onEnd: (lease: LockLease, loss: string) => void;
  #validUntilDate = Infinity;

  constructor(
    claim: Claim,
    { account, owner, token }: Omit<Hold, "name">,
    onEnd: (lease: LockLease, loss: string) => void,
  ) {
    super(claim.ttl);
    this.account = account;
    this.name = claim.name;
    this.owner = owner;
    this.token = token;
    this.isPlain = claim.purpose === "plain";
    this.#onEnd = onEnd;
  }

  get isReleased(): boolean {
    return this.loss === RELEASED;
  }

  renewal(): Word[] {
    return [...holderWords("RENEW", this.name, this.owner, this.token), "TTL", String(this.ttl)];
  }

  unlock(): Word[] {
    return holderWords("UNLOCK", this.name, this.owner, this.token);
  }

  error(loss: string): LockLostError {
    return new LockLostError(`the lock ${JSON.stringify(this.name)} is no longer held: ${loss}`);
  }

  override restart(begunAt: number): void {
    super.restart(begunAt);
    this.validUntil = begunAt + this.ttl * TRUSTED_PART;
    this.#validUntilDate = Date.now() + this.validUntil - now();
  }

  /** The monotonic clock stands still while the machine is suspended, and the lease does not. */
  override isOver(time: number): boolean {
    return super.isOver(time) || Date.now() >= this.#validUntilDate;
  }

  override onEnd(loss: string): void {
    this.#onEnd(this, loss);
    super.onEnd(loss);
  }
}

export class LockTable {
  readonly #transport: Transport;
  readonly #keeper: LeaseKeeper;
  readonly #held = new Set<LockLease>();
  /** The locks that are being acquired with a given owner. */
  readonly #claims = new Set<Claim>();
  /** The locks that are being given back. */
  readonly #returning = new Set<Holder>();
  readonly #returned = new Bell();

  constructor(transport: Transport, keeper: LeaseKeeper) {
    this.#transport = transport;
    this.#keeper = keeper;
    transport.listeners.add({ onPush: (push) => this.#onPush(push) });
  }

  /** Returns nothing if other owners held the lock during the whole wait. */
  async acquire(claim: Claim): Promise<LockLease | undefined> {
    const until = now() + claim.wait;
    const deadline = until + (claim.timeout ?? this.#transport.timeout);
    // A semaphore admits several writers, so no update relies on it.
    const isSemaphore = Number(claim.mode[1]) > 1;
    const caller = claim.purpose === "plain" && !isSemaphore ? currentCaller() : undefined;
    let outer: Hold[] = [];
    this.#transport.hold();
    try {
      if (claim.owner !== undefined) await this.#reserveOwner(claim);
      // The cluster knows the other locks of the same owner.
      const counts = (hold: Hold): boolean =>
        hold.account === this.#transport.account && hold.owner !== claim.owner;
      const search = claim.wait > 0 ? outerLocks(counts) : undefined;
      if (search) outer = await search;
      const options = outer.flatMap(({ name, token }) => ["WITHIN", name, String(token)]);
      if (claim.purpose === "election" && claim.wait > 0) options.push("STANDBY");
      for (let wait = claim.wait; ; wait = until - now()) {
        const lease = await this.#attempt(claim, options, Math.min(wait, WAIT_MAX_MS), deadline);
        if (lease) caller?.noteLock(lease);
        if (lease || now() >= until) return lease;
      }
    } catch (error) {
      if (error instanceof DeadlockError && outer.some(({ name }) => name === claim.name))
        selfWaits.add(error);
      throw error;
    } finally {
      this.#claims.delete(claim);
      this.#transport.release();
    }
  }

  async acquireOrThrow(claim: Claim): Promise<LockLease> {
    const lease = await this.acquire(claim);
    if (lease) return lease;
    throw new LockTimeoutError(`the lock ${JSON.stringify(claim.name)} was not free within ${claim.wait} ms`);
  }

  /** Ends a lock that a transaction has released. */
  forget(lease: LockLease): void {
    this.#keeper.end(lease, RELEASED);
  }

  /** Releases a lock in the background. One that counts as lost may still exist in the cluster. */
  discard(lease: LockLease): void {
    this.#giveBack(lease, lease.unlock());
    this.forget(lease);
  }

  /** Waits until nothing of this owner is being given back. */
  async untilReturned(holder: Pick<Claim, "name" | "owner">, options: CallOptions): Promise<void> {
    const isDone = (): boolean => ![...this.#returning].some((other) => isSameHolder(holder, other));
    if (await this.#returned.until(isDone, after(options.timeout ?? this.#transport.timeout), options.signal))
      return;
    throw new UnavailableError(
      `the last request of this owner for ${JSON.stringify(holder.name)} has no reply yet`,
    );
  }

  /** Looks at the clock itself, so it is right also just after the event loop was blocked. */
  lossOf(lease: LockLease): string | undefined {
    if (lease.isOver(now())) this.#keeper.end(lease, NOT_RENEWED);
    return lease.loss;
  }

  /** Asks the cluster whether a lock is still held, and ends it if not. Without a reply, it stays. */
  async verify(lease: LockLease): Promise<void> {
    if (this.lossOf(lease) !== undefined) return;
    const request = new Request(fenceWords(lease), "read");
    const isHeld = await this.#transport.send(request, undefined, lease.signal).catch(() => true);
    if (!isHeld) this.#keeper.end(lease, ENDED);
  }

  /** Throws `LockLostError` if the lock was lost before. */
  async release(lease: LockLease, { signal, timeout = this.#transport.timeout }: CallOptions): Promise<void> {
    const loss = this.lossOf(lease);
    if (loss !== undefined) {
      // A later request of this owner can get the same token, so UNLOCK would end that hold.
      const isReplaced = lease.isPlain && this.#holdsOrAwaits(lease);
      if (loss !== CLOSED && !isReplaced) this.#giveBack(lease, lease.unlock());
      throw lease.error(loss);
    }
    const request = new Request(lease.unlock(), "read");
    const entry = this.#beginReturn(lease);
    this.#keeper.end(lease, RELEASED);
    let wasHeld: RawReply = 0;
    try {
      wasHeld = await this.#transport.cleanUp(request, Math.min(timeout, lease.validUntil - now()), signal);
    } catch (error) {
      if (!hasCode(error, "NOTOWNER")) {
        this.#giveBack(lease, lease.unlock());
        return signal?.throwIfAborted();
      }
    } finally {
      this.#endReturn(entry);
    }
    // If an earlier attempt has released the lock, the last one does not find it.
    if (!wasHeld && !request.maybeApplied) throw lease.error(ENDED);
  }

  /** Gives all locks back. A waiter of this client that gets one of them gives it back too. */
  close(): void {
    for (const lease of this.#held) {
      this.#keeper.end(lease, CLOSED);
      this.#giveBack(lease, lease.unlock());
    }
  }

  #holdsOrAwaits(holder: Pick<Claim, "name" | "owner">): boolean {
    return [...this.#held, ...this.#claims].some((other) => isSameHolder(holder, other));
  }

  /** The cluster gives an owner the same token again, so one release would end both holds. */
  async #reserveOwner(claim: Claim): Promise<void> {
    const name = JSON.stringify(claim.name);
    if (this.#holdsOrAwaits(claim)) {
      throw new UsageError(`this owner already holds or awaits the lock ${name}`);
    }
    this.#claims.add(claim);
    await this.untilReturned(claim, claim);
  }

  async #attempt(
    claim: Claim,
    options: Word[],
    wait: number,
    deadline: number,
  ): Promise<LockLease | undefined> {
    const { name, timeout = this.#transport.timeout, signal } = claim;
    const send = (request: Request): Promise<RawReply> =>
      this.#transport.send(request, Math.min(timeout, deadline - now() - request.wait), signal);
    // A new owner each time, so that the withdrawal of an earlier request cannot hit this one.
    const id = claim.owner ?? randomUUID().replaceAll("-", "");
    const owner = claim.address === undefined ? id : `${id} ${claim.address}`;
    const words = ["LOCK", name, ...claim.mode, "OWNER", owner, "TTL", String(claim.ttl), "NOTIFY"];
    const request = Request.waiting(wait > 0 ? [...words, ...options] : words, "WAIT", wait);
    // These may wait without end. Those of frozen processes must not get the lock in turn.
    if (claim.purpose !== "plain") request.attemptWait = Math.max(claim.ttl / 2, ATTEMPT_WAIT_MIN_MS);
    request.undo = (token) => {
      if (token !== null)
        this.#giveBack({ name, owner }, holderWords("UNLOCK", name, owner, token as number));
    };
    let lease: LockLease | undefined;
    try {
      const token = await send(request);
      if (token === null) return undefined;
      lease = new LockLease(
        claim,
        { account: this.#transport.account, owner, token: token as number },
        this.#onEnd,
      );
      lease.restart(request.sentAt);
      if (now() > lease.renewAt) {
        // The grant came at some time during the wait, so the end of its lease is unknown.
        const renewal = new Request(lease.renewal(), "read");
        if (!(await send(renewal))) return undefined;
        lease.restart(renewal.sentAt);
      }
      if (this.#transport.isClosing) throw new ClosedError();
    } catch (error) {
      if (lease) {
        this.#giveBack(lease, lease.unlock());
      } else if ((request.settled || request.maybeApplied) && !(error instanceof DeadlockError)) {
        void this.#withdraw({ name, owner }, words, request);
      }
      throw error;
    }
    this.#held.add(lease);
    this.#transport.hold();
    this.#keeper.keep(lease);
    return lease;
  }

  async #withdraw(holder: Holder, words: Word[], request: Request): Promise<void> {
    const entry = this.#beginReturn(holder);
    // CANCEL reaches no earlier attempt. But a newer request of the same owner replaces a wait, and
    // returns the token if the lock was granted meanwhile.
    if (!(await request.settled) || request.maybeApplied)
      this.#giveBack(holder, [...words, "WAIT", "1"], request.undo);
    this.#endReturn(entry);
  }

  readonly #onEnd = (lease: LockLease, loss: string): void => {
    this.#held.delete(lease);
    this.#transport.release();
    if (loss !== RELEASED && loss !== CLOSED) this.#transport.warn(lease.error(loss).message);
  };

  /** Works in the background. If it fails, the lock ends with its lease. */
  #giveBack(lock: Holder, words: Word[], then?: (reply: RawReply) => void): void {
    const entry = this.#beginReturn(lock);
    void this.#transport
      .cleanUp(new Request(words, "read"))
      .then(then, () => undefined)
      .finally(() => this.#endReturn(entry));
  }

  #beginReturn({ name, owner }: Holder): Holder {
    const entry = { name, owner };
    this.#returning.add(entry);
    this.#transport.hold();
    return entry;
  }

  #endReturn(entry: Holder): void {
    this.#returning.delete(entry);
    this.#transport.release();
    this.#returned.ring();
  }

  #onPush(push: RawReply): void {
    if (!Array.isArray(push)) return;
    const [kind, name, token] = push;
    if (!Buffer.isBuffer(kind) || kind.toString() !== "lost" || !Buffer.isBuffer(name)) return;
    for (const lease of this.#held) {
      if (lease.token === token && name.equals(Buffer.from(lease.name))) this.#keeper.end(lease, ENDED);
    }
  }
}
