// The entries of jobs in the memory of a worker. This file sends nothing.
//
// Invariant: a `KnownEntries` has exactly the closed entries that its `mark` stands for. So only a reply
// to QSTEPS with this mark may add to it, and it is outside of the cache until this reply has come.

import { isUtf8 } from "node:buffer";

// About the memory of an entry without its name, value and topic.
const STEP_BYTES = 128;
const OTHER_ENTRY_BYTES = 256;

/** A map of QSTEPS. */
export interface EntryRow {
  kind: Buffer;
  name: Buffer;
  /** Replaces the name for a message or a receive. */
  label?: Buffer;
  state: Buffer;
  value: Buffer | null;
  topic: Buffer | null;
  id: number | null;
  /** 1 for a receive that has found the inbox closed, or has closed it. */
  closed?: number;
  /** The CRC-32 of the body of a child. Older entries lack it. */
  body_crc?: number;
}

/** The reply to QSTEPS with KNOWN. */
interface NewEntries {
  mark: Buffer;
  skipped: number;
  entries: EntryRow[];
}

/** A value in its stored format. It is text if it is UTF-8. No handler may get such a `Buffer`. */
export type Stored = string | Buffer;

/** Any entry but a step. */
export interface Entry {
  /** That of QSTEPS, or "inbox closed". */
  readonly state: string;
  readonly value: Stored | null;
  readonly topic: string | undefined;
  readonly id: number | null;
  readonly bodyCrc?: number | undefined;
}

/** A part of a reply would keep the whole reply in memory, and a small `Buffer.from` its whole pool. */
function copyOf(value: Buffer): Stored {
  return isUtf8(value) ? value.toString() : Buffer.from(new Uint8Array(value).buffer);
}

/** The entries of one job, by their names. */
export class Entries {
  readonly steps = new Map<string, Stored>();
  /** A sleep is stored as a signal. */
  readonly signals = new Map<string, Entry>();
  readonly children = new Map<string, Entry>();
  // Most jobs have no inbox, so these are created at their first use.
  receives: Map<string, Entry> | undefined;
  messages: Map<string, Entry> | undefined;

  add({ kind, name, label, state, value, topic, id, closed, body_crc }: EntryRow): void {
    if (String(kind) === "step") {
      this.steps.set(String(name), copyOf(value!));
      return;
    }
    // The value of a message moves to its receive, and must not count twice toward the job's limit.
    const kept = value && String(kind) !== "message" ? copyOf(value) : null;
    const entry = {
      state: closed ? "inbox closed" : String(state),
      value: kept,
      topic: topic?.toString(),
      id,
      bodyCrc: body_crc,
    };
    this.#mapOf(String(kind)).set(String(label ?? name), entry);
  }

  #mapOf(kind: string): Map<string, Entry> {
    if (kind === "receive") return (this.receives ??= new Map<string, Entry>());
    if (kind === "message") return (this.messages ??= new Map<string, Entry>());
    return kind === "child" ? this.children : this.signals;
  }
}

/** The closed entries of one job, which QSTEPS with KNOWN need not send again. */
export class KnownEntries extends Entries {
  mark = "0";
  sizeBytes = 0;

  /** Returns what is known after the reply to QSTEPS with `mark`. Open entries go to `open` instead. */
  after(reply: unknown, open: Entries): KnownEntries {
    const { mark, skipped, entries } = reply as NewEntries;
    const known = skipped > 0 ? this : new KnownEntries();
    known.mark = String(mark);
    for (const row of entries) {
      if (String(row.state) === "open") {
        open.add(row);
        continue;
      }
      known.add(row);
      known.sizeBytes += String(row.kind) === "step" ? STEP_BYTES : OTHER_ENTRY_BYTES;
      known.sizeBytes += (row.label ?? row.name).length + (row.value?.length ?? 0) + (row.topic?.length ?? 0);
    }
    return known;
  }
}

/** What a worker or an app knows of its jobs that wait, by their `jobKey`. */
export class EntryCache {
  /** Only tests change this limit. */
  static bytesMax = 32 << 20;
  /** The least recently used comes first. */
  readonly #jobs = new Map<string, KnownEntries>();
  #sizeBytes = 0;

  /** Removes a job. */
  take(job: string): KnownEntries | undefined {
    const known = this.#jobs.get(job);
    this.#jobs.delete(job);
    this.#sizeBytes -= known?.sizeBytes ?? 0;
    return known;
  }

  put(job: string, known: KnownEntries): void {
    this.take(job);
    if (known.sizeBytes === 0) return;
    this.#jobs.set(job, known);
    this.#sizeBytes += known.sizeBytes;
    for (const oldest of this.#jobs.keys()) {
      if (this.#sizeBytes <= EntryCache.bytesMax) break;
      this.take(oldest);
    }
  }
}
