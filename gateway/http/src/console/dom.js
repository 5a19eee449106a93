// Builds and updates elements. Strings always become text nodes, never markup.

/** @typedef {Node | string | number | false | null | undefined} Leaf */
/** @typedef {Leaf | (Leaf | Leaf[])[]} Child */
/** @typedef {Record<string, unknown>} Props */

/** @param {Child[]} children */
function nodes(children) {
  return children
    .flat(2)
    .filter((child) => child !== false && child != null && child !== "")
    .map((child) => (child instanceof Node ? child : new Text(String(child))));
}

/**
 * @template {HTMLElement | SVGElement} E
 * @param {E} element @param {Props} props @param {Child[]} children
 */
function fill(element, props, children) {
  for (const [name, value] of Object.entries(props)) {
    if (name.startsWith("on")) Reflect.set(element, name, value);
    else if (name === "style") Object.assign(element.style, value);
    else if (value !== false && value != null) {
      element.setAttribute(name, value === true ? "" : String(value));
    }
  }
  for (const node of nodes(children)) element.append(node);
  return element;
}

/**
 * Creates an HTML element. A string in place of the properties is its class.
 * @template {keyof HTMLElementTagNameMap} K
 * @param {K} tag @param {Props | string} props @param {Child[]} children
 */
export function h(tag, props = {}, ...children) {
  const all = typeof props === "string" ? { class: props } : props;
  return fill(document.createElement(tag), all, children);
}

/** @param {string} tag @param {Props} props @param {Child[]} children */
export function svg(tag, props, ...children) {
  return fill(document.createElementNS("http://www.w3.org/2000/svg", tag), props, children);
}

/** @param {string} id */
export const byId = (id) => /** @type {HTMLElement} */ (document.getElementById(id));

/** Replaces the children of an element. @param {Element} parent @param {Child[]} children */
export const replace = (parent, ...children) => parent.replaceChildren(...nodes(children));

/**
 * Updates the children of an element in place, which preserves focus, selection and scrolling.
 * Children are matched by `data-key`, or else by tag and order. Of the handlers, only `onclick`
 * is updated.
 * @param {Element} parent @param {Child[]} children
 */
export function patch(parent, ...children) {
  const old = keyed([...parent.childNodes]);
  const fresh = keyed(nodes(children));
  for (const [key, node] of old) if (!fresh.has(key)) parent.removeChild(node);
  let next = parent.firstChild;
  for (const [key, wanted] of fresh) {
    const node = old.get(key) ?? wanted;
    if (node !== wanted) update(node, wanted);
    // Moving a node would drop its focus and selection, so its siblings move instead.
    const stays =
      node.parentNode === parent && (node.contains(document.activeElement) || isSelected(node));
    while (stays && next && next !== node) {
      const passed = next;
      next = next.nextSibling;
      passed.remove();
    }
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/** @param {Node[]} list */
function keyed(list) {
  /** @type {Map<string, number>} */
  const counts = new Map();
  return new Map(
    list.map((node) => {
      const key = `${node.nodeName} ${node instanceof Element && node.getAttribute("data-key")}`;
      counts.set(key, (counts.get(key) ?? 0) + 1);
      return [`${key} ${counts.get(key)}`, node];
    }),
  );
}

/** @param {Node} node */
function isSelected(node) {
  const selection = getSelection();
  return !!selection && !selection.isCollapsed && selection.containsNode(node, true);
}

/** @param {Node} node @param {Node} wanted */
function update(node, wanted) {
  if (!(node instanceof Element && wanted instanceof Element)) {
    if (node.nodeValue !== wanted.nodeValue && !isSelected(node)) node.nodeValue = wanted.nodeValue;
    return;
  }
  for (const name of node.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (node.getAttribute(name) === value) continue;
    // The Content-Security-Policy forbids setting the style attribute.
    if (name === "style") Reflect.get(node, "style").cssText = value;
    else node.setAttribute(name, value);
  }
  Reflect.set(node, "onclick", Reflect.get(wanted, "onclick"));
  patch(node, [...wanted.childNodes]);
}
