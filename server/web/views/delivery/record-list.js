// A list of records, each with a state, a description and buttons. Each row keeps its open prompt
// and the result of its last action while the list changes.

/** @import { Listing } from "../../core/controllers/delivery.js" */
/** @import { Child } from "../../lib/tree.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Badge } from "./descriptions.js" */

import { $ } from "../../lib/dom.js";
import { errorMessage, formatNumber } from "../../lib/format.js";
import { classNames, h } from "../../lib/tree.js";
import { button } from "../controls.js";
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
let rowCount = 0;

class RecordRow {
  #id = `record-${rowCount++}`;
  /** The labels of the actions in the last render. */
  #labels = "";
  /** @type {{ question: string, answers: RecordAction[], takesFocus: boolean } | null} */
  #prompt = null;
  /** @type {Child} The result of the last action. */
  #output = null;
  #isRunning = false;

  /** @param {RecordData} data */
  render({ key, badge, content, actions, selection }) {
    const labels = actions.map(({ label }) => label).join();
    if (labels !== this.#labels) this.#resetButtons();
    this.#labels = labels;

    const checkbox = h("input", {
      type: "checkbox",
      "aria-label": selection?.label,
      checked: selection?.isSelected ?? false,
      onchange: selection?.toggle,
    });
    return h(
      "li",
      { key, id: this.#id, class: "record", tabindex: -1 },
      h("label", { class: "record-selector", hidden: !selection }, checkbox),
      h("div", { class: "record-summary" }, renderBadge(badge), h("div", {}, ...content)),
      this.#renderButtons(actions),
      h("output", {}, this.#output),
    );
  }

  /**
   * Renders the open prompt with its answers, or else `actions`.
   * @param {RecordAction[]} actions
   */
  #renderButtons(actions) {
    const prompt = this.#prompt;
    const buttons = (prompt?.answers ?? actions).map((action, index) =>
      button(action.label, (event) => this.#activate(action, event), action.style, {
        // The key ensures that a click that began on one button cannot run another action.
        key: `${prompt ? "answer" : "action"} ${action.label}`,
        autofocus: prompt?.takesFocus && index === 0,
      }),
    );
    /** @param {Event} event */
    const onkeydown = (event) => {
      if (/** @type {KeyboardEvent} */ (event).key === "Escape") this.#resetButtons();
    };
    return h(
      "div",
      {
        class: classNames("record-actions", prompt !== null && "prompt"),
        "aria-busy": this.#isRunning && "true",
        onkeydown,
      },
      prompt && h("span", { role: "alert" }, prompt.question),
      ...buttons,
    );
  }

  get #isButtonFocused() {
    return Boolean(document.activeElement?.closest(`#${this.#id} > .record-actions`));
  }

  /** Closes the prompt. A button's focus moves to the row, so a repeated key press runs nothing. */
  #resetButtons() {
    this.#prompt = null;
    if (this.#isButtonFocused) $(`#${this.#id}`).focus();
  }

  /**
   * @param {RecordAction} action
   * @param {Event} event
   */
  async #activate({ run, prompt }, event) {
    // By the second click of a double click, another button may have taken the place of the first.
    if (this.#isRunning || (event instanceof MouseEvent && event.detail > 1)) return;
    this.#output = null;
    if (prompt) {
      const answers = [...prompt.answers, { label: "Cancel" }];
      this.#prompt = { question: prompt.question, answers, takesFocus: this.#isButtonFocused };
      return;
    }

    this.#isRunning = true;
    try {
      this.#output = (await run?.()) || null;
    } catch (error) {
      this.#output = h("p", { class: "error" }, errorMessage(error));
    }
    this.#isRunning = false;
    if (this.#prompt) this.#resetButtons();
  }
}

export class RecordList {
  #limit = ROWS_PER_PAGE;
  /** @type {Map<string, RecordRow>} The displayed rows by key. */
  #rows = new Map();

  /**
   * @template T
   * @param {Omit<DeepReadonly<Listing<unknown>>, "items"> & { items: readonly T[] }} listing
   * @param {(item: T) => RecordData} describe Called only for the displayed items.
   * @param {Child[]} emptyContent
   * @param {(count: number) => unknown} [load] Loads the first `count` items of a listing with a total.
   */
  render(
    { items, total = items.length, isLoaded, isTruncated, error },
    describe,
    emptyContent,
    load,
  ) {
    const previous = this.#rows;
    this.#rows = new Map();
    const rows = [];
    for (const data of items.slice(0, this.#limit).map(describe)) {
      const row = previous.get(data.key) ?? new RecordRow();
      this.#rows.set(data.key, row);
      rows.push(row.render(data));
    }

    const remaining = total - rows.length;
    const showMore = () => {
      this.#limit = rows.length + ROWS_PER_PAGE;
      load?.(this.#limit);
    };
    const moreButton = h(
      "button",
      { type: "button", class: "link-button", hidden: remaining <= 0, onclick: showMore },
      remaining > 0 && `${formatNumber(remaining)} more`,
    );

    /** @type {Child[]} */
    let note = [];
    if (error) note = [`${isLoaded ? "Could not refresh" : "Not available"}: ${error}`];
    else if (!isLoaded) note = ["Loading…"];
    else if (!items.length) note = emptyContent;
    else if (isTruncated && remaining <= 0) note = ["The hub has more than it can list here."];
    return h(
      "div",
      {},
      h("ul", { class: "records" }, ...rows),
      moreButton,
      h("div", { class: "note" }, ...note),
    );
  }
}
