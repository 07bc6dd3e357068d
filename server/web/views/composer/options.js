// The composer's panel for a draft's title, priority, tags and delivery time.

/** @import { Draft } from "../../core/drafts.js" */

import { hasOptions, NO_OPTIONS } from "../../core/drafts.js";
import { toLocalInput } from "../../core/schedules.js";
import { $, $$, query } from "../../lib/dom.js";

const MINUTE_MS = 60_000;
const DEFAULT_DELAY_MS = 20 * MINUTE_MS;

export class MessageOptions {
  #panel = $(".message-options");
  #toggleButtons = $$(".composer [data-field]");
  #timeField = query("#send-at", HTMLInputElement);
  #fields = /** @type {const} */ ([
    ["title", query("#title", HTMLInputElement)],
    ["priority", query("#priority", HTMLSelectElement)],
    ["tags", query("#tags", HTMLInputElement)],
    ["time", this.#timeField],
  ]);
  #onChange;
  /** @type {string | undefined} The ID of the field whose button opened the panel. */
  #activeField;

  /**
   * @param {(changes: Partial<Draft>) => void} onChange
   * @param {() => void} onDismiss Called when a toggle button closes the panel.
   */
  constructor(onChange, onDismiss) {
    this.#onChange = onChange;
    for (const [name, field] of this.#fields) {
      field.oninput = () => onChange({ [name]: field.value });
    }
    for (const button of this.#toggleButtons) {
      button.onclick = () => {
        if (button.dataset.field === this.#activeField) {
          this.dismiss();
          onDismiss();
        } else {
          this.#focusField(button.dataset.field);
        }
      };
    }
    for (const button of $$(".message-options [data-minutes]")) {
      button.onclick = () => this.#setDelay(Number(button.dataset.minutes) * MINUTE_MS);
    }
  }

  get isOpen() {
    return !this.#panel.hidden;
  }

  /**
   * Displays the options of a draft. If it has any, the panel opens, so that none applies unseen.
   * @param {Readonly<Draft>} draft
   */
  render(draft) {
    for (const [name, field] of this.#fields) {
      if (field.value !== draft[name]) field.value = draft[name];
    }
    if (!this.isOpen && hasOptions(draft)) this.#setActiveField(draft.time ? "send-at" : "title");
  }

  /** @param {string} reason Displayed at the time field. */
  rejectTime(reason) {
    this.#timeField.setCustomValidity(reason);
    this.#timeField.reportValidity();
    this.#timeField.onblur = () => this.#timeField.setCustomValidity("");
  }

  /** Closes the panel until the next draft with options is displayed. */
  close() {
    this.#setActiveField(undefined);
  }

  /** Removes the options from the draft, and closes the panel. */
  dismiss() {
    this.#onChange(NO_OPTIONS);
    this.close();
  }

  /** @param {string | undefined} id */
  #focusField(id) {
    this.#setActiveField(id);
    $(`#${id}`).focus();
    if (id === this.#timeField.id && !this.#timeField.value) this.#setDelay(DEFAULT_DELAY_MS);
  }

  /** @param {string | undefined} id */
  #setActiveField(id) {
    this.#activeField = id;
    this.#panel.hidden = !id;
    for (const button of this.#toggleButtons) {
      button.setAttribute("aria-pressed", String(button.dataset.field === id));
    }
  }

  /** @param {number} delayMs Zero clears the time. */
  #setDelay(delayMs) {
    this.#onChange({ time: delayMs ? toLocalInput(Date.now() + delayMs) : "" });
  }
}
