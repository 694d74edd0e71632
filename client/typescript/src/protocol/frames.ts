// Encodes requests and decodes replies. docs/protocol.md describes the format.

import { crc32 } from "node:zlib";
import { refusal, type RefusedError, refusalWith } from "../errors.js";
import { addField } from "../json.js";
import { nameText } from "../text.js";
import { DELIVERY_FIELDS, type EncodedName, NAMES, SALT } from "./delivery-names.js";

/** An argument of a command. Text is sent as UTF-8. */
export type Word = string | Buffer;

/** A number is a `bigint` only if a `number` cannot hold it exactly. A string is a status. */
export type RawReply =
  null | string | number | bigint | Buffer | RefusedError | RawReply[] | { [field: string]: RawReply };

export interface Frame {
  kind: number;
  correlation: number;
  reply: RawReply;
}

/** The fields of a request in a client session. */
export interface Stamp {
  session: number | bigint;
  seq: number;
  lowest: number;
}

/** The bytes are no frame that a node may send. */
export class FrameError extends Error {}

export const REPLY = 2;
export const PUSH = 3;
export const GOODBYE = 4;
export const CODES = [
  ..."ERR CLUSTERDOWN TRYAGAIN BUSY LOADING INDOUBT DEADLOCK NOTOWNER NOGROUP WRONGTYPE".split(" "),
  ..."CROSSSLOT QFULL TOOBIG NOAUTH NOPERM NOPROTO OOM FENCED EXECABORT CODE19 NOSCRIPT".split(" "),
];

const REQUEST = 1;
const ERROR = 5;
const MAGIC = 0xb5;
const VERSION = 1;
const SESSION_FLAG = 1;
const DATABASE_FLAG = 4;
const HEADER_BYTES = 24;
const CRC_AT = 20;
const REPLY_BYTES_MAX = 33_816_576;
const DEPTH_MAX = 8;
const STATUSES = ["OK", "PONG", "QUEUED", "RESET", "string", "none"];
const SLAB_BYTES = 64 << 10;
// Up to this length, a loop is quicker than a call into Node.js.
const SHORT_TEXT = 48;
// Up to this length, it is quicker to reserve three bytes for each unit of a text than to count them.
const UNCOUNTED_TEXT = 256;
/** The most bytes that one read of a socket gives. */
export const READ_BYTES = 256 << 10;
const HIGH = 2 ** 32;
const EMPTY = Buffer.alloc(0);

/** Collects the frames for one write. Writes share a slab, and no byte of it is used twice. */
export class FrameWriter {
  #slab = EMPTY;
  #start = 0;
  #end = 0;

  get length(): number {
    return this.#end - this.#start;
  }

  add(correlation: number, words: readonly Word[], stamp?: Stamp, opcode = 0, database?: number): void {
    let bytesMax = HEADER_BYTES + 29;
    for (const word of words) {
      bytesMax += 4 + (word.length <= UNCOUNTED_TEXT ? 3 * word.length : Buffer.byteLength(word));
    }
    const slab = this.#reserve(bytesMax);
    const start = this.#end;
    const flags = (stamp ? SESSION_FLAG : 0) | (database === undefined ? 0 : DATABASE_FLAG);
    let at = put32(slab, start, MAGIC | (VERSION << 8) | (REQUEST << 16) | (flags << 24));
    at = put32(slab, put32(slab, put64(slab, at + 4, correlation), opcode), 0);
    if (stamp) at = put64(slab, put64(slab, put64(slab, at, stamp.session), stamp.seq), stamp.lowest);
    if (database !== undefined) slab[at++] = database;
    at = put32(slab, at, words.length);
    for (const word of words) {
      const length = typeof word === "string" ? putText(slab, at + 4, word) : word.copy(slab, at + 4);
      at = put32(slab, at, length) + length;
    }
    put32(slab, start + 4, at - start - HEADER_BYTES);
    put32(slab, start + CRC_AT, crc32(slab.subarray(start, at)));
    this.#end = at;
  }

  take(): Buffer {
    const frames = this.#slab.subarray(this.#start, this.#end);
    this.#start = this.#end;
    if (this.#slab.length > 2 * SLAB_BYTES) [this.#slab, this.#start, this.#end] = [EMPTY, 0, 0];
    return frames;
  }

  #reserve(bytes: number): Buffer {
    if (this.#end + bytes > this.#slab.length) {
      const slab = Buffer.allocUnsafeSlow(this.length + Math.max(bytes, SLAB_BYTES));
      this.#end = this.#slab.copy(slab, 0, this.#start, this.#end);
      this.#start = 0;
      this.#slab = slab;
    }
    return this.#slab;
  }
}

