// The URL of a cluster: `quorates://user:password@host1,host2:7411/3?prefer=first`.
//
// Invariant: no error quotes a part of a URL. In a malformed one, any part may be the password.

import { BlockList, isIP, isIPv6 } from "node:net";
import { messageOf, UsageError } from "../errors.js";

export const DATABASES = 16;

export interface Address {
  host: string;
  port: number;
  /** The host and the port, for messages. */
  label: string;
}

type Preference = "automatic" | "leader" | "first";

const PREFERENCES = new Map<string, Preference>([
  ["prefer=leader", "leader"],
  ["prefer=first", "first"],
]);

export interface Url {
  addresses: Address[];
  isTls: boolean;
  login: [user: Buffer, password: Buffer] | undefined;
  database: number;
  /** Without the option, a client prefers the leader if the cluster has one shard. */
  prefer: Preference;
  allowsPlainLogin: boolean;
}

const LOCAL = new BlockList();
LOCAL.addSubnet("127.0.0.0", 8);
LOCAL.addAddress("0.0.0.0");
LOCAL.addSubnet("::", 127, "ipv6");

/** Resolves no name, because its answer may change before the connection. */
function isLocal({ host }: Address): boolean {
  return isIP(host) ? LOCAL.check(host, isIPv6(host) ? "ipv6" : "ipv4") : host.toLowerCase() === "localhost";
}

export function checkLoginWithoutTls(url: Url): void {
  if (!url.login || url.allowsPlainLogin || url.addresses.every(isLocal)) return;
  const advice = "use quorates:// for TLS, or add ?tls=off to the URL if the network is safe";
  throw new UsageError(`the password would go to another machine in plain text; ${advice}`);
}

/** `source` says in an error where the text comes from. */
export function parseUrl(text: string, source = "the URL"): Url {
  try {
    if (!text.isWellFormed()) throw new Error("it has half of a surrogate pair");
    return parse(text.trim());
  } catch (fault) {
    const advice = "write quorates://user:password@host1,host2:7411";
    throw new UsageError(`${source} is invalid: ${messageOf(fault)}; ${advice}`);
  }
}

function parse(text: string): Url {
  // The last `@` ends the login, so that a password may contain `@` and `/` unescaped.
  const parts = /^(quorate|redis)(s?):\/\/(?:(.*)@)?([^/?#]*)([^?]*)(?:\?(.*))?$/is.exec(text);
  if (!parts) throw new Error("it must begin with quorate://, or quorates:// for TLS");
  const [, scheme = "", tls, login, hosts = "", path = "", query] = parts;
  const options = query?.split("&") ?? [];
  const unknown = options.filter((option) => !PREFERENCES.has(option) && option !== "tls=off");
  if (unknown.some((option) => /^prefer(=|$)/.test(option))) {
    throw new Error("its option prefer must be leader or first");
  }
  const database = Number(path.slice(1));
  if (unknown.length > 0 || !/^(\/(1?\d)?)?$/.test(path) || database >= DATABASES) {
    throw new Error(
      "it may have no options but ?prefer and ?tls=off, and no path but a database from /0 to /15",
    );
  }
  const allowsPlainLogin = options.includes("tls=off");
  if (tls && allowsPlainLogin) throw new Error("its scheme asks for TLS, but it has the option tls=off");
  const port = scheme.toLowerCase() === "redis" ? 6379 : 7411;
  return {
    addresses: hosts.split(",").map((host, index) => parseAddress(host.trim(), port, index + 1)),
    isTls: tls !== "",
    login: login === undefined ? undefined : parseLogin(login),
    database,
    prefer: options.flatMap((option) => PREFERENCES.get(option) ?? []).at(-1) ?? "automatic",
    allowsPlainLogin,
  };
}

function parseLogin(text: string): [Buffer, Buffer] {
  const [, user, password] = /^([^:]*):(.+)$/s.exec(text) ?? [];
  if (password === undefined) throw new Error("it has a login without a password");
  return [unescaped(user || "default"), unescaped(password)];
}

/** Unlike `decodeURIComponent`, it accepts a lone `%`, and bytes that are not UTF-8. */
function unescaped(text: string): Buffer {
  const parts = text.split(/%([0-9a-f]{2})/i);
  return Buffer.concat(parts.map((part, index) => Buffer.from(part, index % 2 ? "hex" : "utf8")));
}

function parseAddress(text: string, defaultPort: number, number: number): Address {
  const subject = `its address number ${number}`;
  const [, written = "", suffix = ""] = /^(\[[^\]]*\]?|[^:]*)(.*)$/s.exec(text) ?? [];
  if (suffix.split(":").length > 2) {
    throw new Error(`${subject} has several colons (an IPv6 address needs brackets: [::1]:7411)`);
  }
  const host = written.replace(/^\[(.*)\]$/, "$1");
  if (!(host === written ? /^[\w.-]+$/.test(host) : isIPv6(host))) {
    throw new Error(`${subject} has no host name or IP address`);
  }
  const port = suffix ? Number(/^:(\d{1,5})$/.exec(suffix)?.[1]) : defaultPort;
  if (!(port > 0 && port < 65536))
    throw new Error(`${subject} has a port that is not a number from 1 to 65535`);
  return { host, port, label: `${written}:${port}` };
}
