// Builds elements. What others wrote only ever becomes text here: there is no way to hand over HTML.

import { visible } from "./text.js";

/** An element with listeners (`onclick`) or attributes, and children: text, elements, arrays of these arguments, or nothing. */
export function el(tag, props, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(props ?? {})) {
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value === true) element.setAttribute(name, "");
    else if (value !== false && value != null) element.setAttribute(name, value);
  }
  element.append(...nodes(children));
  return element;
}

/** The same children as a list of nodes. Control characters in text are escaped. */
export const nodes = (children) =>
  children.filter((child) => child != null && child !== false)
    .map((child) => (Array.isArray(child) ? el(...child) : typeof child === "string" ? visible(child) : child));

const SVG = "http://www.w3.org/2000/svg";

/** An element of a drawing. */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS(SVG, tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** A sign of the page's sprite. With a label it has a meaning, without one it is decoration. */
export function icon(name, label, classes = "") {
  const meaning = label ? { role: "img", "aria-label": label } : { "aria-hidden": "true" };
  return svg("svg", { class: `i ${classes}`, ...meaning }, svg("use", { href: `#${name}` }));
}

/** Makes the children of an element these, and moves none that is in place. */
export function fill(parent, children) {
  const wanted = new Set(children);
  for (const child of [...parent.childNodes]) if (!wanted.has(child)) child.remove();
  let at = parent.firstChild;
  for (const child of children) {
    if (child === at) at = at.nextSibling;
    else parent.insertBefore(child, at);
  }
}

/**
 * Makes the children of an element look like these new ones, and exchanges none of the same kind: so a focus or a press is not
 * lost while figures change. Their listeners stay too, and must not depend on what is shown.
 */
export function morph(parent, children) {
  const there = [...parent.childNodes];
  children.forEach((fresh, n) => {
    const old = there[n];
    if (!old) return parent.append(fresh);
    if (old.isEqualNode(fresh)) return;
    if (old.nodeName !== fresh.nodeName || !fresh.attributes) return old.replaceWith(fresh);
    for (const { name, value } of fresh.attributes) old.setAttribute(name, value);
    for (const { name } of [...old.attributes]) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
    morph(old, [...fresh.childNodes]);
  });
  for (const old of there.slice(children.length)) old.remove();
}

/** A dialog that a click beside it closes. */
export function dialog(element) {
  element.addEventListener("click", ({ target }) => target === element && element.close());
  return element;
}

export const $ = (selector, within = document) => within.querySelector(selector);
