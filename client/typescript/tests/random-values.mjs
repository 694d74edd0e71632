// Seeded values for property tests. QUORATE_VALUE_SEEDS=1000 runs more of them.

export const SEEDS = Array.from({ length: Number(process.env.QUORATE_VALUE_SEEDS ?? 48) }, (_, seed) => seed);

const PIECES = [
  "",
  "a",
  "ä",
  "😀",
  '"',
  "\\",
  "\n",
  "\0",
  "\u2028",
  "<&>",
  "null",
  "{}",
  "json:",
  "bytes:",
  "error:",
];
const LIKE_CODE = ["__proto__", "toJSON", "constructor", "12345678901234567890", "1e999"];
const EDGES = [2n ** 53n, 2n ** 53n + 1n, 2n ** 63n, 2n ** 64n, 10n ** 20n, 10n ** 21n, 1234567890123456800n];

/** Returns a function like `Math.random`. */
export function randomOf(seed) {
  let state = BigInt(seed);
  const next = () => {
    state = BigInt.asUintN(64, (state + 1n) * 6364136223846793005n);
    state ^= state >> 29n;
    return Number(state >> 32n) / 2 ** 32;
  };
  next();
  return next;
}

export const pick = (random, items) => items[Math.floor(random() * items.length)];

const several = (random, make) => Array.from({ length: Math.floor(random() * 5) }, make);

function text(random) {
  return random() < 0.3 ? pick(random, LIKE_CODE) : several(random, () => pick(random, PIECES)).join("");
}

/** Returns an integer that is not safe in a `number`. Many end with zeros, as a rounded one does. */
export function integerDigits(random) {
  const digits = Array.from({ length: 16 + Math.floor(random() * 8) }, () => Math.floor(random() * 10));
  const any = BigInt(`1${digits.join("")}`);
  return pick(random, ["", "-"]) + pick(random, [any, any - (any % 1000n), pick(random, EDGES)]);
}

/** Returns null, a boolean, a text, a safe integer, or a float. */
export function scalar(random) {
  const float = (random() - 0.5) * 10 ** pick(random, [-300, -7, 0, 3, 25, 300]);
  const integer = Math.floor((random() - 0.5) * 2 ** pick(random, [4, 33, 53]));
  return pick(random, [null, true, false, text(random), text(random), float, integer, 2 ** 53 - 1, 5e-324]);
}

/** Returns a value of `leaf`, or arrays and objects with such values. */
export function nested(random, leaf, depth = 3) {
  if (depth === 0 || random() < 0.2) return leaf();
  const items = several(random, () => nested(random, leaf, depth - 1));
  return random() < 0.5 ? items : Object.fromEntries(items.map((item) => [text(random), item]));
}
