// The composer's panel for a message's title, priority, tags and delivery time.

import { $, $$, query } from "../../lib/dom.js";

const MINUTE_MS = 60_000;
const DEFAULT_DELAY_MS = 20 * MINUTE_MS;

export class MessageOptions {
  #panel = $(".message-options");
  #toggleButtons = $$(".composer [data-field]");
  #headerFields = [
    query("#title", HTMLInputElement),
    query("#priority", HTMLSelectElement),
    query("#tags", HTMLInputElement),
  ];
  #timeField = query("#send-at", HTMLInputElement);
  /** @type {string | undefined} The ID of the field whose button opened the panel. */
  #activeField;

  /** @param {() => void} onDismiss Called when a toggle button closes the panel. */
  constructor(onDismiss) {
    for (const button of this.#toggleButtons) {
      button.onclick = () => {
        if (button.dataset.field === this.#activeField) {
          this.reset();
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

  /** The scheduled delivery time, or `null` to send immediately. */
  get time() {
    return this.#timeField.value ? new Date(this.#timeField.value) : null;
  }

  /** Returns the headers that are filled in. */
  headers() {
    const filled = this.#headerFields.filter(({ value }) => value.trim());
    return Object.fromEntries(filled.map(({ name, value }) => [name, value.trim()]));
  }

  /**
   * Opens the panel with the values of a scheduled message.
   * @param {Readonly<Record<string, string>>} headers
   * @param {string} time An ISO 8601 timestamp.
   */
  load(headers, time) {
    this.#setActiveField(this.#timeField.id);
    for (const field of this.#headerFields) field.value = headers[field.name] ?? "";
    this.#setDelay(Math.max(MINUTE_MS, Date.parse(time) - Date.now()));
  }

  /** @param {string} reason Displayed at the time field. */
  rejectTime(reason) {
    this.#timeField.setCustomValidity(reason);
    this.#timeField.reportValidity();
    this.#timeField.onblur = () => this.#timeField.setCustomValidity("");
  }

  /** Clears all fields and closes the panel. */
  reset() {
    for (const field of [...this.#headerFields, this.#timeField]) field.value = "";
    this.#setActiveField(undefined);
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
    const time = new Date(Date.now() + delayMs);
    // `datetime-local` expects local time without a zone.
    const local = new Date(time.getTime() - time.getTimezoneOffset() * MINUTE_MS);
    this.#timeField.value = delayMs ? local.toISOString().slice(0, 16) : "";
  }
}
