// Reads the lists that the cluster sends in pages.

import type { RawReply, Word } from "./protocol/frames.js";

export type Sender = (words: Word[]) => Promise<RawReply>;

/** Yields the items of all pages. The cursor stands between `head` and `filter`. */
export async function* itemsOf(send: Sender, head: Word[], filter: Word[]): AsyncGenerator<RawReply> {
  let cursor: Word = "0";
  do {
    const [next, page] = (await send([...head, cursor, ...filter])) as [Buffer, RawReply[]];
    yield* page;
    cursor = next;
  } while (cursor.toString() !== "0");
}
