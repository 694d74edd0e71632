// Gives the protocol its sockets, with or without TLS. They do not keep the process alive.

import { X509Certificate } from "node:crypto";
import { lookup } from "node:dns";
import { readFileSync } from "node:fs";
import * as net from "node:net";
import * as tls from "node:tls";
import { AuthError, messageOf, type QuorateError, UnavailableError, UsageError } from "../errors.js";
import { READ_BYTES } from "../protocol/frames.js";
import type { Alarm, Host, Receiver, Wire } from "../protocol/ports.js";
import type { Address } from "../protocol/url.js";
import { now, TimerAlarm } from "./time.js";

// A large write goes out in parts, and the end of each shows that the node is alive.
const PART_BYTES = 128 << 10;
const PEM_START = "-----BEGIN";
const ATTEMPT_MS = 1000;
const FLUSH_WITHIN_MS = 1000;
// All sockets without TLS read into this, which saves an allocation and a stream for each read.
const readBuffer = Buffer.allocUnsafeSlow(READ_BYTES);

export class SocketHost implements Host {
  readonly now = now;
  readonly #isTls: boolean;
  readonly #caFile: string | URL | undefined;
  #ca: string | undefined;

  constructor(isTls: boolean, ca: Buffer | undefined, caFile: string | URL | undefined) {
    this.#isTls = isTls || ca !== undefined || caFile !== undefined;
    this.#caFile = caFile;
    try {
      const pem = caFile === undefined ? ca : readFileSync(caFile);
      if (pem !== undefined) this.#ca = checked(pem);
    } catch (error) {
      const source = caFile === undefined ? "the option ca" : `the CA file ${JSON.stringify(caFile)}`;
      throw new UsageError(`cannot read a certificate from ${source}: ${messageOf(error)}`);
    }
  }

  alarm(callback: () => void): Alarm {
    return new TimerAlarm(callback);
  }

  defer(callback: () => void): void {
    process.nextTick(callback);
  }

  dial({ host, port }: Address, turn: number, receiver: Receiver): Wire {
    const options = {
      host,
      port,
      lookup: rotatingLookup(turn),
      autoSelectFamily: true,
      autoSelectFamilyAttemptTimeout: ATTEMPT_MS,
    };
    if (!this.#isTls) {
      const callback = (length: number): boolean => {
        wire.receive(readBuffer.subarray(0, length));
        return true;
      };
      const plain = net.connect({ ...options, onread: { buffer: readBuffer, callback } });
      const wire = new SocketWire(plain, plain, receiver);
      return wire;
    }
    const tcp = net.connect(options).unref();
    try {
      // The secret of the cluster may be rotated while this client runs.
      if (this.#caFile !== undefined) this.#ca = checked(readFileSync(this.#caFile));
    } catch {
      // The file is being replaced. Its last content is still good.
    }
    const servername = net.isIP(host) ? undefined : host;
    const socket = tls.connect({ socket: tcp, host, ca: this.#ca, servername, rejectUnauthorized: true });
    return new SocketWire(tcp, socket, receiver);
  }
}

/** Editors on Windows begin a file with a byte order mark, which the decoder drops. */
function checked(bytes: Buffer): string {
  const mark = bytes.toString("hex", 0, 2);
  const pem = new TextDecoder(mark === "fffe" ? "utf-16le" : mark === "feff" ? "utf-16be" : "utf-8").decode(
    bytes,
  );
  if (pem.replaceAll("\0", "").includes(PEM_START) && !pem.includes(PEM_START))
    throw new Error("its encoding seems to be UTF-16 or UTF-32; save it as UTF-8");
  // Node.js would ignore a text that has no certificate.
  new X509Certificate(pem);
  return pem;
}

/** If one name stands for all nodes, each attempt begins with another one. */
function rotatingLookup(turn: number): net.LookupFunction {
  return (host, options, callback) => {
    lookup(host, { ...options, all: true }, (error, found) => {
      if (error) return callback(error, []);
      const first = turn % found.length;
      callback(null, [...found.slice(first), ...found.slice(0, first)]);
    });
  };
}

class SocketWire implements Wire {
  /** The socket below TLS, if that is used. Only it can send a reset. */
  readonly #tcp: net.Socket;
  readonly #socket: net.Socket;
  #receiver: Receiver | undefined;
  #isOpen = false;
  /** What waits behind a large write. */
  #parts: Buffer[] = [];
  #partsBytes = 0;

  constructor(tcp: net.Socket, socket: net.Socket, receiver: Receiver) {
    this.#tcp = tcp;
    this.#socket = socket.unref();
    this.#receiver = receiver;
    socket.once(socket === tcp ? "connect" : "secureConnect", () => {
      this.#isOpen = true;
      socket.setNoDelay(true);
      this.#receiver?.wireOpened();
    });
    socket.on("data", (data: Buffer) => this.receive(data));
    socket.on("drain", () => {
      this.#writeParts();
      this.#receiver?.wireProgressed();
    });
    socket.on("error", (error) => this.#receiver?.wireFailed(this.#explain(error)));
    socket.on("end", () =>
      this.#receiver?.wireFailed(new UnavailableError("the node closed the connection")),
    );
  }

  get backlog(): number {
    return this.#socket.writableLength + this.#partsBytes;
  }

  receive(data: Buffer): void {
    this.#receiver?.wireReceived(data);
  }

  write(data: Buffer): void {
    if (data.length <= PART_BYTES && this.#parts.length === 0) {
      this.#socket.write(data);
      return;
    }
    for (let at = 0; at < data.length; at += PART_BYTES) this.#parts.push(data.subarray(at, at + PART_BYTES));
    this.#partsBytes += data.length;
    this.#writeParts();
  }

  close(flush: boolean): void {
    this.#receiver = undefined;
    this.#parts = [];
    if (flush && this.#isOpen) {
      this.#socket.end();
      setTimeout(() => this.#socket.destroy(), FLUSH_WITHIN_MS).unref();
    } else {
      // A node that finds a reset does not execute a LOCK or FETCH that it reads late.
      if (this.#isOpen && this.#socket.writable && !this.#tcp.destroyed) this.#tcp.resetAndDestroy();
      this.#socket.destroy();
    }
  }

  #writeParts(): void {
    for (let part; !this.#socket.writableNeedDrain && (part = this.#parts.shift());) {
      this.#partsBytes -= part.length;
      this.#socket.write(part);
    }
  }

  #explain(error: NodeJS.ErrnoException): QuorateError {
    const socket = this.#socket;
    if (socket instanceof tls.TLSSocket && !this.#isOpen) {
      if (socket.authorizationError) {
        const advice = "pass the cluster's ca.pem as caFile, and use a host name from the certificate";
        return new AuthError(`its certificate is refused (${error.message}); ${advice}`, "NOAUTH");
      }
      if (error.code?.startsWith("ERR_SSL") || error.code === "EPROTO") {
        return new AuthError(`TLS failed (${error.code}); a node without a secret has no TLS`, "NOAUTH");
      }
    }
    const causes: unknown[] = error instanceof AggregateError ? error.errors : [error];
    return new UnavailableError(causes.map(messageOf).join(", "));
  }
}
