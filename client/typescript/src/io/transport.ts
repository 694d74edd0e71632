// The channels of one client, with promises for their requests.
//
// The client is *busy* while it has a request, a lock or a worker. Only then does it keep the
// process alive.

import { ClosedError, type QuorateError, UnavailableError } from "../errors.js";
import type { ClientOptions } from "../options.js";
import { Brake } from "../protocol/brake.js";
import { Channel, type Listener } from "../protocol/channel.js";
import type { RawReply } from "../protocol/frames.js";
import { LeaderWatch } from "../protocol/leader-watch.js";
import type { Host } from "../protocol/ports.js";
import type { Request } from "../protocol/request.js";
import type { Url } from "../protocol/url.js";
import { after, Bell, nextTurn, now, onAbort, TIMER_MAX_MS } from "./time.js";

// It is longer than an election on slow links.
export const SETTLE_WITHIN_MS = 5000;
export const WITHDRAWN = "the request was withdrawn";

type OnWarning = NonNullable<ClientOptions["onWarning"]>;

const inUse = new Set<Channel>();

// A socket writes a few bytes at once, so this works although the event loop has ended.
function closeSessionsAtExit(): void {
  for (const channel of inUse) channel.closeSessions();
}

export function warnOnConsole(message: string, cause?: unknown): void {
  console.warn("quorate: %s", message, ...(cause === undefined ? [] : [cause]));
}

function errorOnConsole(message: string, cause?: unknown): void {
  console.error("quorate: %s", message, cause);
}

export class Transport {
  /** From now on, only requests that return a lock or a message are sent. */
  isClosing = false;
  readonly listeners = new Set<Partial<Listener>>();
  /** The default time limit of a request. */
  readonly timeout: number;
  /** Clients with the same text use the same cluster. */
  readonly cluster: string;
  /** Clients with the same text also have the same user. */
  readonly account: string;
  readonly #url: Url;
  readonly #host: Host;
  readonly #onWarning: OnWarning;
  readonly #waitBrake = new Brake();
  readonly #channels: Channel[] = [];
  readonly #idle = new Bell();
  #leaderWatch: LeaderWatch | undefined;
  #keepAlive: NodeJS.Timeout | undefined;
  #holds = 0;
  #isClosed = false;

  constructor(url: Url, host: Host, timeout: number, onWarning: OnWarning) {
    this.#url = url;
    this.cluster = url.addresses
      .map(({ label }) => label)
      .sort()
      .join();
    this.account = `${url.login?.[0].toString("hex")}@${this.cluster}`;
    this.#host = host;
    this.timeout = timeout;
    this.#onWarning = onWarning;
  }

  get database(): number {
    return this.#url.database;
  }

  /** The number of shards; 1 before the first write. */
  get shards(): number {
    return this.#channels[0]?.shards ?? 1;
  }

  /** Returns the reply. The time that the command may wait is added to `timeout`. */
  send(request: Request, timeout = this.timeout, signal?: AbortSignal): Promise<RawReply> {
    if (this.isClosing) return raiseClosed();
    return this.cleanUp(request, timeout, signal);
  }

