// Removes from a value the fields that its schema strips, so that a secret in one is not stored.
//
// A field that the output lacks may also be the source of a transform. So it goes only if the schema
// gives the same output without it, and also with nonsense in its place. The second test keeps a field
// whose value equals its default, which a later deploy could change.

import { addField } from "../json.js";

// Each try validates the whole value twice.
const TRIES_MAX = 256;
const NONSENSE = "\0 no value";

type Fields = Record<string, unknown>;

/** `stored` is plain JSON. `givesOutput` says whether the schema gives `output` for another input too. */
export function withoutStripped(
  stored: unknown,
  output: unknown,
  givesOutput: (input: unknown) => boolean,
): unknown {
  const gone = new Set<string>();
  const needed = new Set<string>();
  const without = (paths: Set<string>, replacement?: unknown): unknown =>
    mapUnmatched(stored, output, "", (path, inner) => {
      if (gone.has(path)) return undefined;
      return paths.has(path) ? replacement : inner();
    });
  let tries = 0;
  const tryToRemove = (paths: string[]): void => {
    const all = new Set(paths);
    const mayTry = tries++ < TRIES_MAX;
    if (mayTry && givesOutput(without(all)) && givesOutput(without(all, NONSENSE))) {
      for (const path of paths) gone.add(path);
    } else if (!mayTry || paths.length === 1) {
      for (const path of paths) needed.add(path);
    } else {
      tryToRemove(paths.slice(0, paths.length >> 1));
      tryToRemove(paths.slice(paths.length >> 1));
    }
  };
  // Each round goes one level deeper into the fields that must stay.
  for (;;) {
    const untried = new Set<string>();
    const rest = mapUnmatched(stored, output, "", (path, inner) => {
      if (needed.has(path)) return inner();
      if (!gone.has(path)) untried.add(path);
      return undefined;
    });
    if (untried.size === 0) return rest;
    tryToRemove([...untried]);
  }
}

/**
 * Returns a copy in which `replace` decides about each field that the output lacks at the same place.
 * Undefined removes the field, and `inner` continues within it. The items of an array share their paths.
 */
function mapUnmatched(
  value: unknown,
  output: unknown,
  path: string,
  replace: (path: string, inner: () => unknown) => unknown,
): unknown {
  if (typeof value !== "object" || value === null) return value;
  const read = (typeof output === "object" && output !== null ? output : {}) as Fields;
  if (Array.isArray(value)) return value.map((item, at) => mapUnmatched(item, read[at], path, replace));
  const fields: Fields = {};
  for (const name of Object.keys(value)) {
    let field = (value as Fields)[name];
    const isMatched = Object.hasOwn(read, name) && read[name] !== undefined;
    // Most fields need no path.
    if (!isMatched || typeof field === "object") {
      const [whole, at] = [field, path + JSON.stringify(name)];
      const inner = (): unknown => mapUnmatched(whole, isMatched ? read[name] : undefined, at, replace);
      field = isMatched ? inner() : replace(at, inner);
    }
    if (field !== undefined) addField<unknown>(fields, name, field);
  }
  return fields;
}
