// Renders the scheduled messages at the end of a conversation.

/** @import { ReadonlyState, ViewContext } from "../../core/app.js" */
/** @import { Tree } from "../../lib/tree.js" */
/** @import { Composer } from "../composer/composer.js" */

import { formatDate, formatTime } from "../../lib/format.js";
import { sanitize } from "../../lib/sanitize.js";
import { singleLine } from "../../lib/text.js";
import { h, icon } from "../../lib/tree.js";
import { textButton } from "../controls.js";

/** @typedef {ReadonlyState["scheduled"][number]} ScheduledMessage */

/** Limited so that scheduled messages do not push the newest message out of view. */
const MAX_ROWS = 5;
const MAX_PREVIEW_LENGTH = 200;

export class ScheduledRows {
  #state;
  #actions;
  #composer;
  /** @type {readonly ScheduledMessage[] | undefined} */
  #messages;
  /** @type {Tree[]} */
  #rows = [];

  /**
   * @param {ViewContext} context
   * @param {Composer} composer
   */
  constructor({ state, actions }, composer) {
    this.#state = state;
    this.#actions = actions;
    this.#composer = composer;
  }

  /** Returns the rows. They are cached until the list changes, because previews can be slow. */
  render() {
    const { scheduled } = this.#state;
    if (scheduled === this.#messages) return this.#rows;
    this.#messages = scheduled;

    const { length } = scheduled;
    const heading =
      length > MAX_ROWS
        ? `Scheduled: ${MAX_ROWS} of ${length}. Use /schedules to list more.`
        : "Scheduled";
    const rows = scheduled
      .toSorted((a, b) => Number(this.#canEdit(b)) - Number(this.#canEdit(a)))
      .slice(0, MAX_ROWS)
      .map((message) => this.#renderRow(message));
    const divider = h("li", { key: "scheduled", class: "divider" }, h("span", {}, heading));
    this.#rows = length ? [divider, ...rows] : [];
    return this.#rows;
  }

  /** @param {ScheduledMessage} message */
  #canEdit({ from }) {
    return this.#state.isAdmin || from === this.#state.user.name;
  }

  /** @param {ScheduledMessage} message */
  #renderRow(message) {
    const cancel = () => this.#actions.sending.cancelScheduled(message.id);
    const edit = () => this.#composer.editScheduled(message);
    const buttons = h(
      "span",
      { class: "actions" },
      textButton("Edit", edit),
      textButton("Cancel", cancel),
    );
    const preview = singleLine(sanitize(message).data, MAX_PREVIEW_LENGTH);
    const date = formatDate(message.at);
    const day = date !== formatDate(Date.now()) && h("span", { class: "day" }, date);
    return h(
      "li",
      { key: message.id, class: "message scheduled", tabindex: -1 },
      h("span", { class: "sender" }, message.from),
      icon("clock", "Scheduled", "status-icon"),
      h("div", { class: "content" }, preview, day, this.#canEdit(message) && buttons),
      h("time", { datetime: message.at }, formatTime(message.at)),
    );
  }
}
