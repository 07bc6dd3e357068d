// A titled section of the dashboard.

/** @import { ReadonlyState } from "../../core/app.js" */
/** @import { Child } from "../../lib/dom.js" */
/** @import { Column, RowData } from "./table.js" */

import { el } from "../../lib/dom.js";
import { formatDuration } from "../../lib/format.js";
import { Table } from "./table.js";

/** @typedef {NonNullable<ReadonlyState["dashboard"]>} Data */
/**
 * @typedef {object} SectionSpec
 * @property {string} id The element ID, which is also the URL fragment.
 * @property {string} title
 * @property {Column[]} columns
 * @property {(data: Data) => RowData[]} rows
 * @property {string} [tableClass]
 * @property {(data: Data) => string | null} [emptyText] The text for an empty table. `null` hides
 *   the section.
 * @property {HTMLElement} [newButton]
 * @property {() => boolean} [canCreate] Whether to show `newButton`. The default is `true`.
 * @property {Child[]} [controls] Displayed above the table.
 */

/** @type {Column} */
export const ACTION_COLUMN = { heading: "", className: "row-actions" };

/** Times within this many seconds are displayed as "now". */
const RECENT_SECONDS = 90;

/** @param {string | null} [timestamp] */
export function formatAge(timestamp) {
  if (!timestamp) return "never";
  const seconds = (Date.now() - Date.parse(timestamp)) / 1000;
  return seconds < RECENT_SECONDS ? "now" : `${formatDuration(seconds)} ago`;
}

/** @param {string | null} [timestamp] */
export function formatExpiry(timestamp) {
  if (!timestamp) return "never";
  const seconds = (Date.parse(timestamp) - Date.now()) / 1000;
  return seconds > 0 ? `in ${formatDuration(seconds)}` : "expired";
}

export class Section {
  /** @param {SectionSpec} spec */
  constructor(spec) {
    const { id, title, columns, tableClass, newButton, controls = [] } = spec;
    this.spec = spec;
    this.table = new Table(columns, tableClass);
    this.element = el(
      "section",
      { class: "dashboard-section", id, hidden: true },
      el("h2", {}, title, newButton),
      el("div", {}, ...controls, this.table.element),
    );
  }

  /** @param {Data} data */
  update(data) {
    const { rows, emptyText, newButton, canCreate } = this.spec;
    const text = emptyText?.(data);
    this.table.update(rows(data), text ?? "");
    this.element.hidden = text === null && this.table.size === 0;
    if (newButton && canCreate) newButton.hidden = !canCreate();
  }
}
