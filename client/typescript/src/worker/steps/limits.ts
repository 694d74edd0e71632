// The limits of the entries of a job. The cluster checks each child alone, so `spawnMany` checks all its
// children first. Otherwise some would run, although their parent dies.

import type { Spawn } from "../job.js";
import type { Entries, Entry, Stored } from "./cache.js";

const ENTRIES_MAX = 10_000;
const ENTRIES_BYTES_MAX = 8 << 20;
const BODY_BYTES_MAX = 8 << 20;
// The entry of a child reserves this room for its result or its reason.
const CHILD_BYTES_MIN = 256;

export class SpawnLimits {
  /** The children whose PUB has no reply yet, and the bytes of their entries. */
  #pending = 0;
  #pendingBytes = 0;

  /** Returns why these children do not fit. An entry of `own` replaces the same one of `known`. */
  reserve(spawns: Spawn[], own: Entries, known: Entries | undefined): string | undefined {
    this.#pending += spawns.length;
    for (const { name } of spawns) this.#pendingBytes += Buffer.byteLength(name) + CHILD_BYTES_MIN;
    // A single spawn is atomic, and a loop of them must not read all entries each time.
    return spawns.length < 2 ? undefined : (bodyFault(spawns) ?? this.#entriesFault(own, known));
  }

  /** The child is among the entries now. */
  release(name: string): void {
    this.#pending--;
    this.#pendingBytes -= Buffer.byteLength(name) + CHILD_BYTES_MIN;
  }

  #entriesFault(own: Entries, known: Entries | undefined): string | undefined {
    let count = this.#pending;
    let bytes = this.#pendingBytes;
    for (const kind of ["steps", "signals", "children", "receives", "messages"] as const) {
      const add = (entry: Stored | Entry, name: string): void => {
        const valueBytes = Buffer.byteLength(
          kind === "steps" ? (entry as Stored) : ((entry as Entry).value ?? ""),
        );
        count++;
        bytes += Buffer.byteLength(name) + Math.max(valueBytes, kind === "children" ? CHILD_BYTES_MIN : 0);
      };
      own[kind]?.forEach(add);
      for (const [name, entry] of known?.[kind] ?? []) if (!own[kind]?.has(name)) add(entry, name);
    }
    const what = "steps, signals and children, and this one would have";
    if (count > ENTRIES_MAX)
      return `a job can have at most ${ENTRIES_MAX} ${what} ${count}; give a part of the work to children`;
    if (bytes > ENTRIES_BYTES_MAX)
      return `a job can have at most ${ENTRIES_BYTES_MAX} bytes in its ${what} ${bytes}; keep large values elsewhere`;
    return undefined;
  }
}

function bodyFault(spawns: Spawn[]): string | undefined {
  for (const { name, words } of spawns) {
    const bytes = Buffer.byteLength(words[2]!);
    if (bytes > BODY_BYTES_MAX)
      return `the body of ${JSON.stringify(name)} has ${bytes} bytes, but may have only 8 MiB`;
  }
  return undefined;
}
