// The page on which an invited person, or the first admin, creates an account.

/** @import { ViewContext } from "../core/app.js" */
/** @import { Child, Props } from "../lib/dom.js" */

import { $, el, onSubmit, svg, toNodes } from "../lib/dom.js";
import { errorMessage, formatList } from "../lib/format.js";
import { searchForm, singleLine } from "../lib/text.js";
import { HINTS } from "./hints.js";

/** The hub's rule for names. Patterns are compiled with the `v` flag, which needs these escapes. */
const NAME_PATTERN = String.raw`\w[\w.\-\[\]\{\}^\|]*`;

/**
 * Returns an account name for a display name: "zoe" for "Zoë Müller". It may be empty.
 * @param {string} displayName
 */
const suggestName = (displayName) =>
  /^\s*(\w{1,32})(\s|$)/.exec(searchForm(displayName))?.[1] ?? "";

/**
 * @param {string} id
 * @param {Props} props
 */
const input = (id, props) =>
  el("input", { class: "field", id, "aria-describedby": `${id}-hint`, ...props });

/**
 * @param {string} label
 * @param {HTMLInputElement} field
 * @param {string} hint
 */
const renderField = (label, field, hint) => [
  el("label", { for: field.id }, label),
  field,
  el("p", { class: "hint", id: `${field.id}-hint` }, hint),
];

/**
 * @param {string} title
 * @param {string} text
 * @param {Child} action
 */
const renderNotice = (title, text, action) =>
  el(
    "form",
    {},
    el("h1", {}, title),
    el("p", { class: "intro", role: "alert" }, text),
    el("div", { class: "row" }, action),
  );

export class SignupForm {
  #state;
  #actions;
  /** In the document only while there is an invitation. The stylesheet then hides all else. */
  #page = el("main", { class: "login signup" });
  /** @type {string | undefined} */
  #renderedStep;

  /** @param {ViewContext} context */
  constructor({ state, actions }) {
    this.#state = state;
    this.#actions = actions;
  }

  get isOpen() {
    return this.#page.isConnected;
  }

  render() {
    const step = this.#step();
    if (step === this.#renderedStep) return;
    this.#renderedStep = step;
    if (!step) {
      this.#page.remove();
      this.#page.replaceChildren();
      return;
    }

    const logo = svg(
      "svg",
      { class: "logo", viewBox: "0 0 82 24", "aria-hidden": "true" },
      svg("use", { href: "#logo" }),
    );
    this.#page.replaceChildren(...toNodes([this.#renderStep(step), logo]));
    $(".frame").append(this.#page);
    [...this.#page.querySelectorAll("input")].find(({ value }) => !value)?.focus();
  }

  #step() {
    const { invitation, hasToken, connection } = this.#state;
    // The form stays in place until the new account has logged in.
    if (invitation?.status === "accepted") return "valid";
    if (invitation?.setupCode !== undefined) {
      return invitation.status === "invalid" ? "invalid code" : invitation.status;
    }
    if (invitation?.status === "valid" && hasToken && connection.isOnline) return "logged in";
    return invitation?.status;
  }

  /** @param {string} step */
  #renderStep(step) {
    const { invitation, user } = this.#state;
    /** @param {string} label */
    const homeLink = (label) => el("a", { class: "button", href: "/" }, label);
    const onclick = () => this.#actions.signup.check();
    switch (step) {
      case "valid":
        return this.#renderForm();
      case "invalid":
        return renderNotice(
          "This invitation is no longer valid",
          "The link is used up, has expired or is incomplete. Ask the person who invited you " +
            "for a new one. If you have already signed up, log in instead.",
          homeLink("Log in"),
        );
      case "invalid code":
        return renderNotice(
          "This set-up link is not valid",
          "It works only until the hub has an account. If there is none yet, run hubbubd status " +
            "on the server to see the current link.",
          homeLink("Log in"),
        );
      case "unchecked":
        return renderNotice(
          "Could not check the invitation",
          `Reason: ${invitation?.error}`,
          el("button", { class: "button", type: "button", onclick }, "Try again"),
        );
      case "logged in":
        return renderNotice(
          "You are already logged in",
          "To create another account with this invitation, log out and open the " + "link again.",
          homeLink(`Continue as ${user.account ?? user.name}`),
        );
      default:
        return null;
    }
  }

  #describeInvitation() {
    const { invitedBy, channels = [] } = this.#state.invitation ?? {};
    const opening = invitedBy ? `${singleLine(invitedBy)} invites you` : "You are invited";
    const start = channels.length
      ? ` You start in ${formatList(channels.map((it) => `#${it}`))}.`
      : "";
    return `${opening} to ${location.hostname}, a hub for team chat and alerts.${start}`;
  }

  #renderForm() {
    const { invitation, connection } = this.#state;
    const setupCode = invitation?.setupCode;
    const isSetup = setupCode !== undefined;
    const code = input("signup-code", {
      value: setupCode,
      autocomplete: "off",
      autocapitalize: "none",
      spellcheck: "false",
      required: true,
    });
    const codeHint = setupCode ? HINTS.signup.codeFilledIn : HINTS.signup.code;
    const intro = isSetup
      ? `${location.hostname} has no accounts yet.`
      : this.#describeInvitation();
    const submit = el(
      "button",
      { class: "button primary" },
      `Create ${isSetup ? "admin" : "account"}`,
    );
    const leave = el("a", { href: "/" }, connection.isOnline ? "Not now" : "Log in instead");

    const displayName = input("signup-display-name", { autocomplete: "name", maxlength: 64 });
    const name = input("signup-name", {
      autocomplete: "username",
      autocapitalize: "none",
      spellcheck: "false",
      required: true,
      maxlength: 32,
      pattern: NAME_PATTERN,
      title: HINTS.signup.nameRule,
    });
    const password = input("signup-password", {
      type: "password",
      autocomplete: "new-password",
      required: true,
      minlength: 8,
    });
    const stay = el("input", { type: "checkbox", checked: true });
    const error = el("p", { class: "error", role: "alert" });
    const form = el(
      "form",
      {},
      el("h1", {}, isSetup ? "Create the first admin" : "Welcome"),
      el("p", { class: "intro" }, intro),
      ...(isSetup ? renderField("Set-up code", code, codeHint) : []),
      ...renderField("Display name", displayName, HINTS.signup.displayName),
      ...renderField("User name", name, HINTS.signup.name),
      ...renderField("Password", password, HINTS.signup.password),
      el("label", { class: "row" }, stay, "Stay logged in on this device"),
      error,
      el("div", { class: "row" }, submit, setupCode === "" && leave),
    );

    let suggestion = "";
    displayName.oninput = () => {
      if (name.value !== suggestion) return;
      suggestion = suggestName(displayName.value);
      name.value = suggestion;
    };
    onSubmit(form, async () => {
      if (form.ariaBusy) return;
      form.ariaBusy = "true";
      error.textContent = "";
      this.#actions.session.setPreferences({ stayLoggedIn: stay.checked });
      try {
        await this.#actions.signup.accept({
          name: name.value,
          displayName: displayName.value.trim(),
          password: password.value,
          code: isSetup ? code.value.trim() : undefined,
        });
      } catch (cause) {
        error.textContent = errorMessage(cause);
        form.ariaBusy = null;
      }
    });
    return form;
  }
}
