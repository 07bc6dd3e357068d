// A list of choices that belongs to an input: the arrows choose, while the focus stays where one types. The composer's
// completions and the switcher are both this.

import { el, fill } from "../lib/dom.js";

export class Choices {
  /** `take` gets the option that was chosen. */
  constructor(input, list, take) {
    Object.assign(this, { input, list, take, options: [], at: 0 });
  }

  get isOpen() {
    return this.options.length > 0;
  }

  /** Options have a `label`, and may have a `hint`. The first one is chosen. */
  show(options, at = 0) {
    this.options = options;
    this.list.hidden = !options.length;
    const stay = (event) => event.preventDefault(); // the focus stays in the input
    fill(this.list, options.map((option, n) =>
      el("li", { role: "option", id: `${this.list.id}-${n}`, onmousedown: stay, onclick: () => this.take(option) },
        ["span", {}, ...[option.label].flat(1)], option.hint && ["small", {}, option.hint])));
    this.move(at - this.at);
  }

  move(by) {
    if (!this.isOpen) return this.input.removeAttribute("aria-activedescendant");
    this.at = (this.at + by + this.options.length) % this.options.length;
    [...this.list.children].forEach((row, n) => row.setAttribute("aria-selected", String(n === this.at)));
    const row = this.list.children[this.at];
    row.scrollIntoView({ block: "nearest" });
    this.input.setAttribute("aria-activedescendant", row.id);
  }

  /** Whether a key was for the list. */
  key(event) {
    if (!this.isOpen) return false;
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (step) this.move(step);
    else if (event.key === "Enter" || event.key === "Tab") this.take(this.options[this.at]);
    else return false;
    event.preventDefault();
    return true;
  }
}
