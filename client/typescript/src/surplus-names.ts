// Refuses a name that a call would drop: `transaction.delete("a", "b")` would keep "b".
//
// Any other argument too many is ignored, as is usual in JavaScript. A method may be a listener or a
// callback, whose caller passes what it likes.

/** Whether `forEach` or `map` has passed these arguments after an item: its key, and its collection. */
export function isFromLoop(item: unknown, surplus: unknown[]): boolean {
  const [value, key, items] = [item, ...surplus].slice(-3);
  if (typeof items !== "object" || items === null) return false;
  if (items instanceof Set || items instanceof Map) return items.has(key);
  return typeof key !== "object" && Reflect.get(items, key as PropertyKey) === value;
}

/** A text, bytes, a list, a lock or a message. */
function isName(value: unknown): boolean {
  if (typeof value !== "object" || value === null) return typeof value === "string";
  return Symbol.iterator in value || "token" in value || "attempt" in value;
}

/** `last` is the last argument that the call uses, and `surplus` are those after it. */
export function refuseSurplusName(last: unknown, surplus: unknown[], message: string): void {
  if (isName(surplus[0]) && !isFromLoop(last, surplus)) throw new TypeError(message);
}