function put32(bytes: Buffer, at: number, value: number): number {
  bytes[at] = value;
  bytes[at + 1] = value >>> 8;
  bytes[at + 2] = value >>> 16;
  bytes[at + 3] = value >>> 24;
  return at + 4;
}

function get32(bytes: Buffer, at: number): number {
  return bytes[at]! | (bytes[at + 1]! << 8) | (bytes[at + 2]! << 16) | (bytes[at + 3]! << 24);
}

function put64(bytes: Buffer, at: number, value: number | bigint): number {
  if (typeof value === "bigint") return bytes.writeBigUInt64LE(BigInt.asUintN(64, value), at);
  return put32(bytes, put32(bytes, at, value), Math.floor(value / HIGH));
}

/** Returns the number of bytes. */
function putText(bytes: Buffer, at: number, text: string): number {
  if (text.length > SHORT_TEXT) return bytes.write(text, at);
  for (let index = 0; index < text.length; index++) {
    const code = text.charCodeAt(index);
    if (code > 0x7f) return bytes.write(text, at);
    bytes[at + index] = code;
  }
  return text.length;
}

/** A node with too many clients answers with a line of text, and its admin port with HTTP. */
function notAFrame(text: string): FrameError {
  if (text.startsWith("HTTP/")) {
    const statusLine = text.split("\r\n")[0];
    const advice = "this port speaks HTTP; give the client port of a node";
    return new FrameError(`the reply is not a Quorate frame: ${JSON.stringify(statusLine)}; ${advice}`);
  }
  return new FrameError(`the reply is not a Quorate frame: ${JSON.stringify(text)}`);
}

/** Splits the bytes of one connection into frames. It copies them, so a socket can reuse its buffer. */
export class FrameReader {
  #bytes: Buffer = EMPTY;
  #at = 0;
  #end = 0;
  #frameEnd = 0;
  #view: DataView | undefined;
  #isDelivery = false;
  /** The length of the next frame, if only a part of it has come. */
  #awaited = 0;

  push(data: Uint8Array): void {
    if (this.#end + data.length > this.#bytes.length) {
      const length = this.#end - this.#at + data.length;
      // The last part of a large frame may come together with the next frames.
      const room = this.#awaited > length ? this.#awaited + Math.min(this.#awaited, READ_BYTES) : length;
      const bytes = Buffer.allocUnsafe(room);
      this.#end = this.#at === this.#end ? 0 : this.#bytes.copy(bytes, 0, this.#at, this.#end);
      this.#at = 0;
      this.#bytes = bytes;
    }
    this.#bytes.set(data, this.#end);
    this.#end += data.length;
  }

