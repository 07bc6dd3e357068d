// The page on which an invited person, or the first admin, creates an account.

/** @import { ViewContext } from "../core/app.js" */
/** @import { Child, Props } from "../lib/tree.js" */

import { MAX_DISPLAY_NAME_CHARS, MAX_NAME_BYTES, MIN_PASSWORD_BYTES } from "../lib/constants.js";
import { $ } from "../lib/dom.js";
import { formatList } from "../lib/format.js";
import { searchForm, singleLine } from "../lib/text.js";
import { createElement, h, mount, renderTree } from "../lib/tree.js";
import { bind, button, buttonLink, form, formError, submitButton } from "./controls.js";
import { HINTS } from "./hints.js";
import { Task } from "./requests.js";

/** The hub's rule for names. Patterns are compiled with the `v` flag, which needs these escapes. */
const NAME_PATTERN = String.raw`\w[\w.\-\[\]\{\}^\|]*`;

/**
 * Returns an account name for a display name: "zoe" for "Zoë Müller". It may be empty.
 * @param {string} displayName
 */
const suggestName = (displayName) =>
  /^\s*(\w{1,32})(\s|$)/.exec(searchForm(displayName))?.[1] ?? "";

/**
 * Renders an input with its label and hint.
 * @param {string} id
 * @param {string} label
 * @param {string} hint
 * @param {Props} props
 */
const renderField = (id, label, hint, props) => [
  h("label", { for: id }, label),
  h("input", { id, "aria-describedby": `${id}-hint`, ...props }),
  h("p", { class: "hint", id: `${id}-hint` }, hint),
];

/**
 * Renders the fields of the new account. The user name follows the display name until it is edited.
 * @param {Record<"displayName" | "name" | "suggestedName" | "password", string>} draft
 */
function renderAccountFields(draft) {
  /** @param {Event} event */
  const onDisplayName = ({ target }) => {
    draft.displayName = /** @type {HTMLInputElement} */ (target).value;
    if (draft.name !== draft.suggestedName) return;
    draft.suggestedName = suggestName(draft.displayName);
    draft.name = draft.suggestedName;
  };
  return [
    ...renderField("signup-display-name", "Display name", HINTS.signup.displayName, {
      ...bind(draft, "displayName"),
      oninput: onDisplayName,
      autocomplete: "name",
      maxlength: MAX_DISPLAY_NAME_CHARS,
    }),
    ...renderField("signup-name", "User name", HINTS.signup.name, {
      ...bind(draft, "name"),
      autocomplete: "username",
      autocapitalize: "none",
      spellcheck: "false",
      required: true,
      maxlength: MAX_NAME_BYTES,
      pattern: NAME_PATTERN,
      title: HINTS.signup.nameRule,
    }),
    ...renderField("signup-password", "Password", HINTS.signup.password, {
      ...bind(draft, "password"),
      type: "password",
      autocomplete: "new-password",
      required: true,
      minlength: MIN_PASSWORD_BYTES,
    }),
  ];
}

/**
 * @param {string} title
 * @param {string} text
 * @param {Child} action
 */
const renderNotice = (title, text, action) =>
  h(
    "form",
    {},
    h("h1", {}, title),
    h("p", { class: "intro", role: "alert" }, text),
    h("div", { class: "row" }, action),
  );

export class SignupForm {
  #state;
  #actions;
  /** In the document only while there is an invitation. The stylesheet then hides all else. */
  #page = createElement(h("main", { class: "login signup" }));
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
    this.#page.replaceChildren();
    if (!step) {
      this.#page.remove();
      return;
    }

    const logo = h(
      "svg",
      { class: "logo", viewBox: "0 0 82 24", "aria-hidden": "true" },
      h("use", { href: "#logo" }),
    );
    renderTree(this.#page, [this.#renderStep(step), logo]);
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
    switch (step) {
      case "valid":
        return mount(this.#accountForm());
      case "invalid":
        return renderNotice(
          "This invitation is no longer valid",
          "The link is used up, has expired or is incomplete. Ask the person who invited you " +
            "for a new one. If you have already signed up, log in instead.",
          buttonLink("Log in", "/"),
        );
      case "invalid code":
        return renderNotice(
          "This set-up link is not valid",
          "It works only until the hub has an account. If there is none yet, run hubbubd status " +
            "on the server to see the current link.",
          buttonLink("Log in", "/"),
        );
      case "unchecked":
        return renderNotice(
          "Could not check the invitation",
          `Reason: ${invitation?.error}`,
          button("Try again", () => this.#actions.signup.check()),
        );
      case "logged in":
        return renderNotice(
          "You are already logged in",
          "To create another account with this invitation, log out and open the link again.",
          buttonLink(`Continue as ${user.account ?? user.name}`, "/"),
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

  /** Creates the state of the form, and returns the function that renders it. */
  #accountForm() {
    const { invitation, connection } = this.#state;
    const setupCode = invitation?.setupCode;
    const isSetup = setupCode !== undefined;
    const draft = {
      code: setupCode ?? "",
      displayName: "",
      name: "",
      suggestedName: "",
      password: "",
      stayLoggedIn: true,
    };
    const task = new Task();
    const isBusy = () => task.isPending || this.#state.invitation?.status === "accepted";
    const accept = async () => {
      this.#actions.session.setPreferences({ stayLoggedIn: draft.stayLoggedIn });
      await this.#actions.signup.accept({
        name: draft.name,
        displayName: draft.displayName.trim(),
        password: draft.password,
        code: isSetup ? draft.code.trim() : undefined,
      });
    };
    const submit = async () => {
      if (!isBusy()) await task.run(accept);
    };
    const toggleStay = () => {
      draft.stayLoggedIn = !draft.stayLoggedIn;
    };

    const codeHint = setupCode ? HINTS.signup.codeFilledIn : HINTS.signup.code;
    const renderCode = () =>
      renderField("signup-code", "Set-up code", codeHint, {
        ...bind(draft, "code"),
        autocomplete: "off",
        autocapitalize: "none",
        spellcheck: "false",
        required: true,
      });
    const intro = isSetup
      ? `${location.hostname} has no accounts yet.`
      : this.#describeInvitation();
    const create = submitButton(`Create ${isSetup ? "admin" : "account"}`);
    const leave = h("a", { href: "/" }, connection.isOnline ? "Not now" : "Log in instead");
    return () =>
      form(
        { submit, className: "", isBusy: isBusy() },
        h("h1", {}, isSetup ? "Create the first admin" : "Welcome"),
        h("p", { class: "intro" }, intro),
        ...(isSetup ? renderCode() : []),
        ...renderAccountFields(draft),
        h(
          "label",
          { class: "row" },
          h("input", { type: "checkbox", checked: draft.stayLoggedIn, onchange: toggleStay }),
          "Stay logged in on this device",
        ),
        formError(task.error),
        h("div", { class: "row" }, create, setupCode === "" && leave),
      );
  }
}
