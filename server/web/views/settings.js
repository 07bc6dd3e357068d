// The settings dialog, with panels for general settings, the password, the second factor, a token
// and keyboard shortcuts.

/** @import { ViewContext } from "../core/app.js" */
/** @import { SettingsPanel } from "../core/store.js" */
/** @import { Child } from "../lib/tree.js" */
/** @import { Composer } from "./composer/composer.js" */
/** @import { Options } from "./controls.js" */

import { isAnonymous } from "../core/names.js";
import { findPerson, HOW_TO_END_LOGIN, hasSessionToken } from "../core/people.js";
import { MAX_DISPLAY_NAME_CHARS, MAX_NAME_BYTES, MIN_PASSWORD_BYTES } from "../lib/constants.js";
import { $$, closeOnBackdropClick } from "../lib/dom.js";
import { h } from "../lib/tree.js";
import {
  bind,
  button,
  copyable,
  form,
  formError,
  select,
  submitButton,
  textButton,
} from "./controls.js";
import { DeviceControl } from "./device-control.js";
import { Dialog } from "./dialog.js";
import { HINTS } from "./hints.js";
import { Task } from "./requests.js";
import { secondFactorPanel } from "./second-factor.js";
import { renderShortcutHelp } from "./shortcuts.js";

const SECOND_FACTOR = "Two-factor authentication";
/** @type {Options} */
const THEMES = [
  ["", "System"],
  ["light", "Light"],
  ["dark", "Dark"],
];

/** Whether an open tab can show notifications. Phones and tablets show them only through push. */
export const canNotifyFromPage = () =>
  "Notification" in window && !matchMedia("(pointer: coarse)").matches;

export class SettingsDialog {
  #context;
  #state;
  #session;
  #people;
  #composer;
  #device;
  #dialog = new Dialog("#settings");

  /**
   * @param {ViewContext} context
   * @param {Composer} composer
   */
  constructor(context, composer) {
    const { state, actions, on } = context;
    this.#context = context;
    this.#state = state;
    this.#session = actions.session;
    this.#people = actions.people;
    this.#composer = composer;
    this.#device = new DeviceControl(context, this.#dialog.close);
    closeOnBackdropClick(this.#dialog.element);
    on("showSettings", (panel) => this.open(panel));
    this.#applyTheme();
  }

  /** @param {SettingsPanel} panel */
  open(panel = "general") {
    if (panel === "shortcuts") this.#show("Keyboard shortcuts", renderShortcutHelp);
    else if (panel === "password") this.#show("Password", this.#passwordPanel());
    else if (panel === "secondFactor")
      this.#show(SECOND_FACTOR, secondFactorPanel(this.#context, this.#dialog));
    else if (panel === "token") this.#show("Command line", this.#tokenPanel());
    else this.#show("Settings", this.#generalPanel());
  }

  render() {
    this.#dialog.render();
  }

  /**
   * @param {string} title
   * @param {() => Child} renderPanel
   */
  #show(title, renderPanel) {
    this.#dialog.show(() => [h("h2", {}, title), renderPanel()]);
  }

