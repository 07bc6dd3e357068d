// A filterable list of accounts with checkboxes, for choosing the members of a private channel.

/** @import { ReadonlyState } from "../../core/app.js" */

import { foldName, fullName } from "../../core/people.js";
import { el } from "../../lib/dom.js";
import { searchForm } from "../../lib/text.js";
import { personLabel } from "../labels.js";

const MAX_ROWS = 200;

export class PeoplePicker {
  #state;
  /** @type {Set<string>} */
  #selected = new Set();
  #filter = el("input", {
    class: "field",
    id: "people-filter",
    type: "search",
    placeholder: "Filter by name",
    autocomplete: "off",
  });
  #list = el("div", { class: "people-list", role: "group", "aria-label": "People" });
  /** The inputs of the last render. Presence is not among them, so that the focus is not lost. */
  #signature = "";

  element = el(
    "div",
    { class: "people-picker" },
    el("label", { for: this.#filter.id }, "Members"),
    this.#filter,
    this.#list,
  );

  /** @param {ReadonlyState} state */
  constructor(state) {
    this.#state = state;
    this.#filter.oninput = () => this.render();
    this.#filter.onkeydown = (event) => {
      // Enter picks the first match instead of submitting the form.
      if (event.key !== "Enter" || !this.#filter.value) return;
      event.preventDefault();
      this.#list.querySelector("input")?.click();
      this.#filter.select();
    };
  }

  get selected() {
    return [...this.#selected];
  }

  render() {
    const { people, user } = this.#state;
    const filter = searchForm(this.#filter.value.trim());
    const accounts = [...people.values()].sort((a, b) => Number(!!a.bot) - Number(!!b.bot));
    const names = accounts
      .map(({ name }) => name)
      .filter((name) => foldName(name) !== foldName(user.account ?? ""))
      .filter((name) => searchForm(fullName(this.#state, name)).includes(filter))
      .slice(0, MAX_ROWS);
    const signature = JSON.stringify(names);
    if (signature === this.#signature) return;
    this.#signature = signature;

    const rows = names.map((name) => this.#renderRow(name));
    this.#list.replaceChildren(...(rows.length ? rows : [el("p", {}, "Nobody found")]));
  }

  /** @param {string} name */
  #renderRow(name) {
    const checkbox = el("input", {
      type: "checkbox",
      checked: this.#selected.has(name),
    });
    checkbox.onchange = () => {
      if (checkbox.checked) this.#selected.add(name);
      else this.#selected.delete(name);
    };
    return el("label", {}, checkbox, personLabel(this.#state, name));
  }
}
