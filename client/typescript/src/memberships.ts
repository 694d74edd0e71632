// Lists the members of services again after they have lost their locks, for example in an outage.
//
// Invariant: a member is listed once. It returns with its former owner, and no longer returns once
// the program has joined again by itself.

import { once } from "node:events";
import { ClosedError, messageOf } from "./errors.js";
import { pause } from "./io/time.js";
import type { Transport } from "./io/transport.js";
import type { Claim, LockLease, LockTable } from "./lock-table.js";
import { Lock } from "./lock.js";

const REFUSED_PAUSE_MS = 1000;

interface Membership {
  readonly claim: Claim;
  readonly first: LockLease;
  readonly left: AbortController;
  latest: LockLease;
}

export class Memberships {
  readonly #transport: Transport;
  readonly #table: LockTable;
  readonly #all = new Set<Membership>();

  constructor(transport: Transport, table: LockTable) {
    this.#transport = transport;
    this.#table = table;
  }

  async join(claim: Claim): Promise<Lock> {
    for (const other of this.#all) {
      const isSame = other.claim.name === claim.name && other.claim.address === claim.address;
      if (isSame && this.#table.lossOf(other.first) !== undefined) {
        this.#leave(other);
        this.#table.discard(other.first);
        await this.#table.untilReturned(other.first, claim);
      }
    }
    const first = await this.#table.acquireOrThrow(claim);
    const member = { claim, first, latest: first, left: new AbortController() };
    this.#all.add(member);
    // It throws only because the member has left.
    this.#keepListed(member).catch(() => undefined);
    return new Lock(this.#table, first, () => this.#leave(member));
  }

  close(): void {
    for (const member of this.#all) this.#leave(member);
  }

  #leave(member: Membership): void {
    if (!this.#all.delete(member)) return;
    member.left.abort();
    if (member.latest !== member.first) this.#table.discard(member.latest);
  }

  async #keepListed(member: Membership): Promise<void> {
    const { signal } = member.left;
    const claim = { ...member.claim, owner: member.first.owner, address: undefined, signal };
    while (!signal.aborted) {
      if (!member.latest.signal.aborted) await once(member.latest.signal, "abort", { signal });
      try {
        member.latest = await this.#table.acquireOrThrow({ ...claim, wait: claim.ttl });
        if (signal.aborted) this.#table.discard(member.latest);
      } catch (error) {
        if (signal.aborted || error instanceof ClosedError) return;
        this.#transport.warn(
          `cannot join ${JSON.stringify(claim.name)}, and will try again: ${messageOf(error)}`,
        );
        await pause(REFUSED_PAUSE_MS, signal);
      }
    }
  }
}
