// The ways in which a delivery can end, and the answer that the cluster gets for each.

import type { NackOptions } from "../../options.js";

const LOST_LOCK_PAUSE_MS = 1000;
const BACKOFF_MAX_MS = 300_000;

export interface Nack extends NackOptions {
  /** The cluster chooses the delay. */
  backoff?: boolean;
}

export interface Facts extends Pick<Nack, "reason" | "delay"> {
  attempt: number;
  isDeadLetter: boolean;
  /** From 0 to 1, for jitter. */
  random: number;
}

const NACKS = {
  done: () => undefined,
  committed: () => undefined,
  waiting: () => undefined,
  lost: () => undefined,
  returned: () => ({ keep: true }),
  postponed: ({ delay }) => ({ keep: true, delay }),
  lock_lost: ({ random }) => ({ keep: true, delay: withJitter(LOST_LOCK_PAUSE_MS, random) }),
  lock_busy: ({ delay, reason }) => ({ keep: true, delay, reason }),
  // A temporary refusal must not turn healthy jobs into dead letters.
  no_room: ({ attempt, random, reason }) => ({
    keep: true,
    delay: doubledDelay(attempt - 1, random),
    reason,
  }),
  retry: ({ delay, reason }) => ({ delay, reason }),
  failed: ({ reason }) => ({ backoff: true, reason }),
  // A dead letter cannot become one again.
  rejected: ({ isDeadLetter, reason }) => (isDeadLetter ? { backoff: true, reason } : { dead: true, reason }),
} satisfies Record<string, (facts: Facts) => Nack | undefined>;

export type OutcomeKind = keyof typeof NACKS;

export interface Outcome {
  /** Only "done" needs an ACK, because a commit includes its own. */
  readonly kind: OutcomeKind;
  /** Why the job is not done. The listeners of `Job.onOutcome` get it. */
  readonly error?: unknown;
  readonly nack?: Nack;
  warning?: readonly [message: string, cause?: unknown];
}

export function nackFor(kind: OutcomeKind, facts: Facts): Nack | undefined {
  return NACKS[kind](facts);
}

export function isFailure(outcome: Outcome | undefined): boolean {
  return outcome?.nack !== undefined && !outcome.nack.keep;
}

/** Returns whether the worker returns the job for a reason of its own, which says nothing about the job. */
export function isWorkersNack(outcome: Outcome): boolean {
  return outcome.nack?.keep === true && outcome.kind !== "postponed";
}

export function failsForGood(outcome: Outcome, isLastAttempt: boolean): boolean {
  return isFailure(outcome) && (outcome.nack?.dead || isLastAttempt);
}

export function doubledDelay(times: number, random: number): number {
  return Math.min(withJitter(1000 * 2 ** times, random), BACKOFF_MAX_MS);
}

/** Adds up to a quarter, so that jobs that end together do not return together. */
export function withJitter(delay: number, random: number): number {
  return delay * (1 + random / 4);
}
