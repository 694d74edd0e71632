// Decides how long a worker repeats a commit that finds no room, instead of running the job again.
//
// The jobs that would drain a full topic may need the slots or locks of those that wait. So all
// jobs of a worker share one lease of waiting for full topics, and none waits during the next.
// None waits for a full tenant, because the other tenants need its slot.

export class RoomWait {
  readonly #lease: number;
  #topicFullSince = -Infinity;

  constructor(lease: number) {
    this.#lease = lease;
  }

  /** `since` is the time of the first refusal of this commit. */
  mayWait(cause: string | undefined, since: number, time: number): boolean {
    if (cause === "tenant_full") return false;
    if (cause !== "topic_full") return time - since < this.#lease;
    if (time - this.#topicFullSince > 2 * this.#lease) this.#topicFullSince = time;
    return time - Math.min(since, this.#topicFullSince) < this.#lease;
  }

  /** A commit has found room after a wait. */
  noteSuccess(): void {
    this.#topicFullSince = -Infinity;
  }
}
