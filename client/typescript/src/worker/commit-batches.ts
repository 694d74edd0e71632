// Sends the commits of several jobs as one transaction, which costs the cluster less.
//
// No commit waits for a batch: it joins one that the channel has not written yet. So a result still
// leaves the process before the next handler begins in its slot.
//
// If the cluster refuses a batch, each of its commits is sent again alone. So no job gets the error
// of another one.

import { RefusedError } from "../errors.js";
import type { RawReply, Word } from "../protocol/frames.js";
import { Request } from "../protocol/request.js";

/** A full node admits a whole batch with the share of its most urgent job, so batches are small. */
export const BATCHED_RESULT_BYTES_MAX = 1 << 10;
const JOBS_MAX = 64;

interface Batch {
  readonly request: Request;
  readonly reply: Promise<RawReply>;
  jobs: number;
  commands: number;
}

/** The jobs must have one topic, so that all commands belong to one shard. */
export class CommitBatches {
  readonly #send: (request: Request) => Promise<RawReply>;
  #open: Batch | undefined;

  constructor(send: (request: Request) => Promise<RawReply>) {
    this.#send = send;
  }

  /** Has the effect and the reply of sending `own`, which is an EXEC of only these commands. */
  async send(own: Request, commands: Word[][]): Promise<RawReply> {
    const batch = this.#join(commands) ?? this.#begin(own);
    const first = batch.commands;
    batch.commands += commands.length;
    batch.jobs++;
    try {
      const replies = (await batch.reply) as RawReply[];
      return replies.slice(first, first + commands.length);
    } catch (error) {
      own.maybeApplied = batch.request.maybeApplied;
      if (batch.jobs === 1 || !(error instanceof RefusedError)) throw error;
      return await this.#send(own);
    }
  }

  #join(commands: Word[][]): Batch | undefined {
    const batch = this.#open;
    if (!batch || batch.jobs === JOBS_MAX || !batch.request.isUntried) return undefined;
    const words: Word[] = [];
    for (const command of commands) words.push(String(command.length), ...command);
    batch.request.append(words);
    return batch;
  }

  #begin(own: Request): Batch {
    const request = new Request([...own.words], own.resend, own.name);
    const batch = { request, reply: this.#send(request), jobs: 0, commands: 0 };
    this.#open = batch;
    // Without a connection, the request stays unwritten. A later job must not inherit its deadline.
    process.nextTick(() => {
      if (this.#open === batch) this.#open = undefined;
    });
    return batch;
  }
}
