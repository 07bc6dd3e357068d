// Renders views. A view describes its elements with `h`, and `renderTree` updates the DOM to match.
//
// Strings always become text nodes, with their control characters escaped, so untrusted content
// cannot inject HTML.

import { escapeControls } from "./text.js";

/** @typedef {keyof HTMLElementTagNameMap | "svg" | "path" | "use"} Tag */
/**
 * Attributes, and event listeners such as `onclick`. `false`, `null` and `undefined` are omitted.
 * @typedef {Record<string, string | number | boolean | null | undefined | EventListener>} Props
 */
/**
 * The description of an element: its tag, props and children. Building one needs no DOM.
 * @template {Tag} [T=Tag]
 * @typedef {[tag: T, props: Props, ...children: Child[]]} Tree
 */
/** @typedef {Tree | HTMLElement | string | false | null | undefined} Child */

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";
const SVG_TAGS = ["svg", "path", "use"];
/** The props that are properties of a form control instead of attributes. */
const CONTROL_PROPS = ["defaultValue", "value", "checked"];

/** @type {WeakMap<Node, Props>} The props with which each element was last rendered. */
const renderedProps = new WeakMap();
/** @type {WeakSet<Node>} The results of `createElement`, which are never reused for a tree. */
const standalone = new WeakSet();

/**
 * Describes an element. Some props are special:
 * - `key` identifies the element among its siblings. Without one, its position does.
 * - `value` and `checked` set the state of a control on every render.
 * - `defaultValue` sets the initial text of an input, with the caret at its start.
 * - `autofocus` focuses the element when it appears.
 * @template {Tag} T
 * @param {T} tag
 * @param {Props} props
 * @param {...Child} children
 * @returns {Tree<T>}
 */
export const h = (tag, props = {}, ...children) => [tag, props, ...children];

/**
 * Describes an icon from the sprite in index.html.
 * @param {string} name
 * @param {string} [label] The accessible name. Without one, screen readers skip the icon.
 */
export function icon(name, label, className = "") {
  const aria = label ? { role: "img", "aria-label": label } : { "aria-hidden": "true" };
  return h("svg", { class: `icon ${className}`, ...aria }, h("use", { href: `#${name}` }));
}

/**
 * Joins the class names that are not falsy.
 * @param {...(string | false | undefined)} names
 */
export const classNames = (...names) => names.filter(Boolean).join(" ");

/**
 * Updates the children of `parent` to match `children`.
 *
 * An element with the same tag and key is reused, which preserves its focus, selection and scroll
 * position. A falsy child renders nothing but occupies a position, so its siblings keep theirs. A
 * child that is already an element is inserted unchanged.
 * @param {Element} parent
 * @param {Child[]} children
 * @param {() => void} [redraw] Runs after each listener, and again when its promise has settled.
 */
export function renderTree(parent, children, redraw) {
  /** @type {ChildNode[]} Following the siblings is faster than iterating `childNodes`. */
  const existing = [];
  for (let node = parent.firstChild; node; node = node.nextSibling) existing.push(node);
  /** @type {Map<unknown, ChildNode> | undefined} Built only if a child has a key. */
  let byKey;

  // Falsy children at the end need no placeholder.
  const nodes = children.slice(0, children.findLastIndex(Boolean) + 1).map((child, index) => {
    if (child instanceof HTMLElement) return child;
    if (!Array.isArray(child)) {
      const text = child ? escapeControls(child) : "";
      const old = existing[index];
      return old instanceof Text && old.data === text ? old : new Text(text);
    }

    const [tag, { key }] = child;
    let old = existing[index];
    if (key !== undefined) {
      byKey ??= new Map(existing.map((node) => [renderedProps.get(node)?.key, node]));
      old = byKey.get(key);
    }
    const element = isReusable(old, child) ? old : newElement(tag);
    update(element, child, redraw);
    return element;
  });
  if (existing.length) setChildren(parent, existing, nodes);
  else parent.append(...nodes);
}

/**
 * Creates an element that the caller keeps, for example to cache it, measure it or open it.
 * @template {keyof HTMLElementTagNameMap} T
 * @param {Tree<T>} tree
 * @param {() => void} [redraw] As for {@link renderTree}.
 */
export function createElement(tree, redraw) {
  const element = document.createElement(tree[0]);
  standalone.add(element);
  update(element, tree, redraw);
  return element;
}

/**
 * Creates an element that renders `view` again after each of its listeners. This suits a part whose
 * state changes only through its own controls.
 * @template {keyof HTMLElementTagNameMap} T
 * @param {() => Tree<T>} view
 */
export function mount(view) {
  const element = createElement(view(), redraw);
  function redraw() {
    update(element, view(), redraw);
  }
  return element;
}

/**
 * @param {ChildNode | undefined} node
 * @param {Tree} tree
 * @returns {node is HTMLElement | SVGElement}
 */
function isReusable(node, [tag, { key }]) {
  if (!(node instanceof Element) || node.localName !== tag || standalone.has(node)) return false;
  return renderedProps.has(node) && renderedProps.get(node)?.key === key;
}

/** @param {Tag} tag */
const newElement = (tag) =>
  SVG_TAGS.includes(tag)
    ? document.createElementNS(SVG_NAMESPACE, tag)
    : document.createElement(tag);

/**
 * Updates the props and children of `element` to match a tree.
 * @param {HTMLElement | SVGElement} element
 * @param {Tree} tree
 * @param {() => void} [redraw]
 */
function update(element, [, props, ...children], redraw) {
  const previous = renderedProps.get(element) ?? {};
  renderedProps.set(element, props);
  for (const name in { ...previous, ...props }) {
    const value = props[name];
    if (value === previous[name] || name === "key" || CONTROL_PROPS.includes(name)) continue;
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
  // These follow the children, because a select accepts only the value of one of its options.
  for (const name of CONTROL_PROPS) {
    const value = props[name];
    if (value !== undefined && Reflect.get(element, name) !== value) {
      Reflect.set(element, name, value);
    }
  }
  if (props.autofocus && !previous.autofocus) queueMicrotask(() => element.focus());
}

/**
 * @param {(event: Event) => unknown} handler
 * @param {() => void} [redraw]
 * @returns {EventListener}
 */
const listener = (handler, redraw) => (event) => {
  const result = handler(event);
  redraw?.();
  if (result instanceof Promise) result.finally(redraw);
};

/**
 * Replaces the children of `parent` without moving nodes that are already in position.
 * @param {Element} parent
 * @param {ChildNode[]} existing Its current children.
 * @param {Node[]} children
 */
function setChildren(parent, existing, children) {
  const retained = new Set(children);
  for (const node of existing) {
    if (!retained.has(node)) node.remove();
  }

  let cursor = parent.firstChild;
  for (const child of children) {
    if (child === cursor) cursor = cursor.nextSibling;
    else parent.insertBefore(child, cursor);
  }
}
