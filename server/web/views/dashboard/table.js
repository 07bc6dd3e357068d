// A dashboard table. Rows are keyed and reused across updates, which preserves the focus and any
// open confirmation.

/** @import { Child } from "../../lib/dom.js" */

import { el, linkButton, onEscape, setChildren, toNodes } from "../../lib/dom.js";
import { errorMessage, formatNumber } from "../../lib/format.js";

/** @typedef {{ heading: string, className?: string }} Column */
/**
 * @typedef {object} RowAction
 * @property {string} label
 * @property {string} [confirmation] A question that the user must confirm first.
 * @property {() => Promise<void> | void} run
 */
/** @typedef {{ key: string, cells: Child[], actions?: RowAction[], className?: string }} RowData */

const INITIAL_ROWS = 8;
const ROWS_PER_PAGE = 100;

class TableRow {
  element = el("tr");

  #cells;
  #renderedActionLabels = "";
  #isConfirming = false;

  /** @param {Column[]} columns */
  constructor(columns) {
    this.#cells = columns.map(({ className }) => el("td", { class: className }));
    this.element.append(...this.#cells);
  }

  /** @param {RowData} data */
  update({ cells, actions = [], className = "" }) {
    for (const [index, content] of cells.entries())
      this.#cells[index]?.replaceChildren(...toNodes([content]));
    if (!this.#isConfirming) this.element.className = className;

    // The actions occupy the column after the data.
    const labels = actions.map(({ label }) => label).join();
    if (labels === this.#renderedActionLabels) return;
    this.#renderedActionLabels = labels;
    this.#cells[cells.length]?.replaceChildren(
      ...actions.map((action) => this.#renderButton(action)),
    );
  }

  /** @param {RowAction} action */
  #renderButton(action) {
    const button = el("button", { class: "row-button" }, action.label);
    button.onclick = () => (action.confirmation ? this.#confirm(action, button) : action.run());
    return button;
  }

  /**
   * Shows an inline confirmation, which also displays the error if the action fails.
   * @param {RowAction} action
   * @param {HTMLElement} trigger
   */
  #confirm({ label, confirmation, run }, trigger) {
    const message = el("span", { role: "alert" }, confirmation);
    const confirmButton = el("button", { class: "button" }, label);
    const cancelButton = el("button", { class: "row-button" }, "Cancel");
    const prompt = el("span", { class: "inline-confirm" }, message, confirmButton, cancelButton);
    const close = () => {
      this.#isConfirming = false;
      this.element.className = "";
      prompt.remove();
      trigger.focus();
    };
    onEscape(prompt, close);
    cancelButton.onclick = close;
    confirmButton.onclick = async () => {
      try {
        await run();
        close();
      } catch (error) {
        message.textContent = errorMessage(error);
      }
    };

    this.#isConfirming = true;
    this.element.className = "confirming";
    trigger.parentElement?.append(prompt);
    confirmButton.focus();
  }
}

export class Table {
  #columns;
  #table;
  #body = el("tbody");
  #emptyMessage = el("p", { class: "dimmed" });
  #moreButton = linkButton("", () => {
    this.#limit += ROWS_PER_PAGE;
    this.#render();
  });
  #limit = INITIAL_ROWS;
  /** @type {RowData[]} */
  #data = [];
  /** @type {Map<string, TableRow>} */
  #rows = new Map();

  /**
   * @param {Column[]} columns A column without a heading contains the actions.
   * @param {string} [className]
   */
  constructor(columns, className) {
    this.#columns = columns;
    const headings = columns.map((column) =>
      el(
        "th",
        { class: column.className, scope: "col" },
        column.heading || el("span", { class: "visually-hidden" }, "Actions"),
      ),
    );
    this.#table = el(
      "table",
      { class: className },
      el("thead", {}, el("tr", {}, ...headings)),
      this.#body,
    );
    this.element = el("div", {}, this.#table, this.#emptyMessage, this.#moreButton);
  }

  /** The number of rows, including those beyond the display limit. */
  get size() {
    return this.#data.length;
  }

  /** @param {RowData[]} data */
  update(data, emptyText = "") {
    this.#data = data;
    this.#emptyMessage.textContent = emptyText;
    this.#render();
  }

  #render() {
    const previous = this.#rows;
    this.#rows = new Map();
    const elements = this.#data.slice(0, this.#limit).map((data) => {
      const row = previous.get(data.key) ?? new TableRow(this.#columns);
      row.update(data);
      this.#rows.set(data.key, row);
      return row.element;
    });
    setChildren(this.#body, elements);

    this.#table.hidden = this.size === 0;
    this.#emptyMessage.hidden = this.size > 0;
    this.#moreButton.hidden = this.size <= this.#limit;
    this.#moreButton.textContent = `${formatNumber(this.size - this.#limit)} more`;
  }
}
