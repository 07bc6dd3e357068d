// The tables of the admin area. A row asks its questions, and shows its forms and errors, below itself.

/** @import { Child } from "../../lib/tree.js" */
/** @import { Prompt, Work } from "../requests.js" */

import { formatNumber } from "../../lib/format.js";
import { h } from "../../lib/tree.js";
import { input, line, textButton } from "../controls.js";
import { Task } from "../requests.js";

/**
 * `name` stands in the name column, and `actions` at the end.
 * @typedef {{ key: string, name: Child, cells: Child[], actions?: Child[] }} Row
 */

const ROWS_PER_PAGE = 50;

/**
 * The field that narrows a table down.
 * @param {{ text: string }} filter
 * @param {string} label
 */
export const findField = (filter, label) =>
  input(filter, "text", label, { type: "search", placeholder: label });

export class Table {
  #className;
  #headings;
  #limit;
  /** The one row that is in use. @type {{ key: string, task: Task, panel?: () => Child } | null} */
  #opened = null;

  /**
   * @param {string} className
   * @param {string[]} headings Of the columns between the name and the actions.
   */
  constructor(className, headings, limit = ROWS_PER_PAGE) {
    this.#className = className;
    this.#headings = headings;
    this.#limit = limit;
  }

  /**
   * Closes any other row, and returns a new task that reports in this one.
   * @param {string} key
   * @param {(task: Task) => Child} [panel] Renders what stands below the row.
   */
  open(key, panel) {
    const task = new Task();
    this.#opened = { key, task, panel: panel && (() => panel(task)) };
    return task;
  }

  close = () => {
    this.#opened = null;
  };

  /** @param {string} key */
  hasPanel = (key) => this.#opened?.key === key && Boolean(this.#opened.panel);

  /**
   * Renders a row's button for something that cannot be undone.
   * @param {string} key
   * @param {Prompt} prompt Its answer is also the button's label.
   * @param {Work} work
   */
  askingButton = (key, prompt, work) =>
    textButton(prompt.answer, () => this.open(key).ask(prompt, work));

  /**
   * @template T
   * @param {readonly T[]} items
   * @param {(item: T) => Row} describe Called only for the displayed items.
   * @param {Child} emptyText
   */
  render(items, describe, emptyText) {
    if (!items.length) return h("p", { class: "foot empty" }, emptyText);
    /** @param {string} text */
    const hidden = (text) => h("th", {}, h("span", { class: "visually-hidden" }, text));
    const headings = this.#headings.map((text) => h("th", {}, text));
    const rows = items.slice(0, this.#limit).flatMap((item) => this.#renderRow(describe(item)));
    const remaining = items.length - this.#limit;
    const showMore = () => {
      this.#limit += ROWS_PER_PAGE;
    };
    return h(
      "div",
      {},
      h(
        "table",
        { class: `roster ${this.#className}` },
        h("thead", {}, h("tr", {}, hidden("Name"), ...headings, hidden("Actions"))),
        h("tbody", {}, ...rows),
      ),
      remaining > 0 && line(null, textButton(`${formatNumber(remaining)} more`, showMore)),
    );
  }

  /** @param {Row} row */
  #renderRow({ key, name, cells, actions = [] }) {
    const row = h(
      "tr",
      { key: `row ${key}` },
      h("th", { scope: "row" }, name),
      ...cells.map((cell, index) => h("td", { "data-label": this.#headings[index] }, cell)),
      h("td", { class: "row-actions" }, ...actions),
    );
    if (this.#opened?.key !== key) return [row];

    const { task, panel } = this.#opened;
    if (!panel && task.isIdle) return [row];
    const content = h("td", { colspan: cells.length + 1 }, panel?.(), task.render());
    return [row, h("tr", { key: `below ${key}`, class: "below" }, h("td"), content)];
  }
}
