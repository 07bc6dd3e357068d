// The control that turns push notifications for this device on and off.

/** @import { ViewContext } from "../core/app.js" */
/** @import { Child } from "../lib/dom.js" */

import { $$, el, linkButton, toNodes } from "../lib/dom.js";
import { formatRelative } from "../lib/format.js";
import { HINTS } from "./hints.js";

/** The user is asked to log in again this long before the login expires. */
const LOGIN_WARNING_MS = 7 * 86_400_000;

export class DeviceControl {
  #content = el("div");
  #status = el("output");
  element = el("div", { class: "device" }, this.#content, this.#status);

  #state;
  #actions;
  #onLogIn;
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
    if (!serverAddresses) return;

    this.#content.ariaBusy = String(isBusy);
    const text = isBusy ? "Working…" : (status?.text ?? "");
    if (this.#status.dataset.text !== text) this.#status.replaceChildren(...toNodes([text]));
    this.#status.dataset.text = text;
    this.#status.className = status?.isError ? "error" : "";

    const signature = JSON.stringify([contactId, obstacle, user.account, loginExpiresAt]);
    if (signature === this.#signature) return;
    this.#signature = signature;
    const hadFocus = this.#content.contains(document.activeElement);
    this.#content.replaceChildren(...toNodes(this.#renderContent()));
    if (hadFocus) $$("button", this.#content)[0]?.focus();
  }

  /** @returns {Child[]} */
  #renderContent() {
    const { device, user, loginExpiresAt } = this.#state;
    const actions = this.#actions.device;
    if (device.obstacle) return [el("p", {}, HINTS.deviceObstacle[device.obstacle])];
    if (!user.account) return [el("p", {}, HINTS.device.noAccount)];

    /**
     * @param {string} label
     * @param {() => void} run
     */
    const button = (label, run) =>
      el(
        "button",
        { type: "button", class: "button", onclick: () => device.isBusy || run() },
        label,
      );
    if (!device.contactId) {
      return [
        el(
          "div",
          { class: "row" },
          button("Notify this device", () => actions.enable()),
        ),
        el("p", {}, HINTS.device.off),
      ];
    }

    const isExpiring = loginExpiresAt !== null && loginExpiresAt - Date.now() < LOGIN_WARNING_MS;
    return [
      el(
        "div",
        { class: "row" },
        el("span", { class: "badge good" }, "On"),
        button("Send a test", () => actions.sendTest()),
        button("Turn off", () => actions.disable()),
      ),
      el("p", {}, HINTS.device.on),
      isExpiring && this.#renderLoginWarning(loginExpiresAt),
    ];
  }

  /** @param {number} expiresAt */
  #renderLoginWarning(expiresAt) {
    const logIn = () => {
      this.#onLogIn?.();
      this.#actions.session.promptLogin();
    };
    return el(
      "p",
      {},
      `${HINTS.device.loginExpires(formatRelative(expiresAt))} `,
      linkButton(`Log in for ${this.#state.hasPassword ? 90 : 30} days`, logIn),
    );
  }
}
