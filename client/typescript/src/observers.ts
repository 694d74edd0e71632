// Follows a key, a prefix or the holders of a lock, with the reads that wait for a change.

import { word } from "./arguments.js";
import { messageOf, UnavailableError } from "./errors.js";
import type { Transport } from "./io/transport.js";
import type { CallOptions, Data } from "./options.js";
import type { RawReply, Word } from "./protocol/frames.js";
import { Request } from "./protocol/request.js";
import { dataOrNull, fieldsOf } from "./replies.js";
import { nameText } from "./text.js";

export const WAIT_MAX_MS = 30_000;

/** The state of a key. */
export interface Versioned<Binary extends boolean = false> {
  /** It is null if the key does not exist. */
  value: Data<Binary> | null;
  /** Each write gives a higher one. It is 0 if the key does not exist. */
  version: number;
}

/** The state of a hash. */
export interface VersionedHash<Binary extends boolean = false> {
  /** It is empty if the key does not exist. */
  fields: Record<string, Data<Binary>>;
  /** Each write gives a higher one. It is 0 if the key does not exist. */
  version: number;
}

/** A leader or a member of a service. */
export interface Member {
  /** The text that it gave to `campaign` or `join`. */
  address: string;
  /** The fencing token of its lock. A later leader or member has a higher one. */
  token: number;
}

export interface Observation<T> {
  state: T;
  /** The argument of AFTER. */
  revision: number | Buffer;
  /** Equal for equal states. */
  identity: string;
}

interface LockInfo {
  holders: { owner: Buffer; token: number; mode: Buffer }[];
  revision?: number;
}

export function keyState<Binary extends boolean>(
  reply: RawReply,
  binary: Binary | undefined,
): Observation<Versioned<Binary>> {
  const [value, version] = reply as [RawReply, number];
  return {
    state: { value: dataOrNull(value, binary), version },
    revision: version,
    identity: String(version),
  };
}

export function hashState<Binary extends boolean>(
  reply: RawReply,
  binary: Binary | undefined,
): Observation<VersionedHash<Binary>> {
  const [map, version] = reply as [RawReply, number];
  return { state: { fields: fieldsOf(map, binary), version }, revision: version, identity: String(version) };
}

function holders(reply: RawReply, mode: string): Observation<Member[]> {
  const info = reply as unknown as LockInfo;
  // The owner is a random id, a space and the address. The node may put `user/` before the id.
  const all = info.holders
    .filter((holder) => holder.mode.toString() === mode)
    .map(({ owner, token }) => ({ address: nameText(owner).replace(/^[^ ]* ?/, ""), token }))
    .sort((a, b) => (a.token < b.token ? -1 : 1));
  // After a restart, the entry of the earlier process stays until its lease ends. No address is no identity.
  const newest = new Map(all.map((member) => [member.address, member]));
  const state = all.filter((member) => member.address === "" || newest.get(member.address) === member);
  return { state, revision: info.revision ?? 0, identity: state.map((member) => member.token).join() };
}

export function leaderState(reply: RawReply): Observation<Member | null> {
  const observation = holders(reply, "exclusive");
  return { ...observation, state: observation.state[0] ?? null };
}

export function membersState(reply: RawReply): Observation<Member[]> {
  return holders(reply, "shared");
}

/** Yields the present state and each later one. */
export async function* changes<T>(
  transport: Transport,
  read: [command: string, name: Word],
  observe: (reply: RawReply) => Observation<T>,
  { timeout, signal }: CallOptions,
): AsyncGenerator<T, void, undefined> {
  let last = observe(await transport.send(new Request(read, "read"), timeout, signal));
  for (;;) {
    yield last.state;
    for (const known = last.identity; last.identity === known;) {
      const request = Request.waiting([...read, "AFTER", word(last.revision)], "WAIT", WAIT_MAX_MS);
      try {
        last = observe(await transport.send(request, timeout, signal));
      } catch (error) {
        if (!(error instanceof UnavailableError) || signal?.aborted) throw error;
        const name = JSON.stringify(read[1].toString());
        transport.warn(`cannot observe ${name}, and will try again: ${messageOf(error)}`);
      }
    }
  }
}
