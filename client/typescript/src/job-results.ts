// The commands that store the result and the progress of a job.

import { encodeValue, keyOf, lifetimeOf, RESULT_HEADER } from "./job-format.js";
import type { Row } from "./messages.js";
import type { Word } from "./protocol/frames.js";

interface Delivered {
  readonly job: { readonly topic: string; readonly assumedFirstId: number };
  readonly row: Row;
}

/** A dead letter keeps the header, but what its handler returns is not the result of the job. */
export function isSubmitted({ row }: Delivered): boolean {
  return (row.headers?.[RESULT_HEADER] ?? row.parent) !== undefined && row.topic === undefined;
}

export function setWords({ job, row }: Delivered, kind: "result" | "progress", value: unknown): Word[] {
  const key = keyOf(job.topic, kind, job.assumedFirstId);
  return ["SET", key, encodeValue(value), "PX", lifetimeOf(row.headers?.[RESULT_HEADER])];
}

/** With several groups, the first result stays. */
export function resultWords(lease: Delivered, value: unknown): Word[] {
  return [...setWords(lease, "result", value), "NX"];
}
