// The request of `configureTopic`.

import { addHistory, addLifetime, addLimit, addOption, addRate, addTime, millis, text } from "./arguments.js";
import { UsageError } from "./errors.js";
import type { TopicOptions } from "./options.js";
import type { Word } from "./protocol/frames.js";

/** Returns QSET, or nothing if no option changes anything. */
export function topicWords(topic: string, options: TopicOptions): Word[] | undefined {
  const words = ["QSET", text("topic", topic)];
  addOption(words, "MAXDELIVER", options.maxFailures);
  addOption(words, "DLQ", options.deadLetters);
  addOption(words, "MAXLEN", options.maxLength);
  addOption(words, "KEYLIMIT", options.keyLimit);
  addTime(words, "DEDUP", "dedup", options.dedup);
  addTime(words, "LEASE", "lease", options.lease);
  if (options.backoff !== undefined) {
    if (!Array.isArray(options.backoff)) throw new TypeError("backoff must be an array of milliseconds");
    // The cluster takes 0 for "not set", and a worker would then choose its own delays.
    const delays = options.backoff.map((delay: number) => String(millis("backoff", delay) || 1));
    words.push("BACKOFF", ...(delays.length > 0 ? delays : ["0"]));
  }
  addHistory(words, options.history);
  addRate(words, options.rate);
  addLimit(words, "MAXLEASED", "maxLeased", options.maxLeased);
  if (![undefined, "drop", "dead"].includes(options.onExpiry)) {
    throw new UsageError('onExpiry must be "drop" or "dead"');
  }
  addOption(words, "ONEXPIRY", options.onExpiry);
  addLimit(words, "MAXCRASHES", "maxCrashes", options.maxCrashes);
  addLifetime(words, "DEADTTL", "deadTtl", options.deadTtl);
  return words.length > 2 ? words : undefined;
}
