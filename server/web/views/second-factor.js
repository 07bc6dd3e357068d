// The panel of the settings that turns the user's second factor on and off.

/** @import { ViewContext } from "../core/app.js" */
/** @import { PasswordUse, TotpSetupReply } from "../core/protocol.js" */
/** @import { Child, Props } from "../lib/tree.js" */
/** @import { Dialog } from "./dialog.js" */

import { errorMessage, formatRelative, pluralize } from "../lib/format.js";
import { h } from "../lib/tree.js";
import { endOtherSessions } from "./admin/tokens.js";
import {
  bind,
  button,
  copyable,
  form,
  formError,
  problem,
  soft,
  submitButton,
} from "./controls.js";
import { HINTS } from "./hints.js";
import { renderQrCode } from "./qr-code.js";
import { Task } from "./requests.js";

/** @type {Record<string, string>} By protocol. */
const PASSWORD_USERS = {
  http: "A script or app",
  mqtt: "An MQTT device",
  nats: "A NATS client",
  smtp: "A device that sends mail",
};

/** @param {PasswordUse} use */
function describePasswordUse({ protocol, address, used_at }) {
  const user = PASSWORD_USERS[protocol] ?? "A program";
  return `${user} at ${address}, last seen ${formatRelative(used_at)}`;
}

/**
 * Creates the state of the panel, and returns the function that renders its current step.
 * @param {ViewContext} context
 * @param {Dialog} dialog
 * @returns {() => Child}
 */
export function secondFactorPanel({ state, actions: { session, setup, admin } }, dialog) {
  const draft = { password: "", code: "" };
  const task = new Task();
  /** @type {() => Child} */
  let step = () => soft("Loading…");
  let otherSessionCount = 0;

  async function load() {
    try {
      const own = await session.fetchOwnAccess();
      otherSessionCount = own.otherSessionCount;
      step = own.hasSecondFactor
        ? () => renderPasswordForm(HINTS.secondFactor.on, "Turn off", turnOff)
        : () => renderPasswordForm(HINTS.secondFactor.off, "Continue", prepare);
    } catch (error) {
      step = () => formError(errorMessage(error));
    }
    dialog.render();
  }

  async function prepare() {
    const totp = await session.prepareSecondFactor(draft.password);
    const qrRows = await setup.fetchQrCode(totp.uri);
    step = () => renderCodeForm(totp, qrRows);
  }

  /** @param {string} secret */
  async function turnOn(secret) {
    const codes = await session.turnOnSecondFactor(draft.password, secret, draft.code);
    step = () => renderRecoveryCodes(codes.join("\n"));
  }

  async function turnOff() {
    await session.turnOffSecondFactor(draft.password);
    step = () => h("p", { role: "status" }, "Two-factor authentication is off.");
  }

  /**
   * @param {string} explanation
   * @param {string} label
   * @param {() => Promise<void>} work
   */
  function renderPasswordForm(explanation, label, work) {
    return form(
      { submit: () => task.run(work), className: "second-factor" },
      h("p", {}, explanation),
      // Identifies the account to password managers.
      h("input", { hidden: true, autocomplete: "username", defaultValue: state.user.account }),
      renderField("password", "Current password", label, {
        type: "password",
        autocomplete: "current-password",
        autofocus: true,
      }),
      formError(task.error),
    );
  }

  /**
   * @param {TotpSetupReply} totp
   * @param {string[]} qrRows
   */
  function renderCodeForm({ secret, uri, password_uses: uses }, qrRows) {
    const lines = [...uses.map(describePasswordUse), HINTS.secondFactor.passwordUses];
    const consequence = h("span", { class: "lines" }, lines.join("\n"));
    return form(
      { submit: () => task.run(() => turnOn(secret)), className: "second-factor" },
      uses.length > 0 && problem("These will stop working", consequence),
      // With the focus on the field, a phone would scroll past the warning and the QR code.
      h("p", { key: "scan", tabindex: -1, autofocus: true }, HINTS.secondFactor.scan),
      renderQrCode(qrRows),
      copyable(secret),
      // A link without a target would be routed within the page.
      h("a", { href: uri, target: "_self" }, "Open in an app on this device"),
      formError(task.error),
      renderField("code", "Code", "Turn on", {
        autocomplete: "one-time-code",
        inputmode: "numeric",
      }),
    );
  }

  /**
   * @param {keyof typeof draft} field
   * @param {string} label
   * @param {string} action The label of the button that submits it.
   * @param {Props} props
   */
  function renderField(field, label, action, props) {
    const id = `second-factor-${field}`;
    return h(
      "div",
      { class: "row", key: field },
      h("label", { for: id }, label),
      h("input", { ...bind(draft, field), id, required: true, ...props }),
      submitButton(action),
    );
  }

  /** @param {string} codes One on each line. */
  function renderRecoveryCodes(codes) {
    const download = {
      class: "button",
      href: `data:text/plain,${encodeURIComponent(`${codes}\n`)}`,
      download: `hubbub-recovery-codes-${state.user.account}.txt`,
      target: "_self",
    };
    const endSessions = async () => {
      const outcome = await endOtherSessions(admin);
      otherSessionCount = 0;
      return outcome;
    };
    return h(
      "div",
      { class: "second-factor", "data-keep-open": true },
      h(
        "p",
        { tabindex: -1, autofocus: true },
        `Two-factor authentication is on. ${HINTS.secondFactor.recoveryCodes}`,
      ),
      copyable(codes),
      h("div", { class: "row" }, h("a", download, "Download")),
      otherSessionCount > 0 &&
        h("p", {}, HINTS.secondFactor.otherSessions(pluralize(otherSessionCount, "other session"))),
      h(
        "div",
        { class: "row" },
        otherSessionCount > 0 && button("End all other sessions", () => task.run(endSessions)),
        button("Done", dialog.close, "primary"),
      ),
      task.render(),
    );
  }

  load();
  return () => step();
}
