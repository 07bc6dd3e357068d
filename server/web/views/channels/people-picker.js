// A filterable list of accounts with checkboxes, for choosing the members of a private channel.

/** @import { ReadonlyState } from "../../core/app.js" */

import { foldName, fullName } from "../../core/people.js";
import { searchForm } from "../../lib/text.js";
import { h } from "../../lib/tree.js";
import { bind } from "../controls.js";
import { personLabel } from "../labels.js";

const MAX_ROWS = 200;

export class PeoplePicker {
  #state;
  /** @type {Set<string>} */
  #selected = new Set();
  #filter = { text: "" };

  /** @param {ReadonlyState} state */
  constructor(state) {
    this.#state = state;
  }

  get selected() {
    return [...this.#selected];
  }

  render() {
    const rows = this.#matchingNames().map((name) => this.#renderRow(name));
    return h(
      "div",
      { class: "people-picker" },
      h("label", { for: "people-filter" }, "Members"),
      h("input", {
        ...bind(this.#filter, "text"),
        id: "people-filter",
        type: "search",
        placeholder: "Filter by name",
        autocomplete: "off",
        onkeydown: (event) => this.#onKeyDown(/** @type {KeyboardEvent} */ (event)),
      }),
      h(
        "div",
        { class: "people-list", role: "group", "aria-label": "People" },
        ...rows,
        !rows.length && h("p", {}, "Nobody found"),
      ),
    );
  }

  /** Returns the other accounts that match the filter, people before programs. */
  #matchingNames() {
    const { people, user } = this.#state;
    const filter = searchForm(this.#filter.text.trim());
    const accounts = [...people.values()].sort((a, b) => Number(!!a.bot) - Number(!!b.bot));
    return accounts
      .map(({ name }) => name)
      .filter((name) => foldName(name) !== foldName(user.account ?? ""))
      .filter((name) => searchForm(fullName(this.#state, name)).includes(filter))
      .slice(0, MAX_ROWS);
  }

  /** @param {string} name */
  #renderRow(name) {
    const checked = this.#selected.has(name);
    const checkbox = h("input", { type: "checkbox", checked, onchange: () => this.#toggle(name) });
    return h("label", { key: name }, checkbox, personLabel(this.#state, name));
  }

  /**
   * Enter toggles the first match instead of submitting the form.
   * @param {KeyboardEvent} event
   */
  #onKeyDown(event) {
    if (event.key !== "Enter" || !this.#filter.text) return;
    event.preventDefault();
    const [first] = this.#matchingNames();
    if (first) this.#toggle(first);
    /** @type {HTMLInputElement} */ (event.target).select();
  }

  /** @param {string} name */
  #toggle(name) {
    if (!this.#selected.delete(name)) this.#selected.add(name);
  }
}
