// Renews the leases of locks and of running jobs in the background.
//
// Invariant: the lease of a lock counts as lost here before it ends in the cluster. Its time counts
// from the moment at which the last successful renewal was sent, and is shortened by a margin.

import type { QuorateError } from "./errors.js";
import { now, TimerAlarm } from "./io/time.js";
import type { Transport } from "./io/transport.js";
import type { Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";

const RETRY_PAUSE_MS = 200;

export const NOT_RENEWED = "it could not be renewed in time";
export const ENDED = "its lease expired, or another client released it";

export abstract class Lease {
  readonly ttl: number;
  /** The reason why it is no longer held. */
  loss: string | undefined;
  renewAt = Infinity;
  validUntil = Infinity;
  /** Until this time, a refused renewal is no loss. */
  toleratedUntil = 0;
  /** The renewal that is on its way. */
  request: Request | undefined;
  // Most leases end without a look at their signal, and creating one takes microseconds.
  #controller: AbortController | undefined;

  constructor(ttl: number) {
    this.ttl = ttl;
  }

  abstract renewal(): Word[];

  abstract error(loss: string): QuorateError;

  get signal(): AbortSignal {
    if (!this.#controller) {
      this.#controller = new AbortController();
      if (this.loss !== undefined) this.#controller.abort(this.error(this.loss));
    }
    return this.#controller.signal;
  }

  /** Whether its holder can have learned of a loss. */
  get hasSignal(): boolean {
    return this.#controller !== undefined;
  }

  isOver(time: number): boolean {
    return time >= this.validUntil;
  }

  restart(begunAt: number): void {
    this.renewAt = begunAt + this.ttl / 3;
    this.toleratedUntil = 0;
  }

  beforeRenewal(): void {}

  /** Only the keeper calls it, and once. */
  onEnd(loss: string): void {
    this.loss = loss;
    this.#controller?.abort(this.error(loss));
  }
}

export class LeaseKeeper {
  readonly #transport: Transport;
  readonly #leases = new Set<Lease>();
  readonly #alarm = new TimerAlarm(() => this.#renewDue());

  constructor(transport: Transport) {
    this.#transport = transport;
    transport.listeners.add({ onDisconnect: () => this.#renewAll() });
  }

  keep(lease: Lease): void {
    this.#leases.add(lease);
    this.#alarm.set(lease.renewAt);
  }

  /** Stops the renewals, and does not tell the holder. */
  drop(lease: Lease): void {
    this.#leases.delete(lease);
    if (lease.request) this.#transport.abandon(lease.request);
  }

  end(lease: Lease, loss: string): void {
    if (lease.loss !== undefined) return;
    this.drop(lease);
    lease.onEnd(loss);
  }

  close(): void {
    this.#alarm.clear();
  }

  #renewDue(): void {
    const time = now();
    for (const lease of this.#leases) {
      if (lease.isOver(time)) {
        this.end(lease, NOT_RENEWED);
        continue;
      }
      // Leases that are almost due go along, so that many leases need few passes.
      if (!lease.request && time >= lease.renewAt - lease.ttl / 12) void this.#renew(lease);
      this.#alarm.set(lease.request ? lease.validUntil : Math.min(lease.renewAt, lease.validUntil));
    }
  }

  async #renew(lease: Lease): Promise<void> {
    lease.beforeRenewal();
    const request = (lease.request = new Request(lease.renewal(), "read"));
    request.isUrgent = true;
    const reply = await this.#transport.send(request, lease.ttl).catch(() => undefined);
    lease.request = undefined;
    if (!this.#leases.has(lease)) return;
    if (reply === undefined) lease.renewAt = now() + lease.ttl / 12 + RETRY_PAUSE_MS;
    else if (reply) lease.restart(request.sentAt);
    else if (now() + lease.ttl / 6 < lease.toleratedUntil) lease.renewAt = lease.toleratedUntil;
    else return this.end(lease, ENDED);
    this.#alarm.set(lease.renewAt);
  }

  /** The cluster reports a loss to the connection that has renewed the lock last. */
  #renewAll(): void {
    for (const lease of this.#leases) lease.renewAt = Math.min(lease.renewAt, now());
    this.#alarm.set(0);
  }
}
