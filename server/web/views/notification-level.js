// The notification level of the current conversation.

/** @import { ViewContext } from "../core/app.js" */
/** @import { NotifyLevel } from "../core/protocol.js" */

import { $, query } from "../lib/dom.js";

export class NotificationLevel {
  #state;
  #select = query("#conversation-level select", HTMLSelectElement);

  /** @param {ViewContext} context */
  constructor({ state, actions }) {
    this.#state = state;
    this.#select.onchange = () =>
      actions.sync.setNotify(/** @type {NotifyLevel} */ (this.#select.value));
  }

  render() {
    const { current } = this.#state;
    $("#conversation-level").hidden = !current.key || Boolean(current.isPreview);
    if (this.#select.value !== current.notify) this.#select.value = current.notify;
  }
}
