// The notification level of the current conversation, and the choice of which of its messages are
// pushed to the user's devices.

/** @import { ViewContext } from "../core/app.js" */
/** @import { Level } from "../core/notifications.js" */
/** @import { NotifyLevel } from "../core/protocol.js" */

import { kindOf, nameOf } from "../core/names.js";
import { levelOf, personalRoutes } from "../core/notifications.js";
import { $, query, toNodes } from "../lib/dom.js";
import { errorMessage } from "../lib/format.js";

export class NotificationLevel {
  #state;
  #delivery;
  #level = query("#conversation-level select", HTMLSelectElement);
  #select = query("#notification-level select", HTMLSelectElement);
  #error = $("#notification-level .error");
  #pendingChanges = 0;
  #queue = Promise.resolve();

  /** @param {ViewContext} context */
  constructor({ state, actions, on }) {
    this.#state = state;
    this.#delivery = actions.delivery;
    this.#level.onchange = () =>
      actions.sync.setNotify(/** @type {NotifyLevel} */ (this.#level.value));
    this.#select.onchange = () => this.#change();
    on("conversationSwitched", () => this.#error.replaceChildren());
  }

  render() {
    const { current, user, delivery } = this.#state;
    $("#conversation-level").hidden = !current.key || Boolean(current.isPreview);
    if (this.#level.value !== current.notify) this.#level.value = current.notify;

    const { account = "" } = user;
    const { items, isLoaded } = delivery.routes;
    const isAvailable = account && isLoaded && current.key && kindOf(current.key) !== "direct";
    $("#notification-level").hidden = !isAvailable;
    $("#muted-hint").hidden = !current.isMuted;
    if (!isAvailable || this.#pendingChanges) return;

    const level = levelOf(personalRoutes(items, nameOf(current.key), account));
    if (this.#select.value !== level) this.#select.value = level;
    const person = `person:${account}`.toLowerCase();
    const hasDevice = items.some(({ source }) => source.toLowerCase() === person);
    $("#notification-level a").hidden = hasDevice;
  }

  /** Applies changes in order, because each arrow key press in the select is a change. */
  #change() {
    const { key } = this.#state.current;
    const level = /** @type {Level} */ (this.#select.value);
    this.#error.replaceChildren();
    this.#pendingChanges++;
    this.#queue = this.#queue
      .then(() => this.#delivery.setLevel(key, level))
      .catch((error) => this.#error.replaceChildren(...toNodes([errorMessage(error)])))
      .then(() => {
        this.#pendingChanges--;
        this.render();
      });
  }
}
