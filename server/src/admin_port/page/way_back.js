// Returns the viewer to the link by which they have left a list. The browser cannot do that, because the
// rows arrive after it has gone back.

/** @typedef {{ parent: string, href: string, top: number }} Exit */

/**
 * Stores a followed link in the browser's history, with the place that it leaves.
 * @type {(event: Event) => void}
 */
export function noteExit({ target }) {
  const opener = target instanceof Element ? target.closest("a") : null;
  const parent = opener?.parentElement?.closest("[id]");
  if (!opener || !parent) return;
  history.replaceState({ parent: parent.id, href: opener.href, top: opener.getBoundingClientRect().top }, "");
}

/** Gives that link the focus, and its former position in the window. */
export function returnToExit() {
  const exit = /** @type {Exit | null} */ (history.state);
  const links = (exit && document.getElementById(exit.parent)?.querySelectorAll("a")) ?? [];
  const opener = [...links].find(({ href }) => href === exit?.href);
  if (!exit || !opener) return;
  opener.focus();
  scrollBy(0, opener.getBoundingClientRect().top - exit.top);
}
