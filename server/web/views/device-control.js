// The control that turns push notifications for this device on and off.

/** @import { ViewContext } from "../core/app.js" */
/** @import { Child } from "../lib/tree.js" */

import { formatRelative } from "../lib/format.js";
import { h } from "../lib/tree.js";
import { button, textButton } from "./controls.js";
import { HINTS } from "./hints.js";

/** The user is asked to log in again this long before the login expires. */
const LOGIN_WARNING_MS = 7 * 86_400_000;
let controlCount = 0;

export class DeviceControl {
  #state;
  #actions;
  #onLogIn;
  #id = `device-${controlCount++}`;
  /** The inputs of the last render that determine the buttons. */
  #signature = "";

  /**
   * @param {ViewContext} context
   * @param {() => void} [onLogIn] Called before the login form opens.
   */
  constructor({ state, actions }, onLogIn) {
    this.#state = state;
    this.#actions = actions;
    this.#onLogIn = onLogIn;
  }

  render() {
    const { device, user, serverAddresses, loginExpiresAt } = this.#state;
    const { contactId, obstacle, isBusy, status } = device;
    // The account is unknown until the first handshake.
    if (!serverAddresses) return h("div", { class: "device" });

    // When the buttons are replaced while one has the focus, the first new one receives it.
    const signature = JSON.stringify([contactId, obstacle, user.account, loginExpiresAt]);
    const hasFocus = Boolean(document.activeElement?.closest(`#${this.#id}`));
    const content = this.#renderContent(hasFocus && signature !== this.#signature);
    this.#signature = signature;
    return h(
      "div",
      { class: "device", id: this.#id },
      h("div", { key: signature, "aria-busy": String(isBusy) }, ...content),
      h("output", { class: status?.isError && "error" }, isBusy ? "Working…" : status?.text),
    );
  }

  /**
   * @param {boolean} autofocus Whether the first button takes the focus.
   * @returns {Child[]}
   */
  #renderContent(autofocus) {
    const { device, user, loginExpiresAt } = this.#state;
    const actions = this.#actions.device;
    if (device.obstacle) return [h("p", {}, HINTS.deviceObstacle[device.obstacle])];
    if (!user.account) return [h("p", {}, HINTS.device.noAccount)];

    if (!device.contactId) {
      const enable = this.#renderButton("Notify this device", () => actions.enable(), autofocus);
      return [h("div", { class: "row" }, enable), h("p", {}, HINTS.device.off)];
    }

    const isExpiring = loginExpiresAt !== null && loginExpiresAt - Date.now() < LOGIN_WARNING_MS;
    return [
      h(
        "div",
        { class: "row" },
        h("span", { class: "badge good" }, "On"),
        this.#renderButton("Send a test", () => actions.sendTest(), autofocus),
        this.#renderButton("Turn off", () => actions.disable()),
      ),
      h("p", {}, HINTS.device.on),
      isExpiring && this.#renderLoginWarning(loginExpiresAt),
    ];
  }

  /**
   * Renders a button that does nothing while a request is running.
   * @param {string} label
   * @param {() => void} run
   */
  #renderButton(label, run, autofocus = false) {
    const onclick = () => {
      if (!this.#state.device.isBusy) run();
    };
    return button(label, onclick, "", { autofocus });
  }

  /** @param {number} expiresAt */
  #renderLoginWarning(expiresAt) {
    const logIn = () => {
      this.#onLogIn?.();
      this.#actions.session.promptLogin();
    };
    return h(
      "p",
      {},
      `${HINTS.device.loginExpires(formatRelative(expiresAt))} `,
      textButton(`Log in for ${this.#state.hasPassword ? 90 : 30} days`, logIn),
    );
  }
}
