// Finds the children of a replayed `spawnMany` by their bodies, because the list may have another order.

import { crc32 } from "node:zlib";
import type { Word } from "../../protocol/frames.js";

/**
 * `children` has the CRC of each existing child by its number, or undefined for an older entry. Returns
 * the number for each body, or undefined if it is not certain which child belongs to which body.
 */
export function childNumbers(
  bodies: Word[],
  children: Map<number, number | undefined>,
): number[] | undefined {
  const positions = bodies.map((_, at) => at);
  if (children.size === 0 || [...children.values()].includes(undefined)) return positions;
  const crcs = bodies.map((body) => crc32(body));
  const numbers = crcs.map((crc, at) => (children.get(at) === crc ? at : undefined));
  // For each CRC, the children that no body has yet, with the lowest number last.
  const unmatched = new Map<number | undefined, number[]>();
  for (const [number, crc] of [...children].sort(([a], [b]) => b - a)) {
    if (numbers[number] !== undefined) continue;
    if (!unmatched.has(crc)) unmatched.set(crc, []);
    unmatched.get(crc)!.push(number);
  }
  for (const at of positions) numbers[at] ??= unmatched.get(crcs[at])?.pop();
  const matches = numbers.filter((number) => number !== undefined).length;
  // Bodies with a timestamp or a new field all differ from the stored ones.
  if (matches === 0) return positions;
  if (matches < bodies.length && matches < children.size) return undefined;
  const isReordered = numbers.some((number, at) => (number ?? at) !== at);
  if (isReordered && hasCollision(bodies, crcs)) return undefined;
  let unused = 0;
  return numbers.map((number) => {
    if (number !== undefined) return number;
    while (children.has(unused)) unused++;
    return unused++;
  });
}

function hasCollision(bodies: Word[], crcs: number[]): boolean {
  const last = new Map(crcs.map((crc, at) => [crc, bodies[at]!]));
  return bodies.some((body, at) => !Buffer.from(body).equals(Buffer.from(last.get(crcs[at]!)!)));
}
