// Turns the replies of GETPREFIX into the views of a prefix.

import type { Observation } from "./observers.js";
import type { Data } from "./options.js";
import type { RawReply } from "./protocol/frames.js";
import { data } from "./replies.js";
import { exactText, nameBytes } from "./text.js";

/** With the option `binary`, a name that is not UTF-8 is a `Buffer`. */
type Name<Binary extends boolean> = string | Data<Binary>;

/** The keys of a prefix at one moment. Each part is sorted by the bytes of the names. */
export interface PrefixView<Binary extends boolean = false> {
  /** All keys with their values. */
  readonly values: Map<Name<Binary>, Data<Binary>>;
  /** The keys that are new, or have another value than in the last view. At first, these are all. */
  readonly changed: Map<Name<Binary>, Data<Binary>>;
  /** The keys of the last view that no longer exist. */
  readonly deleted: Name<Binary>[];
}

interface PrefixReply {
  revision: Buffer;
  full: number;
  values: Record<string, Buffer>;
  deleted: Buffer[];
}

interface Entry<Binary extends boolean> {
  /** The bytes of the name as Latin-1, which compares in their order. */
  readonly id: string;
  readonly name: Name<Binary>;
  readonly value: Data<Binary>;
}

function mapOf<Binary extends boolean>(entries: Entry<Binary>[]): Map<Name<Binary>, Data<Binary>> {
  const map = new Map<Name<Binary>, Data<Binary>>();
  for (const { name, value } of entries) map.set(name, value);
  return map;
}

function entriesOf<Binary extends boolean>(reply: RawReply, binary: Binary | undefined): Entry<Binary>[] {
  const { values } = reply as unknown as PrefixReply;
  const entries = Object.keys(values).map((field) => {
    // Without a copy, one value would keep its whole reply in memory.
    const value = data(binary ? Buffer.from(values[field]!) : values[field]!, binary, field);
    const isAscii = Buffer.byteLength(field) === field.length;
    if (isAscii) return { id: field, name: field, value };
    const name = nameBytes(field);
    return { id: name.toString("latin1"), name: exactText(name) ?? data(name, binary, field), value };
  });
  // An object has names such as "10" first.
  return entries.sort((a, b) => (a.id < b.id ? -1 : 1));
}

export function prefixValues<Binary extends boolean>(
  reply: RawReply,
  binary: Binary | undefined,
): PrefixView<Binary>["values"] {
  return mapOf(entriesOf(reply, binary));
}

/** What one follower knows. */
export class PrefixState<Binary extends boolean> {
  readonly #binary: Binary | undefined;
  /** It is sorted. Views share it, so it is replaced and never changed. */
  #entries: Entry<Binary>[] = [];
  #changes = 0;

  constructor(binary: Binary | undefined) {
    this.#binary = binary;
  }

  apply(reply: RawReply): Observation<PrefixView<Binary>> {
    const { revision, full, deleted: deletedNames } = reply as unknown as PrefixReply;
    const sent = entriesOf(reply, this.#binary);
    const changed: Entry<Binary>[] = [];
    for (const entry of sent) {
      const known = this.#find(entry.id);
      // A Map finds a Buffer by its identity, so a key keeps its first name.
      if (!known || !isSame(known.value, entry.value))
        changed.push({ ...entry, name: (known ?? entry).name });
    }
    const present = new Set(sent.map(({ id }) => id));
    const deleted = full
      ? this.#entries.filter(({ id }) => !present.has(id))
      : deletedNames.flatMap((name) => this.#find(name.toString("latin1")) ?? []);
    if (changed.length > 0 || deleted.length > 0) {
      this.#entries = this.#merged(changed, deleted);
      this.#changes++;
    }
    const state = viewOf(this.#entries, changed, deleted);
    return { state, revision: Buffer.from(revision), identity: String(this.#changes) };
  }

  /** Returns the position of the first entry that is not before `id`. */
  #position(id: string): number {
    let [low, high] = [0, this.#entries.length];
    while (low < high) {
      const middle = (low + high) >>> 1;
      if (this.#entries[middle]!.id < id) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  #find(id: string): Entry<Binary> | undefined {
    const entry = this.#entries[this.#position(id)];
    return entry?.id === id ? entry : undefined;
  }

  #merged(changed: Entry<Binary>[], deleted: Entry<Binary>[]): Entry<Binary>[] {
    const old = this.#entries;
    const merged: Entry<Binary>[] = [];
    let at = 0;
    for (const entry of changed) {
      for (const end = this.#position(entry.id); at < end; at++) merged.push(old[at]!);
      if (old[at]?.id === entry.id) at++;
      merged.push(entry);
    }
    const all = merged.concat(old.slice(at));
    const gone = new Set(deleted);
    return gone.size === 0 ? all : all.filter((entry) => !gone.has(entry));
  }
}

function isSame(a: string | Buffer, b: string | Buffer): boolean {
  return typeof a === "string" ? a === b : a.equals(b as Buffer);
}

function viewOf<Binary extends boolean>(
  entries: Entry<Binary>[],
  changed: Entry<Binary>[],
  deleted: Entry<Binary>[],
): PrefixView<Binary> {
  let values: PrefixView<Binary>["values"] | undefined;
  return {
    // A Map of all keys costs far more than a change, and many followers read only the changes.
    get values() {
      return (values ??= mapOf(entries));
    },
    changed: mapOf(changed),
    deleted: deleted.map(({ name }) => name),
  };
}
