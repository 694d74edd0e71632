// Writes and reads the bodies, steps, signals, results and progress of one client.
//
// A value that would not come back equal is refused. With `exactValues: false`, it gets one warning.

import { types } from "node:util";
import { word } from "./arguments.js";
import { UsageError } from "./errors.js";
import { type Change, findChanges, instanceKind, isMadeOf, isSafeScalar } from "./json-changes.js";
import { fromJson, mayHaveLargeNumber, toJson } from "./json.js";
import type { Value } from "./options.js";
import type { Word } from "./protocol/frames.js";

const BYTES = Buffer.from("bytes:");
const JSON_PREFIX = "json:";
export const PATH_LENGTH_MAX = 200;

const SUBJECTS = {
  body: "the body",
  step: "the value of the step",
  signal: "the value of the signal",
  message: "the message",
  result: "the result",
  progress: "the progress",
};

/** What a value is for. */
export type Use = keyof typeof SUBJECTS;

/** The refusal of a value by `exactValues`. Callers know it as a `TypeError`. */
export class InexactError extends TypeError {}

/** A value as it is sent, and the parts of it that would not come back equal. */
export interface Encoded {
  readonly word: Word;
  readonly changes: readonly Change[];
}

/** The JSON of a value that is known to come back equal. It is encoded without further checks. */
export class CheckedJson {
  readonly text: string;

  constructor(text: string) {
    this.text = text;
  }
}

function encodeJson(prefix: string, value: unknown, isExact: boolean): Encoded {
  if (value instanceof CheckedJson) return { word: prefix + value.text, changes: [] };
  if (isMadeOf(value, isSafeScalar)) return { word: prefix + JSON.stringify(value), changes: [] };
  return { word: prefix + toJson(value, isExact), changes: findChanges(value, isExact) };
}

export function encodeBody(body: unknown, isJson: boolean | undefined, isExact: boolean): Encoded {
  if (isJson) return encodeJson("", body, isExact);
  if (typeof body !== "string" || body.isWellFormed()) return { word: word(body as Value), changes: [] };
  return {
    word: body.toWellFormed(),
    changes: [{ kind: "a string with half of a surrogate pair", path: "" }],
  };
}

/** Returns `json:` and JSON, or `bytes:` and bytes. */
export function encodeValue(value: unknown, isExact: boolean): Encoded {
  if (!ArrayBuffer.isView(value)) return encodeJson(JSON_PREFIX, value, isExact);
  const changes = types.isUint8Array(value) ? [] : [{ kind: instanceKind(value), path: "" }];
  return { word: Buffer.concat([BYTES, word(value as Uint8Array) as Buffer]), changes };
}

export class Values {
  readonly isExact: boolean;
  readonly #warn: (message: string) => void;
  readonly #warned = new Set<string>();
  #ofTasks: Values | undefined;

  constructor(isExact: boolean, warn: (message: string) => void) {
    this.isExact = isExact;
    this.#warn = warn;
  }

  /** All tasks of a client share these, so that a warning does not return with each `client.task`. */
  get ofTasks(): Values {
    return (this.#ofTasks ??= this.isExact ? this : new Values(true, this.#warn));
  }

  body(body: unknown, isJson: boolean | undefined): Word {
    return this.accept("body", encodeBody(body, isJson, this.isExact));
  }

  encode(use: Use, value: unknown, stepName?: string): Word {
    return this.accept(use, encodeValue(value, this.isExact), stepName);
  }

  /** Warns once for each use and kind of change. With `exactValues`, it throws instead. */
  accept(use: Use, { word, changes }: Encoded, stepName?: string): Word {
    if (changes.length === 0) return word;
    const news = changes.filter(({ kind }) => !this.#warned.has(`${use} ${kind}`));
    if (news.length === 0) return word;
    const subject = use === "step" ? `${SUBJECTS.step} ${JSON.stringify(stepName)}` : SUBJECTS[use];
    const faults = news.map(({ kind, path }) =>
      path ? `has ${kind} at ${path.slice(0, PATH_LENGTH_MAX)}` : `is ${kind}`,
    );
    const text = `not come back equal: it ${faults.join(", and ")}. Convert it to plain JSON`;
    if (this.isExact) throw new InexactError(`${subject} would ${text}`);
    for (const { kind } of news) this.#warned.add(`${use} ${kind}`);
    this.#warn(`${subject} will ${text}; without exactValues: false, such a value is refused`);
    return word;
  }

  warnOnce(key: string, message: string): void {
    if (!this.#warned.has(key)) this.#warn(message);
    this.#warned.add(key);
  }

  parse(json: Buffer): unknown {
    return fromJson(json, this.isExact);
  }

  /** Like `decode`, for a value that the worker keeps. The result shares no memory with it. */
  decodeCopy(key: string, stored: string | Buffer): unknown {
    if (typeof stored === "string" && stored.startsWith(JSON_PREFIX) && !mayHaveLargeNumber(stored)) {
      try {
        return JSON.parse(stored.slice(JSON_PREFIX.length));
      } catch {
        // `decode` has the error for this.
      }
    }
    return this.decode(key, Buffer.from(stored));
  }

  /** `key` is the key or the entry that has stored the value. */
  decode(key: string, stored: Buffer): unknown {
    const start = stored.toString("latin1", 0, BYTES.length);
    if (start === "bytes:") return stored.subarray(BYTES.length);
    try {
      if (start.startsWith(JSON_PREFIX)) return this.parse(stored.subarray(JSON_PREFIX.length));
    } catch (error) {
      if (error instanceof RangeError)
        throw new UsageError(`cannot read the key ${JSON.stringify(key)}: ${error.message}`);
    }
    throw new UsageError(`the key ${JSON.stringify(key)} has a value that no worker has written; delete it`);
  }
}
