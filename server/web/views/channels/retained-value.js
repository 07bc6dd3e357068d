// Displays the retained value of the current channel above the composer.

/** @import { ReadonlyState, ViewContext } from "../../core/app.js" */

import { $ } from "../../lib/dom.js";
import { formatDateTime } from "../../lib/format.js";
import { linkify } from "../../lib/markdown.js";
import { isObject } from "../../lib/sanitize.js";
import { h, renderTree } from "../../lib/tree.js";
import { renderPayloadImage } from "../messages/attachment.js";
import { renderKeyValues } from "../messages/command-output.js";
import { columnsOf } from "../messages/layout.js";

/** @param {NonNullable<ReadonlyState["channels"]["retained"]>} retained */
function renderValue({ data, headers }) {
  if (headers.image) return renderPayloadImage(headers.image, String(data), (update) => update());
  if (isObject(data) && columnsOf(data)) return renderKeyValues(Object.entries(data));
  return h("p", {}, ...linkify(typeof data === "string" ? data : JSON.stringify(data)));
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
      h("b", { title: "The value that new MQTT subscribers receive" }, "Retained"),
      h("div", { key: retained.at, class: "value", tabindex: 0 }, renderValue(retained)),
      h("time", { datetime: retained.at }, formatDateTime(retained.at)),
    ];
    renderTree(this.#element, children ?? []);
  }
}
