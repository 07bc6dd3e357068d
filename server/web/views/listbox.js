// A list of options that is controlled from a text input, which retains the focus.

/** @import { Child } from "../lib/tree.js" */

import { h, renderTree } from "../lib/tree.js";

/** @template {{ label: Child, hint?: Child }} Option */
export class Listbox {
  /** @type {readonly Option[]} */
  options = [];

  #input;
  #list;
  #onSelect;
  #activeIndex = 0;

  /**
   * @param {HTMLElement} input
   * @param {HTMLElement} list
   * @param {(option: Option) => void} onSelect
   */
  constructor(input, list, onSelect) {
    this.#input = input;
    this.#list = list;
    this.#onSelect = onSelect;
    // Prevents a click from moving the focus out of the input.
    list.onmousedown = (event) => event.preventDefault();
  }

  get isOpen() {
    return this.options.length > 0;
  }

  get isFirstActive() {
    return this.#activeIndex === 0;
  }

  /**
   * Replaces the options and activates the first one.
   * @param {readonly Option[]} options
   */
  show(options) {
    this.options = options;
    this.#list.hidden = !options.length;
    // Screen readers announce the active option only if it is a new element.
    this.#list.replaceChildren();
    this.#activate(0);
  }

  hide() {
    this.show([]);
  }

  /**
   * Handles the arrow keys, Enter and Tab. Returns whether the key was consumed.
   * @param {KeyboardEvent} event
   */
  handleKey(event) {
    const active = this.options[this.#activeIndex];
    if (!active) return false;

    const { length } = this.options;
    if (event.key === "ArrowUp") this.#activate((this.#activeIndex + length - 1) % length);
    else if (event.key === "ArrowDown") this.#activate((this.#activeIndex + 1) % length);
    else if (event.key === "Enter" || event.key === "Tab") this.#onSelect(active);
    else return false;
    event.preventDefault();
    return true;
  }

  /** @param {number} index */
  #activate(index) {
    this.#activeIndex = index;
    const rows = this.options.map((option, position) =>
      h(
        "li",
        {
          role: "option",
          id: `${this.#list.id}-${position}`,
          "aria-selected": String(position === index),
          onclick: () => this.#onSelect(option),
        },
        h("span", {}, option.label),
        option.hint && h("small", {}, option.hint),
      ),
    );
    renderTree(this.#list, rows);

    const active = this.#list.children[index];
    if (active) {
      active.scrollIntoView({ block: "nearest" });
      this.#input.setAttribute("aria-activedescendant", active.id);
    } else {
      this.#input.removeAttribute("aria-activedescendant");
    }
  }
}
