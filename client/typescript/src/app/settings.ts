// Checks the options of a handler, for an app or a worker.

import { count, flag, optionsCheck, positiveMillis } from "../arguments.js";
import { Source } from "../messages.js";
import type { ScheduleOptions, TopicHandlerOptions } from "../options.js";
import type { Handler, Settings, TaskSettings } from "../worker/context.js";

export const HANDLER_OPTIONS = ["concurrency", "timeLimit", "lease", "detached"] as const;
export const TOPIC_OPTIONS = ["group", "json", "resultsInHistory"] as const;

export const checkSchedule = optionsCheck<ScheduleOptions<unknown>>(
  "every",
  "cron",
  "timezone",
  "body",
  "overlap",
);

export function settingsOf(
  topic: string,
  handler: Handler,
  options: TopicHandlerOptions,
  ofTask?: TaskSettings,
): Settings {
  const lease = positiveMillis("lease", options.lease ?? 30_000);
  const limit = (what: string, time = Infinity): number =>
    time === Infinity ? time : positiveMillis(what, time);
  return {
    handler,
    lease,
    isJson: Boolean(options.json),
    resultsInHistory: flag("resultsInHistory", options.resultsInHistory),
    timeLimit: limit("timeLimit", options.timeLimit),
    lockWait: limit("lockWait", options.lockWait),
    source: new Source(topic, { ...options, lease }),
    concurrency: count("concurrency", options.concurrency ?? 1),
    ...ofTask,
  };
}
