// Finds the elements of index.html, and adds listeners to them. See tree.js for creating elements.

/** @param {HTMLDialogElement} dialog */
export function closeOnBackdropClick(dialog) {
  dialog.addEventListener("click", ({ target }) => {
    // A stray click must not discard a secret that is shown only once.
    if (target === dialog && !dialog.querySelector("[data-keep-open]")) dialog.close();
  });
}

/** The key code of a key that an input method editor (IME) has consumed. */
const IME_KEY_CODE = 229;

/**
 * Hides from all other listeners the keys that belong to an IME, such as the Enter that confirms a
 * Japanese word. Safari ends the composition before that key, so that only its code identifies it.
 */
export function ignoreImeKeys() {
  /** @param {KeyboardEvent} event */
  const listener = (event) => {
    if (event.isComposing || event.keyCode === IME_KEY_CODE) event.stopImmediatePropagation();
  };
  addEventListener("keydown", listener, { capture: true });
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
