// Keeps elements in step with descriptions of them, for pages whose forms depend on their input.

/** @import { Child, Props, Tree } from "./dom.js" */

import { setChildren } from "./dom.js";
import { escapeControls } from "./text.js";

const SPECIAL_PROPS = ["key", "value", "checked", "autofocus"];

/** @type {WeakMap<Node, Props>} The props with which each element was last rendered. */
const renderedProps = new WeakMap();

/**
 * Describes an element. Some props are special: `key` identifies it among its siblings, `value` and
 * `checked` set the state of a control, and `autofocus` focuses it when it appears.
 * @param {Tree[0]} tag
 * @param {Props} props
 * @param {...Child} children
 * @returns {Tree}
 */
export const h = (tag, props = {}, ...children) => [tag, props, ...children];

/**
 * Makes the children of `parent` match `children`. Unlike `morph`, this also replaces listeners.
 *
 * A falsy child keeps its position, so that its siblings retain their focus. A child that is a node
 * is inserted as it is, unless an equal one is in its place.
 * @param {Element} parent
 * @param {Child[]} children
 * @param {() => void} redraw Runs after each listener, and again when its promise has settled.
 */
export function renderTree(parent, children, redraw) {
  const existing = [...parent.childNodes];
  const byKey = new Map(existing.map((node) => [renderedProps.get(node)?.key, node]));
  const nodes = children.map((child, index) => {
    if (!Array.isArray(child)) {
      const node = child instanceof Node ? child : new Text(escapeControls(child || ""));
      return existing[index]?.isEqualNode(node) ? existing[index] : node;
    }
    const [tag, { key }] = child;
    const old = key === undefined ? existing[index] : byKey.get(key);
    const isSame = old instanceof HTMLElement && old.localName === tag && renderedProps.has(old);
    const isReusable = isSame && renderedProps.get(old)?.key === key;
    return update(isReusable ? old : document.createElement(tag), child, redraw);
  });
  setChildren(parent, nodes);
}

/**
 * @param {HTMLElement} element
 * @param {Tree} tree
 * @param {() => void} redraw
 */
function update(element, [, props, ...children], redraw) {
  const previous = renderedProps.get(element) ?? {};
  renderedProps.set(element, props);
  for (const name of Object.keys({ ...previous, ...props })) {
    const value = props[name];
    if (value === previous[name] || SPECIAL_PROPS.includes(name)) continue;
    if (name.startsWith("on")) {
      Reflect.set(element, name, typeof value === "function" ? listener(value, redraw) : null);
    } else if (name === "style") {
      // The content security policy forbids the attribute, but not the property.
      element.style.cssText = String(value ?? "");
    } else if (value === false || value === null || value === undefined) {
      element.removeAttribute(name);
    } else {
      element.setAttribute(name, value === true ? "" : String(value));
    }
  }

  renderTree(element, children, redraw);
  for (const name of ["value", "checked"]) {
    const value = props[name];
    if (value !== undefined && Reflect.get(element, name) !== value) {
      Reflect.set(element, name, value);
    }
  }
  if (props.autofocus && !previous.autofocus) queueMicrotask(() => element.focus());
  return element;
}

/**
 * @param {(event: Event) => unknown} handler
 * @param {() => void} redraw
 * @returns {EventListener}
 */
const listener = (handler, redraw) => (event) => {
  const result = handler(event);
  redraw();
  if (result instanceof Promise) result.finally(redraw);
};
