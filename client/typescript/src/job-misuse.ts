// Which calls of one delivery may run at the same time, and the reason for those that may not.
//
// A *read* is a call whose value is stored. It overlaps with anything, and does not come here.
// Spawns overlap with each other. Each other call runs alone.

const NAME_BYTES_MAX = 256;
const ONE_AT_A_TIME = "steps, waits and joins run one at a time; do not nest them, and await each";
const IN_PARALLEL = `${ONE_AT_A_TIME}: for work in parallel, use job.spawn and job.join; put a timeout inside the function of its step`;
const SEVERAL_CHILDREN = `${ONE_AT_A_TIME}: to wait for several children, use job.join(children), and then read each result`;
export const WITH_DEADLINE = `${ONE_AT_A_TIME}: for a signal with a deadline, use job.waitFor(name, { timeout })`;

/** A sleep is a wait, and the result of a child that has not ended is a join. */
export type CallKind = "step" | "wait" | "spawn" | "join";

/** Returns why `next` cannot begin now. Once a step's function has begun, it may be what makes the call. */
export function overlapFault(running: CallKind, next: CallKind, hasStepBegun: boolean): string | undefined {
  const kinds = [running, next];
  if (running === "spawn" && next === "spawn") return undefined;
  if (kinds.includes("wait") && !hasStepBegun) return WITH_DEADLINE;
  return kinds.includes("step") ? IN_PARALLEL : SEVERAL_CHILDREN;
}

export function nameFault(name: string, used: ReadonlySet<string>): string | undefined {
  if (used.has(name))
    return `the name ${JSON.stringify(name)} is used twice; in a loop, put a number into it`;
  const bytes = Buffer.byteLength(name);
  if (bytes === 0 || bytes > NAME_BYTES_MAX)
    return `a name must have 1 to ${NAME_BYTES_MAX} bytes, not ${bytes}`;
  // Otherwise the name would not be found among the stored ones.
  return Buffer.from(name).toString() === name ? undefined : "a name must not have half of a surrogate pair";
}
