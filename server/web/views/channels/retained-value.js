// Displays the retained value of the current channel above the composer.

/** @import { ReadonlyState, ViewContext } from "../../core/app.js" */

import { $, el, toNodes } from "../../lib/dom.js";
import { formatDateTime } from "../../lib/format.js";
import { linkify } from "../../lib/markdown.js";
import { isObject } from "../../lib/sanitize.js";
import { renderPayloadImage } from "../messages/attachment.js";
import { renderKeyValues } from "../messages/command-output.js";
import { columnsOf } from "../messages/layout.js";

/** @param {NonNullable<ReadonlyState["channels"]["retained"]>} retained */
function renderValue({ data, headers }) {
  if (headers.image) return renderPayloadImage(headers.image, String(data), (update) => update());
  if (isObject(data) && columnsOf(data)) return renderKeyValues(Object.entries(data));
  return el("p", {}, ...linkify(typeof data === "string" ? data : JSON.stringify(data)));
}

export class RetainedValue {
  #state;
  #element = $(".retained");
  /** @type {object | null} */
  #rendered = null;

  /** @param {ViewContext} context */
  constructor({ state }) {
    this.#state = state;
  }

  render() {
    const { retained } = this.#state.channels;
    if (retained === this.#rendered) return;
    this.#rendered = retained;
    this.#element.hidden = !retained;
    const children = retained && [
      el("b", { title: "The value that new MQTT subscribers receive" }, "Retained"),
      el("div", { class: "value", tabindex: 0 }, renderValue(retained)),
      el("time", { datetime: retained.at }, formatDateTime(retained.at)),
    ];
    this.#element.replaceChildren(...toNodes(children ?? []));
  }
}
