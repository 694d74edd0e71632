/**
 * A real node for the tests of an application.
 * @packageDocumentation
 */

/// <reference lib="esnext.disposable" preserve="true" />

import { spawn } from "node:child_process";
import { once } from "node:events";
import { existsSync, statSync } from "node:fs";
import { mkdtemp } from "node:fs/promises";
import type { Socket } from "node:net";
import { tmpdir } from "node:os";
import { delimiter, dirname, join } from "node:path";
import { checkPlainOptions } from "./arguments.js";
import { UsageError } from "./errors.js";

const START_WITHIN_MS = 60_000;
// The input of the shell ends with this process, also after a kill that no handler can see.
const GUARD = '"$@" & exec 2>&-; read -r _; kill -9 $!; wait; rm -rf "$DATA"';

/** A node that `startNode` has started. */
export interface TestNode extends AsyncDisposable {
  /** For `connect`, or for the variable QUORATE_URL. Append `/1` for database 1. */
  readonly url: string;
  /** Ends the node and deletes its data. The end of this process does the same. */
  stop(): Promise<void>;
}

/**
 * Starts an empty node on free ports of 127.0.0.1. It does not keep the process alive.
 *
 * The program is `server`, else QUORATE_SERVER_BINARY, else `quorate-server` in the PATH or in
 * a `.venv` or `venv` in or above the working directory.
 */
export async function startNode(options: { server?: string | undefined } = {}): Promise<TestNode> {
  checkPlainOptions(options);
  const server = options.server ?? (process.env.QUORATE_SERVER_BINARY || findServer());
  const directory = await mkdtemp(join(tmpdir(), "quorate-"));
  const ports = ["listen", "peer-listen", "admin-listen"].map((name) => `--${name}=127.0.0.1:0`);
  // The node would take these variables as its settings.
  const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith("QUORATE_"));
  const guard = spawn("/bin/sh", ["-c", GUARD, "sh", server, `--data-dir=${directory}`, ...ports], {
    env: { ...Object.fromEntries(inherited), DATA: directory },
    stdio: ["pipe", "ignore", "pipe"],
    detached: true,
  });
  await once(guard, "spawn");
  const ended = once(guard, "exit");
  const stop = async (): Promise<void> => {
    guard.ref();
    guard.stdin.destroy();
    await ended;
  };
  const { address, log } = await readStart(guard.stderr as Socket);
  if (!address) {
    await stop();
    throw new UsageError(
      `cannot start ${server}; put quorate-server into the PATH, or its path into QUORATE_SERVER_BINARY\n${log}`,
    );
  }
  for (const handle of [guard, guard.stdin as Socket, guard.stderr as Socket]) handle.unref();
  return { url: `quorate://${address}`, stop, [Symbol.asyncDispose]: stop };
}

/** Returns the bare name, unless only a Python environment has the program. */
function findServer(): string {
  const name = "quorate-server";
  if (process.env.PATH?.split(delimiter).some((directory) => existsSync(join(directory, name)))) return name;
  // The search ends at a directory such as /tmp, where any user could have put a program.
  for (let directory = process.cwd(); !(statSync(directory).mode & 0o002); directory = dirname(directory)) {
    const found = [".venv", "venv"].map((venv) => join(directory, venv, "bin", name)).find(existsSync);
    if (found) return found;
    if (directory === dirname(directory)) break;
  }
  return name;
}

/** Reads the log until the node has raised its feature level, or has failed. */
function readStart(output: Socket): Promise<{ address: string | undefined; log: string }> {
  return new Promise((resolve) => {
    let log = "";
    const finish = (address?: string): void => {
      clearTimeout(timer);
      output.off("data", read).resume();
      resolve({ address, log });
    };
    const read = (text: string): void => {
      const match = /clients (127\.0\.0\.1:\d+).*the cluster has feature level/s.exec((log += text));
      if (match) finish(match[1]);
    };
    const timer = setTimeout(finish, START_WITHIN_MS);
    output.setEncoding("utf8").on("data", read).on("end", finish);
  });
}
