// A table of the hub's pages. Its rows stay the same elements while their figures change, so that a focus, a question or the
// pointer never loses its row. What cannot be taken back asks in its row first.

import { el, fill, nodes, svg } from "../../lib/dom.js";
import { number } from "../../lib/text.js";

/** A line of values over time, on the scale of `top` or of its greatest value. */
export function spark(values, top = Math.max(...values, 1)) {
  const points = values.map((value, n) => `${((n * 120) / Math.max(1, values.length - 1)).toFixed(1)} ${(23 - (value / top) * 21).toFixed(1)}`);
  if (points.length === 1) points.push(`120 ${points[0].split(" ")[1]}`);
  const path = `M${points.join(" ")}`;
  return svg("svg", { class: "spark", viewBox: "0 0 120 24", preserveAspectRatio: "none", "aria-hidden": "true" },
    svg("path", { class: "area", d: `${path} V24 H0z` }), svg("path", { d: path }));
}

/** Whether it is several children, and not the tag, properties and children of one. */
const isList = (cell) => Array.isArray(cell) && !(typeof cell[0] === "string" && cell[1]?.constructor === Object);

export class Table {
  /** Columns are `[heading, class]`. Rows of `update` are `{ key, cells, actions, class }`. */
  constructor(columns, { few = 8, empty = "", ...props } = {}) {
    this.rows = new Map();
    this.limit = few;
    this.body = el("tbody");
    this.more = el("button", { class: "quiet", onclick: () => this.grow() });
    this.none = el("p", { class: "dim" }, empty);
    this.headings = columns.map(([heading, classes]) => el("th", { class: classes, scope: "col" }, heading || ["span", { class: "vh" }, "Actions"]));
    this.columns = columns;
    this.table = el("table", props, el("thead", {}, el("tr", {}, ...this.headings)), this.body);
    this.element = el("div", {}, this.table, this.none, this.more);
  }

  grow() {
    this.limit += 100;
    this.update(this.all);
  }

  update(all) {
    this.all = all;
    const rows = all.slice(0, this.limit).map((row) => this.row(row));
    this.rows = new Map(rows.map((row) => [row.key, row]));
    fill(this.body, rows.map(({ element }) => element));
    this.table.hidden = !all.length;
    this.none.hidden = all.length > 0;
    this.more.hidden = all.length <= this.limit;
    this.more.textContent = `${number(all.length - this.limit)} more`;
  }

  row({ key, cells, actions = [], classes = "" }) {
    const row = this.rows.get(key) ?? { key, element: el("tr"), cells: [], actions: null };
    cells.forEach((cell, n) => {
      row.cells[n] ??= row.element.appendChild(el("td", { class: this.columns[n][1] }));
      row.cells[n].replaceChildren(...nodes(isList(cell) ? cell : [cell]));
    });
    const names = actions.map(({ name }) => name).join();
    if (row.actions !== names && this.columns.length > cells.length) {
      row.end ??= row.element.appendChild(el("td", { class: "end" }));
      row.end.replaceChildren(...actions.map((action) => this.button(row, action)));
      row.actions = names;
    }
    if (!row.isAsked) row.element.className = classes;
    return row;
  }

  /** `ask` is the question of an action that needs one, `run` does it and may fail. */
  button(row, { name, ask, run }) {
    const button = el("button", { class: "kick" }, name);
    const close = () => {
      row.isAsked = false;
      row.element.className = "";
      row.end.lastChild.remove();
      button.focus();
    };
    const sure = () => {
      const words = el("span", { role: "alert" }, ask);
      const act = () => run().then(close, (error) => (words.textContent = error.message));
      row.isAsked = true;
      row.element.className = "asked";
      row.end.append(el("span", { class: "sure", onkeydown: (event) => event.key === "Escape" && close() }, words,
        ["button", { class: "button", onclick: act }, name], ["button", { class: "kick", onclick: close }, "Keep"]));
      row.end.lastChild.querySelector("button").focus();
    };
    button.onclick = ask ? sure : run;
    return button;
  }
}
