// Helpers that create DOM elements and update them in place.
//
// Strings always become text nodes and are never parsed as HTML, so record contents cannot inject markup. Invisible
// characters are displayed as their code points, except in form fields, whose text may be sent back to the broker.

import { escapeInvisible } from "./format.js";

/** @typedef {Node | string | number | null | undefined | false | Child[]} Child */
/** @typedef {Record<string, unknown>} Props */

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";

/**
 * The event handlers of each element, by property name, such as `onclick`.
 * @type {WeakMap<Node, Record<string, unknown>>}
 */
const eventHandlers = new WeakMap();

/**
 * Creates an HTML element. Props that start with `on` are event handlers, and all other props are attributes. The
 * `data-key` attribute identifies an element among its siblings, so that {@link setChildren} can reuse it.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Props | null} [props]
 * @param {Child[]} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export function h(tag, props, ...children) {
  return initElement(document.createElement(tag), props, children);
}

/**
 * Creates an SVG element, with the same arguments as {@link h}.
 * @param {string} tag
 * @param {Props | null} [props]
 * @param {Child[]} children
 */
export function svg(tag, props, ...children) {
  return initElement(document.createElementNS(SVG_NAMESPACE, tag), props, children);
}

/**
 * Makes the content of `container` match `children`. Existing nodes are patched instead of replaced, which preserves
 * focus, selection and scroll position. As a result, the elements in `children` may never be attached to the document,
 * so event handlers must not keep references to them.
 * @param {Element} container
 * @param {Child[]} children
 */
export function setChildren(container, ...children) {
  patchChildren(container, toNodes(children));
}

/**
 * @template {Element} T
 * @param {T} element
 * @param {Props | null | undefined} props
 * @param {Child[]} children
 */
function initElement(element, props, children) {
  for (const [name, value] of Object.entries(props ?? {})) {
    if (name.startsWith("on")) {
      eventHandlers.set(element, { ...eventHandlers.get(element), [name]: value });
      Reflect.set(element, name, value);
    } else if (value !== false && value !== null && value !== undefined) {
      element.setAttribute(name, value === true ? "" : String(value));
    }
  }
  // Children are appended one at a time, because a function call is limited to some tens of thousands of arguments.
  for (const child of toNodes(children, element.nodeName === "TEXTAREA" ? String : escapeInvisible))
    element.append(child);
  return element;
}

/**
 * Flattens `children`, drops empty values, and converts strings and numbers to text nodes.
 * @param {Child[]} children
 * @param {(text: string) => string} escapeText
 * @returns {Node[]}
 */
function toNodes(children, escapeText = escapeInvisible) {
  return children.flatMap((child) => {
    if (Array.isArray(child)) return toNodes(child, escapeText);
    if (child === null || child === undefined || child === false || child === "") return [];
    return [child instanceof Node ? child : document.createTextNode(escapeText(String(child)))];
  });
}

/** @param {Node | null} node */
function nodeKey(node) {
  return node instanceof Element ? (node.getAttribute("data-key") ?? undefined) : undefined;
}

/**
 * Reconciles the children of `parent` with `newNodes`. Nodes are matched by `data-key`, or by position if they have no
 * key.
 * @param {Element} parent
 * @param {Node[]} newNodes
 */
function patchChildren(parent, newNodes) {
  /** @type {Map<string, Node>} */
  const oldNodesByKey = new Map();
  for (const child of parent.children) {
    const key = nodeKey(child);
    if (key !== undefined) oldNodesByKey.set(key, child);
  }
  let cursor = parent.firstChild;
  for (const newNode of newNodes) {
    const key = nodeKey(newNode);
    const oldNode = key === undefined ? cursor : oldNodesByKey.get(key);
    if (oldNode && nodeKey(oldNode) === key && oldNode.nodeName === newNode.nodeName) {
      if (key !== undefined) oldNodesByKey.delete(key);
      if (oldNode === cursor) cursor = cursor.nextSibling;
      else parent.insertBefore(oldNode, cursor);
      patchNode(oldNode, newNode);
    } else {
      parent.insertBefore(newNode, cursor);
    }
  }
  while (cursor) {
    const leftover = cursor;
    cursor = cursor.nextSibling;
    leftover.remove();
  }
}

/**
 * Updates `oldNode` to match `newNode`. Children of `newNode` may be moved into `oldNode`.
 * @param {Node} oldNode
 * @param {Node} newNode
 */
function patchNode(oldNode, newNode) {
  if (oldNode === newNode) return;
  if (!(oldNode instanceof Element && newNode instanceof Element)) {
    if (oldNode.nodeValue !== newNode.nodeValue) oldNode.nodeValue = newNode.nodeValue;
    return;
  }
  for (const { name } of [...oldNode.attributes]) {
    // The `open` attribute is kept, so that a refresh does not collapse a `<details>` element that the user expanded.
    if (!newNode.hasAttribute(name) && name !== "open") oldNode.removeAttribute(name);
  }
  for (const { name, value } of newNode.attributes) {
    if (oldNode.getAttribute(name) !== value) oldNode.setAttribute(name, value);
  }
  const oldHandlers = eventHandlers.get(oldNode) ?? {};
  const newHandlers = eventHandlers.get(newNode) ?? {};
  for (const name of Object.keys({ ...oldHandlers, ...newHandlers }))
    Reflect.set(oldNode, name, newHandlers[name] ?? null);
  eventHandlers.set(oldNode, newHandlers);
  patchChildren(oldNode, [...newNode.childNodes]);
}
