// The field names of a delivery, as a frame has them. They are most of the bytes of a small job.

const STRING_TAG = 3;

/** Compares four bytes at a time. The last four may overlap those before. */
export class EncodedName {
  readonly length: number;
  readonly #words: number[] = [];
  readonly #last: number;

  constructor(name: string) {
    const bytes = Buffer.from([STRING_TAG, name.length, 0, 0, 0, ...Buffer.from(name)]);
    this.length = bytes.length;
    for (let at = 0; at + 4 < bytes.length; at += 4) this.#words.push(bytes.readInt32LE(at));
    this.#last = bytes.readInt32LE(bytes.length - 4);
  }

  isAt(view: DataView, at: number): boolean {
    const words = this.#words;
    for (let index = 0; index < words.length; index++) {
      if (view.getInt32(at + 4 * index, true) !== words[index]) return false;
    }
    return view.getInt32(at + this.length - 4, true) === this.#last;
  }
}

export const NAMES = {
  id: new EncodedName("id"),
  attempt: new EncodedName("attempt"),
  failures: new EncodedName("failures"),
  max_deliver: new EncodedName("max_deliver"),
  first_id: new EncodedName("first_id"),
  age: new EncodedName("age"),
  key: new EncodedName("key"),
  headers: new EncodedName("headers"),
  body: new EncodedName("body"),
};

/** Each delivery begins with these fields. Others may follow. */
export const DELIVERY_FIELDS = Object.keys(NAMES).length;

/** Each delivery ends with it. */
export const SALT = new EncodedName("salt");
