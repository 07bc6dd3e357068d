// A list of records, each with a state, a description and buttons. Rows are keyed and reused across
// updates, which preserves the focus, an open prompt and the result of the last action.

/** @import { Listing } from "../../core/controllers/delivery.js" */
/** @import { Child } from "../../lib/dom.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Badge } from "./descriptions.js" */

import {
  $$,
  classNames,
  el,
  linkButton,
  morph,
  onEscape,
  setChildren,
  toNodes,
} from "../../lib/dom.js";
import { errorMessage, formatNumber } from "../../lib/format.js";
import { renderBadge } from "./parts.js";

/**
 * A button. It either runs, or asks a question whose answers are buttons.
 * @typedef {object} RecordAction
 * @property {string} label
 * @property {"primary" | "danger"} [style]
 * @property {() => Promise<Child> | Promise<void>} [run] Resolves to the result to display.
 * @property {{ question: string, answers: RecordAction[] }} [prompt]
 */
/**
 * @typedef {object} RecordData
 * @property {string} key
 * @property {Badge} badge
 * @property {Child[]} content
 * @property {RecordAction[]} actions
 * @property {{ label: string, isSelected: boolean, toggle: () => void }} [selection] Its checkbox.
 */

const ROWS_PER_PAGE = 50;

/**
 * Returns an action that the user must confirm.
 * @param {string} label
 * @param {string} question
 * @param {RecordAction["run"]} run
 * @returns {RecordAction}
 */
export const confirmedAction = (label, question, run) => ({
  label,
  prompt: { question, answers: [{ label, style: "danger", run }] },
});

class RecordRow {
  #checkbox = el("input", { type: "checkbox" });
  #selector = el("label", { class: "record-selector" }, this.#checkbox);
  #summary = el("div", { class: "record-summary" });
  #buttons = el("div", { class: "record-actions" });
  #output = el("output");
  element = el(
    "li",
    { class: "record", tabindex: -1 },
    this.#selector,
    this.#summary,
    this.#buttons,
    this.#output,
  );

  /** @type {RecordAction[]} */
  #actions = [];
  #isRunning = false;

  constructor() {
    onEscape(this.#buttons, () => this.#showButtons(this.#actions));
  }

  /** @param {RecordData} data */
  update({ badge, content, actions, selection }) {
    this.#selector.hidden = !selection;
    this.#checkbox.ariaLabel = selection?.label ?? null;
    this.#checkbox.checked = selection?.isSelected ?? false;
    this.#checkbox.onchange = selection?.toggle ?? null;
    morph(this.#summary, [renderBadge(badge), el("div", {}, ...content)]);
    /** @param {RecordAction[]} list */
    const labels = (list) => list.map(({ label }) => label).join();
    if (labels(actions) !== labels(this.#actions)) this.#showButtons(actions);
    this.#actions = actions;
  }

  /**
   * @param {RecordAction[]} actions
   * @param {string} [question]
   */
  #showButtons(actions, question) {
    const hadFocus = this.#buttons.contains(document.activeElement);
    const buttons = actions.map((action) => {
      const onclick = () => this.#activate(action);
      return el("button", { class: classNames("button", action.style), onclick }, action.label);
    });
    const prompt = question && el("span", { role: "alert" }, question);
    this.#buttons.replaceChildren(...toNodes([prompt, ...buttons]));
    this.#buttons.classList.toggle("prompt", Boolean(question));
    // Without a question, the focus goes to the row, so that a repeated key press runs nothing.
    if (hadFocus) (question ? $$("button", this.#buttons)[0] : this.element)?.focus();
  }

  /** @param {RecordAction} action */
  async #activate({ run, prompt }) {
    if (this.#isRunning) return;
    this.#output.replaceChildren();
    if (prompt) {
      this.#showButtons([...prompt.answers, { label: "Cancel" }], prompt.question);
      return;
    }

    this.#isRunning = true;
    this.#buttons.ariaBusy = "true";
    try {
      this.#output.replaceChildren(...toNodes([(await run?.()) || null]));
    } catch (error) {
      this.#output.replaceChildren(el("p", { class: "error" }, errorMessage(error)));
    }
    this.#isRunning = false;
    this.#buttons.ariaBusy = null;
    if (this.#buttons.classList.contains("prompt")) this.#showButtons(this.#actions);
  }
}

export class RecordList {
  #list = el("ul", { class: "records" });
  #note = el("div", { class: "note" });
  #moreButton = linkButton("", () => {
    this.#limit += ROWS_PER_PAGE;
    this.#render();
  });
  element = el("div", {}, this.#list, this.#moreButton, this.#note);

  #limit = ROWS_PER_PAGE;
  #render = () => {};
  /** @type {Map<string, RecordRow>} */
  #rows = new Map();

  /**
   * @template T
   * @param {Omit<DeepReadonly<Listing<unknown>>, "items"> & { items: readonly T[] }} listing
   * @param {(item: T) => RecordData} describe Called only for the displayed items.
   * @param {Child[]} emptyContent
   */
  update(listing, describe, emptyContent) {
    const { items, isLoaded, isTruncated, error } = listing;
    this.#render = () => this.update(listing, describe, emptyContent);

    const previous = this.#rows;
    this.#rows = new Map();
    for (const data of items.slice(0, this.#limit).map(describe)) {
      const row = previous.get(data.key) ?? new RecordRow();
      row.update(data);
      this.#rows.set(data.key, row);
    }
    setChildren(
      this.#list,
      [...this.#rows.values()].map(({ element }) => element),
    );

    const remaining = items.length - this.#limit;
    this.#moreButton.hidden = remaining <= 0;
    morph(this.#moreButton, toNodes([remaining > 0 && `${formatNumber(remaining)} more`]));

    /** @type {Child[]} */
    let note = [];
    if (error) note = [`${isLoaded ? "Could not refresh" : "Not available"}: ${error}`];
    else if (!isLoaded) note = ["Loading…"];
    else if (!items.length) note = emptyContent;
    else if (isTruncated && remaining <= 0) note = ["The hub has more than it can list here."];
    morph(this.#note, toNodes(note));
  }
}
