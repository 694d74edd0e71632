// Finds the locks that stay held while a request for a lock waits, so that the cluster can see a deadlock.
//
// Invariant: a lock counts only if its block awaits the request. AsyncLocalStorage cannot tell that,
// because it also reaches the timers and promises that a block has merely started. So it only gives the
// candidates. The proof is the asynchronous stack, in which V8 lists the functions that await the caller.
// Where that stack ends early, as at a callback, no deadlock is reported, and a wait ends by its time.

import { AsyncLocalStorage } from "node:async_hooks";
import { type Block, currentCaller, type Hold } from "./callers.js";

const OUTER_LOCKS_MAX = 16;
const FRAMES_MAX = 256;

const blocksOfWithLock = new AsyncLocalStorage<readonly Block[]>();

function openBlocks(): Block[] {
  return (blocksOfWithLock.getStore() ?? []).filter((block) => block.holds.length > 0);
}

/** Runs the work of `withLock`. */
export async function runAsBlock<T>(hold: Hold, work: () => T | PromiseLike<T>): Promise<T> {
  const block = { waiter: async (): Promise<T> => await work(), holds: [hold] };
  try {
    return await blocksOfWithLock.run([...openBlocks(), block], block.waiter);
  } finally {
    block.holds = [];
  }
}

/**
 * Returns the outer locks among those that `counts` accepts, the innermost first. Each function between
 * a block and this call must await it. Most requests have no candidate, and get no promise.
 */
export function outerLocks(counts: (hold: Hold) => boolean): Promise<Hold[]> | undefined {
  const ofJob = currentCaller()?.block();
  const blocks = [...openBlocks(), ...(ofJob ? [ofJob] : [])].filter(({ holds }) => holds.some(counts));
  return blocks.length > 0 ? awaitedHolds(blocks, counts) : undefined;
}

async function awaitedHolds(blocks: Block[], counts: (hold: Hold) => boolean): Promise<Hold[]> {
  // A function that returns a promise begins to wait for it in a later microtask. All run before this tick.
  await Promise.resolve();
  await new Promise((resolve) => process.nextTick(resolve));
  const holds = awaitingBlocks(blocks).flatMap((block) => block.holds);
  return holds.filter(counts).slice(0, OUTER_LOCKS_MAX);
}

/** A frame tells only the name of its function, so each waiter gets a name of its own for a moment. */
function awaitingBlocks(blocks: Block[]): Block[] {
  const byName = new Map(blocks.map((block, index) => [`quorate block ${index}`, block]));
  const realNames = blocks.map(({ waiter }) => waiter.name);
  for (const [value, { waiter }] of byName) Object.defineProperty(waiter, "name", { value });
  const names = awaitingFunctions();
  blocks.forEach(({ waiter }, index) => Object.defineProperty(waiter, "name", { value: realNames[index] }));
  return names.flatMap((name) => byName.get(name) ?? []);
}

function awaitingFunctions(): string[] {
  const settings = { stackTraceLimit: FRAMES_MAX, prepareStackTrace: (_: Error, frames: unknown) => frames };
  const earlier = Object.keys(settings).map((name): [string, unknown] => [name, Reflect.get(Error, name)]);
  // Unlike an assignment, this does not throw under --frozen-intrinsics. The stack then stays a text.
  for (const [name, value] of Object.entries(settings)) Reflect.set(Error, name, value);
  const stack: unknown = new Error().stack;
  for (const [name, value] of earlier) Reflect.set(Error, name, value);
  const frames = Array.isArray(stack) ? (stack as NodeJS.CallSite[]) : [];
  // The caller of Promise.any may go on without this request.
  const end = frames.findIndex((each) => each.getPromiseIndex() !== null && each.getFunctionName() === "any");
  return frames.slice(0, end < 0 ? undefined : end).map((frame) => frame.getFunctionName() ?? "");
}
