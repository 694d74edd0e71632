// Runs the hooks of an application around publishing and handling.

import { hasCause, UsageError } from "./errors.js";
import { addHeaders, type Publication } from "./messages.js";
import type { Value } from "./options.js";
import type { Word } from "./protocol/frames.js";
import type { Rewrite } from "./transaction.js";
import type { Job } from "./worker/job.js";

/** A message that is about to be published. */
export interface OutgoingMessage {
  /** Its topic. */
  readonly topic: string;
  /** Its body, after the option `json` was applied. */
  readonly body: string | Uint8Array;
  /** A hook may change them before it calls `next`. */
  headers: Record<string, Value>;
  /**
   * Further headers, which are left out if the cluster refuses them.
   * @internal
   */
  optionalHeaders?: Record<string, string>;
}

/** Code around publishing and handling, for `Client.addHook`. The first hook is the outermost. */
export interface Hook {
  /**
   * Runs for each message of `publish`, `submit` and a transaction, the latter at its commit. It
   * must await `next`, which resolves when the message is stored. If it throws before, nothing is
   * sent. The hooks for the messages of one transaction run at the same time.
   */
  publish?(message: OutgoingMessage, next: () => Promise<void>): unknown;
  /**
   * Runs in the place of a handler. `next` calls the handler; return its result. The commit comes
   * later, and can still fail. `Job.onOutcome` tells how the job has ended.
   */
  handle?(job: Job, next: () => Promise<unknown>): unknown;
  /** Runs for each step that is not stored yet. It must await `next`: the function and the commit. */
  step?(job: Job, name: string, next: () => Promise<void>): unknown;
}

type Around<Subject, T> = (subject: Subject, next: () => Promise<T>) => unknown;

function nest<S, T>(outer: Around<S, T> | undefined, inner: Around<S, T>): Around<S, T> {
  return outer ? (subject, next) => outer(subject, async () => (await inner(subject, next)) as T) : inner;
}

export class Hooks {
  publish: Around<OutgoingMessage, void> | undefined;
  handle: Around<Job, unknown> | undefined;
  #step: Around<[Job, string], void> | undefined;

  add(hook: Hook): void {
    const kinds = [typeof hook?.publish, typeof hook?.handle, typeof hook?.step].filter(
      (kind) => kind !== "undefined",
    );
    if (kinds.length === 0 || kinds.some((kind) => kind !== "function")) {
      throw new TypeError("a hook must be an object with the function publish, handle or step");
    }
    if (hook.publish) this.publish = nest(this.publish, hook.publish.bind(hook));
    if (hook.handle) this.handle = nest(this.handle, hook.handle.bind(hook));
    if (hook.step) this.#step = nest(this.#step, ([job, name], next) => hook.step!(job, name, next));
  }

  async aroundStep(job: Job, name: string, work: () => Promise<void>): Promise<void> {
    await (this.#step ? this.#step([job, name], work) : work());
  }

  /** Calls `send` when the hooks of all publications have called `next`. */
  around<T>(publications: readonly Publication[], send: (rewrite?: Rewrite) => Promise<T>): Promise<T> {
    return this.publish && publications.length > 0 ? publishAll(this.publish, publications, send) : send();
  }
}

async function publishAll<T>(
  hook: Around<OutgoingMessage, void>,
  publications: readonly Publication[],
  send: (rewrite: Rewrite) => Promise<T>,
): Promise<T> {
  const messages = new Map<Word[], [Word[], OutgoingMessage]>();
  let open: (value?: unknown) => void, refuse: (error: unknown) => void;
  const sent = new Promise((...ends) => ([open, refuse] = ends)).then(() => sendMessages(messages, send));
  const stored = sent.then(() => undefined);
  const run = async ({ words, headers }: Publication): Promise<void> => {
    const bare = words.slice(0, words.length - 3 * headers);
    const pairs: [string, Word][] = [];
    for (let at = bare.length; at < words.length; at += 3)
      pairs.push([words[at + 1] as string, words[at + 2]!]);
    const message = { topic: words[1] as string, body: words[2]!, headers: Object.fromEntries(pairs) };
    try {
      await hook(message, () => {
        if (messages.set(words, [bare, message]).size === publications.length) open();
        return stored;
      });
      if (!messages.has(words)) throw new UsageError("a publish hook has returned without calling next");
    } catch (error) {
      refuse(error);
      throw error;
    }
  };
  const runs = publications.map((each) => each.context?.runInAsyncScope(run, undefined, each) ?? run(each));
  await Promise.allSettled([stored, ...runs]);
  // A hook can neither hide nor replace the error of the write, which says what to do next.
  const reply = await sent;
  await Promise.all(runs);
  return reply;
}

async function sendMessages<T>(
  messages: Map<Word[], [Word[], OutgoingMessage]>,
  send: (rewrite: Rewrite) => Promise<T>,
): Promise<T> {
  const attempt = (isComplete: boolean): Promise<T> =>
    send((command) => {
      const [bare, message] = messages.get(command) ?? [command];
      if (!message) return command;
      return addHeaders([...bare], { ...(isComplete && message.optionalHeaders), ...message.headers });
    });
  try {
    return await attempt(true);
  } catch (error) {
    const mayBeHeaders = hasCause(error, "too_large");
    if (!mayBeHeaders || ![...messages.values()].some(([, each]) => each.optionalHeaders)) throw error;
    return await attempt(false);
  }
}