  /** Like `send`, for a request that returns a lock or a message. `close` waits for it. */
  cleanUp(request: Request, timeout = this.timeout, signal?: AbortSignal): Promise<RawReply> {
    if (this.#isClosed) return raiseClosed();
    return new Promise((resolve, reject) => {
      signal?.throwIfAborted();
      const unlisten =
        signal &&
        onAbort(signal, () => {
          reject(signal.reason as Error);
          request.onDone = finish;
          this.abandon(request);
        });
      const finish = (): void => {
        unlisten?.();
        if (request.isSent && request.undo) request.settled = this.#settle(request);
        this.release();
      };
      request.onDone = () => {
        finish();
        resolve(request.error ? raise(request.error) : request.reply);
      };
      this.hold();
      request.waitUntil = now() + request.wait;
      request.deadline = request.waitUntil + timeout;
      this.#channelFor(request).submit(request);
    });
  }

  /** Returns the channel for a request that does not make the client busy. */
  backgroundChannel(request: Request): Channel {
    if (this.isClosing) throw new ClosedError();
    return this.#channelFor(request);
  }

  /** Ends a request at once, and cancels its wait. A late reply goes to its `undo`. */
  abandon(request: Request): void {
    const error = new UnavailableError(WITHDRAWN);
    for (const channel of this.#channels) channel.abandon(request, error);
  }

  /** Makes the client busy until `release`. */
  hold(): void {
    if (this.#holds++ > 0 || this.#isClosed) return;
    (this.#keepAlive ??= setInterval(() => undefined, TIMER_MAX_MS)).ref();
  }

  release(): void {
    if (--this.#holds > 0) return;
    this.#keepAlive?.unref();
    this.#idle.ring();
  }

  /**
   * Reports trouble that no caller learns of. The user's function runs outside of the protocol, and
   * its failure does not end the process.
   */
  warn(message: string, cause?: unknown, isError = false): void {
    const onConsole = isError ? errorOnConsole : warnOnConsole;
    const onWarning = this.#onWarning === warnOnConsole ? onConsole : this.#onWarning;
    // A function such as `console.warn` would print a level that it has not asked for.
    const takesLevel = onWarning.length >= 2;
    const level = isError ? "error" : "warn";
    Promise.resolve()
      .then(() => (takesLevel ? onWarning(message, cause, level) : onWarning(message, cause)))
      .catch((failure) => {
        onConsole(message, cause);
        warnOnConsole("onWarning has failed", failure);
      });
  }

  /** Ends the calls that wait in the cluster, and gives the others a moment. */
  async close(): Promise<void> {
    this.isClosing = true;
    for (const channel of this.#channels) channel.abandonWaits(new ClosedError());
    await this.#idle.until(() => this.#holds === 0, after(SETTLE_WITHIN_MS));
    this.#isClosed = true;
    clearInterval(this.#keepAlive);
    this.#leaderWatch?.close();
    for (const channel of this.#channels) {
      channel.close();
      inUse.delete(channel);
    }
    if (inUse.size === 0) process.off("exit", closeSessionsAtExit);
  }

  /** Keeps the client busy, so that it can give back what an abandoned request has got. */
  async #settle(request: Request): Promise<boolean> {
    let timer: NodeJS.Timeout | undefined;
    this.hold();
    const isKnown = await new Promise<boolean>((resolve) => {
      request.onSettled = resolve;
      timer = setTimeout(resolve, SETTLE_WITHIN_MS, false);
    });
    clearTimeout(timer);
    this.release();
    return isKnown;
  }

  #channelFor(request: Request): Channel {
    const found = request.wait ? this.#channels.find((each) => each.hasRoomForWait) : this.#channels[0];
    const channel = found ?? this.#addChannel();
    this.#leaderWatch?.before(request);
    return channel;
  }

  #addChannel(): Channel {
    const toAll: Listener = {
      onPush: (push) => this.listeners.forEach((listener) => listener.onPush?.(push)),
      onDisconnect: (why) => {
        if (this.#holds > 0 && !this.isClosing) this.warn(`lost the connection to ${why}`);
        this.listeners.forEach((listener) => listener.onDisconnect?.(why));
      },
    };
    const channel = new Channel(this.#url, this.#host, toAll, this.#waitBrake);
    this.#channels.push(channel);
    if (channel.seeksLeader) this.#leaderWatch ??= new LeaderWatch(this.#url, this.#host, channel);
    if (inUse.size === 0) process.on("exit", closeSessionsAtExit);
    inUse.add(channel);
    return channel;
  }
}

/** Without a turn, a loop that repeats its call after each error would stop the event loop for ever. */
async function raiseClosed(): Promise<never> {
  await nextTurn();
  throw new ClosedError();
}

/** Throws the error with the stack of the code that awaits it, instead of that of a socket. */
async function raise(error: QuorateError): Promise<never> {
  await Promise.resolve();
  await Promise.resolve();
  Error.captureStackTrace(error, raise);
  throw error;
}
