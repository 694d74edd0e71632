// What check.js and screenshot.js share: a browser, and clients of a cluster.

import { execFileSync } from "node:child_process";
import { once } from "node:events";
import net from "node:net";
import readline from "node:readline";
import { chromium } from "playwright-core";

export function launchBrowser() {
  const executablePath = process.env.CHROMIUM ?? execFileSync("which", ["chromium"], { encoding: "utf8" }).trim();
  return chromium.launch({ executablePath, args: ["--disable-gpu", "--disable-quic"] });
}

/** A connection for inline commands. */
export class Client {
  static async connect(port) {
    const client = new Client();
    client.socket = net.connect(port, "127.0.0.1").unref().setNoDelay();
    await once(client.socket, "connect");
    client.lines = readline.createInterface({ input: client.socket })[Symbol.asyncIterator]();
    return client;
  }

  /** Sends a command, and does not wait for its reply. */
  send(command) {
    this.socket.write(`${command}\r\n`);
  }

  async line() {
    return (await this.lines.next()).value;
  }

  /** Sends the commands in one pipeline, and returns their replies of one line each. */
  async ask(...commands) {
    this.send(commands.join("\r\n"));
    const replies = [];
    while (replies.length < commands.length) replies.push(await this.line());
    return replies;
  }

  /** Sends a command whose reply may have several lines, and returns them as one text. */
  async askAll(command) {
    this.send(`${command}\r\nECHO end-of-reply`);
    const lines = [];
    while (!lines.at(-1)?.includes("end-of-reply")) lines.push(await this.line());
    return lines.slice(0, -1).join("\n");
  }

  /** Sends a command that is too long for a line, and returns the first line of its reply in RESP. */
  async askWords(words) {
    const client = await Client.connect(this.socket.remotePort);
    client.send([`*${words.length}`, ...words.flatMap((word) => [`$${Buffer.byteLength(word)}`, word])].join("\r\n"));
    return client.line().finally(() => client.socket.end());
  }

  /** Makes a dead letter in a topic without ready jobs, and returns its first id. */
  async deadLetter(topic, bodyAndOptions, reason) {
    const [id] = await this.ask(`PUB ${topic} ${bodyAndOptions}`);
    await this.askAll(`FETCH ${topic}`);
    await this.ask(`NACK ${topic} ${id} DEAD REASON ${JSON.stringify(reason)}`);
    return id;
  }
}

/** Repeats `step` with pauses until the process ends. The pauses set the rate of a load. */
export function repeat(pauseMs, step) {
  const next = () => step().then(() => setTimeout(next, pauseMs).unref(), () => {});
  next();
}

export const times = (count, make) => Array.from({ length: count }, (_, index) => make(index));
