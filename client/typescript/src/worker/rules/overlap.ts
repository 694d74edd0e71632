// Which calls of one delivery may run at the same time, and which names they may have.
//
// A *read* is a call whose value is stored. It overlaps with anything, and only claims its name.
// Spawns overlap with each other. Each other call runs alone.

const NAME_BYTES_MAX = 256;

/** A sleep is a wait, and the result of a child that has not ended is a join. */
export type CallKind = "step" | "wait" | "spawn" | "join";
/** Which form the handler should use instead of an overlap. */
export type Advice = "parallel" | "deadline" | "join";

export class Overlap {
  running: CallKind | undefined;
  #count = 0;
  readonly #names = new Set<string>();

  /** Returns why one of the names cannot be used. */
  claim(names: string[]): string | undefined {
    for (const name of names) {
      if (!this.claimStored(name))
        return `the name ${JSON.stringify(name)} is used twice; in a loop, add the index to it`;
      const bytes = Buffer.byteLength(name);
      if (bytes === 0 || bytes > NAME_BYTES_MAX)
        return `a name must have 1 to ${NAME_BYTES_MAX} bytes, not ${bytes}`;
      // UTF-8 changes such a name, so a later delivery would not find its entry.
      if (!name.isWellFormed()) return "a name must not have half of a surrogate pair";
    }
    return undefined;
  }

  /** Claims a name that is known to be valid. Returns false if it is in use. */
  claimStored(name: string): boolean {
    if (this.#names.has(name)) return false;
    this.#names.add(name);
    return true;
  }

  isClaimed(name: string): boolean {
    return this.#names.has(name);
  }

  /** Returns advice if the call may not begin. It then needs no `end`. */
  begin(kind: CallKind): Advice | undefined {
    if (this.running === undefined || (this.running === "spawn" && kind === "spawn")) {
      this.running = kind;
      this.#count++;
      return undefined;
    }
    if (this.running === "step") return "parallel";
    if (this.running === "wait" || kind === "wait") return "deadline";
    return kind === "step" ? "parallel" : "join";
  }

  end(): void {
    if (--this.#count === 0) this.running = undefined;
  }

  /** A handler that returns during a wait has let the wait race with something else. */
  atReturn(): Advice | undefined {
    return this.running === "wait" ? "deadline" : undefined;
  }
}
