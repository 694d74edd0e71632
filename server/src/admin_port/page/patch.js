// Changes the page in place, so that a refresh keeps the focus, the selection and scroll positions.

/**
 * Gives an element an identity among its siblings. It is then never reused for another thing.
 * @type {(key: string, made: HTMLElement) => HTMLElement}
 */
export function keyed(key, made) {
  made.dataset.key = key;
  return made;
}

/** @type {(node: Node) => string} */
const identityOf = (node) => `${node.nodeName} ${node instanceof HTMLElement ? node.dataset.key : ""}`;

/** @type {(node: Node, model: Node) => Node} */
function patchNode(node, model) {
  if (node.isEqualNode(model)) return node;
  if (!(node instanceof Element && model instanceof Element)) return model;
  // Only the viewer opens and closes details.
  for (const name of node.getAttributeNames()) {
    if (!model.hasAttribute(name) && name !== "open") node.removeAttribute(name);
  }
  for (const { name, value } of model.attributes) if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  patch(node, model);
  return node;
}

/**
 * Makes the children of `target` equal to those of `model`, which may lose some.
 * @type {(target: Element, model: Element) => void}
 */
export function patch(target, model) {
  /** @type {Map<string, ChildNode[]>} */
  const unused = new Map();
  for (const node of target.childNodes) {
    if (!unused.get(identityOf(node))?.push(node)) unused.set(identityOf(node), [node]);
  }
  const wanted = new Set(
    [...model.childNodes].map((child) => {
      const old = unused.get(identityOf(child))?.shift();
      return old ? patchNode(old, child) : child;
    }),
  );
  for (const node of [...target.childNodes]) if (!wanted.has(node)) node.remove();
  /** @type {Node | null} */
  let next = target.firstChild;
  for (const node of wanted) {
    // An element that moves loses the focus, so the others move around it.
    if (node === next || node.contains(document.activeElement)) next = node.nextSibling;
    else target.insertBefore(node, next);
  }
}
