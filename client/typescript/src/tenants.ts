// The limits of tenants, and the replies to QTENANTS.

import { addLimit, addRate, flag, text, word } from "./arguments.js";
import type { TenantOptions, Value } from "./options.js";
import type { RawReply, Word } from "./protocol/frames.js";
import { nameText } from "./text.js";

/** A tenant of a topic, in one consumer group. A limit that does not apply is null. */
export interface TenantInfo {
  /** Its name. */
  tenant: string;
  /** The number of its ready jobs, also of those that are held back. */
  ready: number;
  /** The number of its delayed jobs. */
  delayed: number;
  /** The number of its jobs that workers have. */
  leased: number;
  /** For how many milliseconds its oldest ready job has been ready, if that is known. */
  age: number | null;
  /** Its own rate, or else the default. */
  rate: [deliveries: number, milliseconds: number] | null;
  /** Its own limit of leased jobs, or else the default. */
  maxLeased: number | null;
  /** Its own limit of jobs, or else the default. */
  maxLength: number | null;
  /** `"pause"`, `"rate"` or `"maxleased"` while it gets no further delivery. */
  heldBy: string | null;
}

type Row = Pick<TenantInfo, "ready" | "delayed" | "leased" | "age" | "rate"> & {
  tenant: Buffer;
  maxleased: number | null;
  maxlen: number | null;
  held_by: Buffer | null;
};

export function tenantInfo(reply: RawReply): TenantInfo {
  const { tenant, ready, delayed, leased, age, rate, maxleased, maxlen, held_by } = reply as Row;
  const limits = { rate, maxLeased: maxleased, maxLength: maxlen };
  return {
    tenant: nameText(tenant),
    ready,
    delayed,
    leased,
    age,
    ...limits,
    heldBy: held_by?.toString() ?? null,
  };
}

/** Returns QSET, or nothing if no option changes anything. */
export function tenantWords(topic: string, tenant: Value, options: TenantOptions): Word[] | undefined {
  const start = ["QSET", text("topic", topic), "TENANT", word(tenant)];
  const words: Word[] = flag("reset", options.reset) ? ["RESET"] : [];
  addRate(words, options.rate);
  addLimit(words, "MAXLEASED", "maxLeased", options.maxLeased);
  addLimit(words, "MAXLEN", "maxLength", options.maxLength);
  return words.length > 0 ? [...start, ...words] : undefined;
}
