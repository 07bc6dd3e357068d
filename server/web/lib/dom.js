// DOM helpers. Strings always become text nodes, so untrusted content cannot inject HTML.

import { escapeControls } from "./text.js";

/**
 * Attributes, and event listeners such as `onclick`. `false`, `null` and `undefined` are omitted.
 * @typedef {Record<string, string | number | boolean | null | undefined | EventListener>} Props
 */
/**
 * The description of an element: its tag, props and children. Building one needs no DOM.
 * @typedef {[tag: keyof HTMLElementTagNameMap, props: Props, ...children: Child[]]} Tree
 */
/** @typedef {Node | Tree | string | false | null | undefined} Child */

const SVG_NAMESPACE = "http://www.w3.org/2000/svg";

/**
 * Creates an HTML element. Control characters in text are escaped.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Props} props
 * @param {...Child} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export function el(tag, props = {}, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(props)) {
    if (typeof value === "function") element.addEventListener(name.replace(/^on/, ""), value);
    else if (value === true) element.setAttribute(name, "");
    else if (value || value === "" || value === 0) element.setAttribute(name, String(value));
  }
  element.append(...toNodes(children));
  return element;
}

/**
 * Converts children to nodes, skipping the falsy ones.
 * @param {Child[]} children
 * @returns {Node[]}
 */
export function toNodes(children) {
  return children.flatMap((child) => {
    if (!child) return [];
    if (typeof child === "string") return document.createTextNode(escapeControls(child));
    return Array.isArray(child) ? el(...child) : child;
  });
}

/**
 * Creates an SVG element.
 * @param {keyof SVGElementTagNameMap} tag
 * @param {Record<string, string>} attributes
 * @param {...SVGElement} children
 * @returns {SVGElement}
 */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS(SVG_NAMESPACE, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/**
 * Creates an icon from the sprite in index.html.
 * @param {string} name
 * @param {string} [label] The accessible name. Without one, screen readers skip the icon.
 */
export function icon(name, label, className = "") {
  /** @type {Record<string, string>} */
  const aria = label ? { role: "img", "aria-label": label } : { "aria-hidden": "true" };
  return svg("svg", { class: `icon ${className}`, ...aria }, svg("use", { href: `#${name}` }));
}

/**
 * Creates a button that is styled like a link.
 * @param {string} label
 * @param {() => void} onclick
 */
export const linkButton = (label, onclick) =>
  el("button", { type: "button", class: "link-button", onclick }, label);

/**
 * Joins the class names that are not falsy.
 * @param {...(string | false | undefined)} names
 */
export const classNames = (...names) => names.filter(Boolean).join(" ");

/**
 * Replaces the children of `parent` without moving nodes that are already in position.
 * @param {Element} parent
 * @param {Node[]} children
 */
export function setChildren(parent, children) {
  const retained = new Set(children);
  for (const child of [...parent.childNodes]) {
    if (!retained.has(child)) child.remove();
  }

  let cursor = parent.firstChild;
  for (const child of children) {
    if (child === cursor) cursor = cursor.nextSibling;
    else parent.insertBefore(child, cursor);
  }
}

/**
 * Patches the children of `parent` to match `children`.
 *
 * Elements with the same tag at the same index are reused, which preserves focus and clicks in
 * progress. A reused element retains its old listeners, so they must not depend on its content.
 * @param {Element} parent
 * @param {Node[]} children
 */
export function morph(parent, children) {
  const existing = [...parent.childNodes];
  children.forEach((next, index) => {
    const current = existing[index];
    if (!current) parent.append(next);
    else if (!current.isEqualNode(next)) patch(current, next);
  });
  for (const surplus of existing.slice(children.length)) surplus.remove();
}

/**
 * @param {ChildNode} current
 * @param {Node} next
 */
function patch(current, next) {
  if (
    !(current instanceof Element && next instanceof Element) ||
    current.tagName !== next.tagName
  ) {
    current.replaceWith(next);
    return;
  }

  for (const { name, value } of next.attributes) current.setAttribute(name, value);
  for (const { name } of [...current.attributes]) {
    if (!next.hasAttribute(name)) current.removeAttribute(name);
  }
  morph(current, [...next.childNodes]);
}

/** @param {HTMLDialogElement} dialog */
export function closeOnBackdropClick(dialog) {
  dialog.addEventListener("click", ({ target }) => {
    if (target === dialog) dialog.close();
  });
}

/**
 * Calls `handler` when Escape is pressed inside `element`.
 * @param {HTMLElement} element
 * @param {(event: KeyboardEvent) => void} handler
 */
export function onEscape(element, handler) {
  element.addEventListener("keydown", (event) => {
    if (event.key === "Escape") handler(event);
  });
}

/**
 * Calls `handler` instead of submitting `form` to the server.
 * @param {HTMLFormElement} form
 * @param {() => void} handler
 */
export function onSubmit(form, handler) {
  form.addEventListener("submit", (event) => {
    event.preventDefault();
    handler();
  });
}

/**
 * Returns the first element that matches `selector`. Throws if it is missing or of another type.
 * @template {Element} T
 * @param {string} selector
 * @param {new () => T} type
 */
export function query(selector, type) {
  const element = document.querySelector(selector);
  if (element instanceof type) return element;
  throw new Error(`no ${type.name} matches ${selector}`);
}

/**
 * Shorthand for {@link query} with any HTML element.
 * @param {string} selector
 */
export const $ = (selector) => query(selector, HTMLElement);

/**
 * Returns all HTML elements that match `selector`.
 * @param {string} selector
 * @param {ParentNode} root
 */
export const $$ = (selector, root = document) =>
  [...root.querySelectorAll(selector)].filter((element) => element instanceof HTMLElement);