  /** Returns the next frame, if it is complete. */
  next(): Frame | undefined {
    const bytes = this.#bytes;
    const start = this.#at;
    if (start === this.#end) {
      this.#bytes = EMPTY;
      this.#at = this.#end = 0;
      return undefined;
    }
    if (bytes[start] !== MAGIC)
      throw notAFrame(bytes.toString("utf8", start, Math.min(start + 100, this.#end)));
    if (this.#end - start < HEADER_BYTES) return undefined;
    const end = start + HEADER_BYTES + bodyLength(bytes, start);
    this.#awaited = end > this.#end ? end - start : 0;
    if (this.#awaited > 0) return undefined;
    const crc = bytes.readUInt32LE(start + CRC_AT);
    put32(bytes, start + CRC_AT, 0);
    if (crc !== crc32(bytes.subarray(start, end)))
      throw new FrameError("the checksum of a frame does not match");
    this.#at = start + HEADER_BYTES;
    this.#frameEnd = end;
    const reply = this.#reply(0);
    this.#view = undefined;
    if (this.#at !== end) throw new FrameError("a reply does not have the length of its frame");
    const correlation = bytes.readUInt32LE(start + 8) + bytes.readUInt32LE(start + 12) * HIGH;
    const kind = bytes[start + 2]!;
    return kind === ERROR
      ? { kind: REPLY, correlation, reply: errorOf(reply) }
      : { kind, correlation, reply };
  }

  #reply(depth: number): RawReply {
    const bytes = this.#bytes;
    const tag = bytes[this.#skip(1)];
    switch (tag) {
      case 0:
        return null;
      case 1:
        return STATUSES[bytes[this.#skip(1)]!] ?? malformed();
      case 2: {
        const at = this.#skip(8);
        const number = get32(bytes, at + 4) * HIGH + (get32(bytes, at) >>> 0);
        return Number.isSafeInteger(number) ? number : bytes.readBigInt64LE(at);
      }
      case 3:
        return this.#string();
      case 4: {
        const code = bytes[this.#skip(1)]!;
        return refusal(CODES[code] ?? `CODE${code}`, this.#string().toString());
      }
      case 5:
        return this.#list(depth);
      case 6:
        return this.#map(depth);
      default:
        return malformed();
    }
  }

  #string(): Buffer {
    const length = get32(this.#bytes, this.#skip(4)) >>> 0;
    return this.#bytes.subarray(this.#skip(length), this.#at);
  }

  #length(depth: number): number {
    return depth >= DEPTH_MAX ? malformed() : get32(this.#bytes, this.#skip(4)) >>> 0;
  }

  #list(depth: number): RawReply[] {
    const list: RawReply[] = [];
    for (let left = this.#length(depth); left > 0; left--) list.push(this.#reply(depth + 1));
    return list;
  }

  #map(depth: number): RawReply {
    const length = this.#length(depth);
    const delivery = length >= DELIVERY_FIELDS && this.#delivery(depth + 1);
    const map: Record<string, RawReply> = delivery || {};
    for (let index = delivery ? DELIVERY_FIELDS : 0; index < length; index++) {
      if (delivery && this.#skipName(SALT)) {
        map.salt = this.#reply(depth + 1);
        continue;
      }
      const field = (this.#reply(depth + 1) ?? malformed()) as Word;
      const name = Buffer.isBuffer(field) ? nameText(field) : String(field);
      addField(map, name, this.#reply(depth + 1));
    }
    return map;
  }

  /** Reads the first fields of FETCH FULL, several times quicker than `#map`. Others give nothing. */
  #delivery(depth: number): Record<string, RawReply> | undefined {
    const start = this.#at;
    this.#isDelivery = true;
    const map = {
      id: this.#field(NAMES.id, depth),
      attempt: this.#field(NAMES.attempt, depth),
      failures: this.#field(NAMES.failures, depth),
      max_deliver: this.#field(NAMES.max_deliver, depth),
      first_id: this.#field(NAMES.first_id, depth),
      age: this.#field(NAMES.age, depth),
      key: this.#field(NAMES.key, depth),
      headers: this.#field(NAMES.headers, depth),
      body: this.#field(NAMES.body, depth),
    };
    if (this.#isDelivery) return map;
    this.#at = start;
    return undefined;
  }

  #field(name: EncodedName, depth: number): RawReply {
    this.#isDelivery &&= this.#skipName(name);
    return this.#isDelivery ? this.#reply(depth) : null;
  }

  /** Returns whether the name comes next. */
  #skipName(name: EncodedName): boolean {
    const at = this.#at;
    const view = (this.#view ??= new DataView(this.#bytes.buffer, this.#bytes.byteOffset));
    if (at + name.length > this.#frameEnd || !name.isAt(view, at)) return false;
    this.#at = at + name.length;
    return true;
  }

  /** Returns the position of the skipped bytes. */
  #skip(count: number): number {
    this.#at += count;
    return this.#at > this.#frameEnd ? malformed() : this.#at - count;
  }
}

function bodyLength(bytes: Buffer, start: number): number {
  const kind = bytes[start + 2]!;
  const length = bytes.readUInt32LE(start + 4);
  const unused = bytes[start + 3]! | bytes.readUInt16LE(start + 18);
  if (bytes[start + 1] !== VERSION || kind < REPLY || kind > ERROR || unused || length > REPLY_BYTES_MAX) {
    throw new FrameError(
      `a frame has the invalid header ${bytes.toString("hex", start, start + HEADER_BYTES)}`,
    );
  }
  return length;
}

function errorOf(fields: RawReply): RefusedError {
  const { code, text, cause, command } = (fields ?? {}) as Record<string, Buffer | number | null | undefined>;
  if (!code || !text) malformed();
  return refusalWith(String(code), String(text), cause?.toString(), Number(command));
}

function malformed(): never {
  throw new FrameError("a reply is malformed");
}