  #applyTheme() {
    const { theme } = this.#state.preferences;
    if (theme) document.documentElement.dataset.theme = theme;
    else delete document.documentElement.dataset.theme;
  }

  /** Creates the state of the general panel, and returns the function that renders it. */
  #generalPanel() {
    const { name, account } = this.#state.user;
    const { hasPassword } = this.#state;
    // Without a database, even an account has no display name.
    const person = account ? findPerson(this.#state, account) : undefined;
    const chosenName = isAnonymous(name) ? "" : name;
    const draft = {
      name: person ? (person.display_name ?? "") : chosenName,
      notify: this.#state.preferences.notify,
      theme: this.#state.preferences.theme,
    };
    const task = new Task();
    const nameProps = {
      id: "own-name",
      defaultValue: draft.name,
      placeholder: name,
      maxlength: person ? MAX_DISPLAY_NAME_CHARS : MAX_NAME_BYTES,
      autofocus: true,
      autocapitalize: person ? "words" : "none",
      autocomplete: person ? "name" : "nickname",
      spellcheck: "false",
    };

    const save = async () => {
      if (person) await this.#people.setDisplayName(person, draft.name.trim());
      else await this.#session.rename(draft.name.trim());
      this.#dialog.close();
      this.#composer.focus();
    };
    const saveTheme = () => {
      this.#session.setPreferences({ theme: draft.theme });
      this.#applyTheme();
    };

    return () =>
      form(
        { submit: () => task.run(save), className: "form-grid" },
        h("label", { for: nameProps.id }, person ? "Display name" : "Name"),
        h(
          "div",
          { class: "row" },
          h("input", { ...bind(draft, "name"), ...nameProps }),
          submitButton("Save", ""),
        ),
        formError(task.error),
        h("label", { for: "theme" }, "Theme"),
        select(draft, "theme", "Theme", THEMES, { id: "theme", onchange: saveTheme }),
        ...(canNotifyFromPage() ? this.#renderNotifyOption(draft, task) : []),
        h("span", { class: "device-label" }, "Push"),
        this.#device.render(),
        h("span", {}, "Account"),
        this.#renderAccountRow(),
        h("span"),
        h(
          "div",
          { class: "row" },
          account && hasPassword && textButton(SECOND_FACTOR, () => this.open("secondFactor")),
          h("a", { href: "/?admin=tokens", onclick: this.#dialog.close }, "Tokens"),
          textButton("Keyboard shortcuts", () => this.open("shortcuts")),
          account && textButton("Use the command line", () => this.open("token")),
        ),
      );
  }

  /**
   * @param {{ notify: boolean }} draft
   * @param {Task} task
   */
  #renderNotifyOption(draft, task) {
    const onchange = async () => {
      draft.notify = !draft.notify;
      if (draft.notify) draft.notify = (await Notification.requestPermission()) === "granted";
      this.#session.setPreferences({ notify: draft.notify });
      if (!draft.notify && Notification.permission === "denied") {
        task.error = "The browser blocks notifications from this site.";
      }
    };
    const checkbox = h("input", {
      type: "checkbox",
      id: "notify",
      checked: draft.notify,
      onchange,
    });
    return [
      h("label", { for: "notify" }, "Notifications"),
      h("label", { class: "row" }, checkbox, HINTS.settings.notifications),
    ];
  }

  #renderAccountRow() {
    const { user, hasToken, hasPassword, connection } = this.#state;
    const isLoggedIn = Boolean(user.account) || hasToken;
    return h(
      "div",
      { class: "row" },
      user.account ?? "None",
      user.account && hasPassword && textButton("Change password", () => this.open("password")),
      textButton(isLoggedIn ? "Log out" : "Log in", () => {
        if (isLoggedIn) return this.#logOut();
        this.#dialog.close();
        this.#session.promptLogin();
      }),
      user.account &&
        hasToken &&
        (!hasSessionToken(this.#state)
          ? h("p", {}, HINTS.settings.enteredToken)
          : !connection.isOnline && h("p", { class: "warning" }, HINTS.settings.offlineLogout)),
    );
  }

  /** Logs out, but asks first if that discards messages, leaves the login valid or opens a gap in paging. */
  async #logOut() {
    const logOut = () => {
      this.#dialog.close();
      this.#session.logOut();
    };
    const gap = await this.#context.actions.device.previewDisable();
    const count = this.#session.countUnsent();
    const staysValid = hasSessionToken(this.#state) && this.#state.connection.lostAt !== null;
    if (!count && !staysValid && !gap) return logOut();

    const unsent = count === 1 ? "1 unsent message" : `${count} unsent messages`;
    this.#show("Log out?", () =>
      h(
        "div",
        { class: "form" },
        gap && h("p", { class: "warning lines" }, `Pages to this device stop.\n${gap}`),
        count > 0 && h("p", {}, `Logging out deletes ${unsent} and your drafts.`),
        staysValid && h("p", {}, `${HINTS.settings.offlineLogout} ${HOW_TO_END_LOGIN}`),
        h(
          "div",
          { class: "row" },
          button("Log out anyway", logOut, "danger"),
          button("Stay logged in", this.#dialog.close, "", { autofocus: true }),
        ),
      ),
    );
  }

  /** Creates the state of the token panel, and returns the function that renders it. */
  #tokenPanel() {
    /** @type {string | undefined} */
    let token;
    const task = new Task();
    const createToken = async () => {
      token = (await this.#session.createOwnToken()).token ?? "";
      this.render();
      $$(".token-form .copy button")[1]?.focus();
    };

    // The key press that opened this panel from another one must not also create a token.
    const autofocus = !this.#dialog.element.open;
    const create = h("button", { class: "button primary", autofocus }, "Create a token");
    return () =>
      form(
        { submit: () => task.run(createToken), className: "token-form" },
        h("p", {}, HINTS.settings.commandLine),
        h("div", {}, copyable(`hubbub login ${location.origin} --with-token`)),
        h("div", {}, token === undefined ? create : copyable(token)),
        formError(task.error),
      );
  }

  /** Creates the state of the password panel, and returns the function that renders it. */
  #passwordPanel() {
    const draft = { current: "", next: "" };
    let outcome = "";
    const task = new Task();
    const change = async () => {
      await this.#session.changePassword(draft.current, draft.next);
      outcome = "Your password has been changed.";
    };

    const field = { type: "password", required: true };
    const { account } = this.#state.user;
    return () => {
      if (outcome) return h("p", { role: "status" }, outcome);
      return form(
        { submit: () => task.run(change), className: "form-grid" },
        // Identifies the account to password managers.
        h("input", { hidden: true, autocomplete: "username", defaultValue: account }),
        h("label", { for: "current-password" }, "Current password"),
        h("input", {
          ...bind(draft, "current"),
          ...field,
          id: "current-password",
          autocomplete: "current-password",
          autofocus: true,
        }),
        h("label", { for: "new-password" }, "New password"),
        h("input", {
          ...bind(draft, "next"),
          ...field,
          id: "new-password",
          autocomplete: "new-password",
          minlength: MIN_PASSWORD_BYTES,
          placeholder: HINTS.settings.password,
        }),
        formError(task.error),
        h("span"),
        h("div", { class: "row" }, submitButton("Change password")),
      );
    };
  }
}
