// The request and the reply of RATELIMIT.

import { addOption, count, millis, word } from "./arguments.js";
import { UsageError } from "./errors.js";
import type { Key, RateLimitOptions } from "./options.js";
import type { RawReply, Word } from "./protocol/frames.js";

// A shorter period is probably meant in seconds, and would limit almost nothing.
const PERIOD_MIN_MS = 100;

/** The answer of `rateLimit`. */
export interface RateLimitResult {
  /** Whether the caller may go on. A refused call uses up nothing. */
  allowed: boolean;
  /** How many more calls with a cost of 1 would be allowed now. */
  remaining: number;
  /** The milliseconds until this call would be allowed, or 0 if it is. */
  retryAfter: number;
}

export function rateLimitWords(key: Key, limit: number, { per, cost, burst }: RateLimitOptions): Word[] {
  if (per === undefined || millis("per", per) < PERIOD_MIN_MS) {
    throw new UsageError(
      `rateLimit needs a period of at least ${PERIOD_MIN_MS} milliseconds, such as { per: 60_000 } for a minute`,
    );
  }
  const words = ["RATELIMIT", word(key), String(count("limit", limit)), `${Math.ceil(per)}ms`];
  if (cost !== undefined) addOption(words, "COST", count("cost", cost));
  if (burst !== undefined) addOption(words, "BURST", count("burst", burst));
  return words;
}

export function rateLimitResult(reply: RawReply): RateLimitResult {
  const [allowed, remaining, retryAfter] = reply as [number, number, number];
  return { allowed: allowed === 1, remaining, retryAfter };
}
