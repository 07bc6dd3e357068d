// The settings dialog, with panels for general settings, the password, a token and keyboard shortcuts.

/** @import { ViewContext } from "../core/app.js" */
/** @import { SettingsPanel } from "../core/store.js" */
/** @import { Composer } from "./composer/composer.js" */

import { isAnonymous } from "../core/names.js";
import { findPerson, hasSessionToken } from "../core/people.js";
import { closeOnBackdropClick, el, linkButton, onSubmit, query, setChildren } from "../lib/dom.js";
import { errorMessage } from "../lib/format.js";
import { renderTree } from "../lib/tree.js";
import { copyable } from "./delivery/controls.js";
import { rephrase } from "./delivery/descriptions.js";
import { DeviceControl } from "./device-control.js";
import { HINTS } from "./hints.js";
import { renderShortcutHelp } from "./shortcuts.js";

const THEMES = [
  { value: "", label: "System" },
  { value: "light", label: "Light" },
  { value: "dark", label: "Dark" },
];

/** Phones and tablets show notifications only through push. */
export const canNotifyFromPage = () =>
  "Notification" in window && !matchMedia("(pointer: coarse)").matches;

export class SettingsDialog {
  #state;
  #session;
  #people;
  #composer;
  #device;
  #dialog = query("#settings", HTMLDialogElement);

  /**
   * @param {ViewContext} context
   * @param {Composer} composer
   */
  constructor(context, composer) {
    const { state, actions, on } = context;
    this.#state = state;
    this.#session = actions.session;
    this.#people = actions.people;
    this.#composer = composer;
    this.#device = new DeviceControl(context, () => this.#dialog.close());
    closeOnBackdropClick(this.#dialog);
    on("showSettings", (panel) => this.open(panel));
    this.#applyTheme();
  }

  /** @param {SettingsPanel} panel */
  open(panel = "general") {
    if (panel === "shortcuts") this.#show("Keyboard shortcuts", renderShortcutHelp());
    else if (panel === "password") this.#show("Password", this.#renderPasswordForm());
    else if (panel === "token") this.#show("Command line", this.#renderTokenForm());
    else this.#show("Settings", this.#renderGeneralForm());
    if (!this.#dialog.open) this.#dialog.showModal();
    this.render();
  }

  render() {
    if (this.#dialog.open) this.#device.render();
  }

  /**
   * @param {string} title
   * @param {HTMLElement} content
   */
  #show(title, content) {
    setChildren(this.#dialog, [el("h2", {}, title), content]);
  }

  #applyTheme() {
    const { theme } = this.#state.preferences;
    if (theme) document.documentElement.dataset.theme = theme;
    else delete document.documentElement.dataset.theme;
  }

  #renderGeneralForm() {
    const { name, account } = this.#state.user;
    // Without a database, even an account has no display name.
    const person = account ? findPerson(this.#state, account) : undefined;
    const error = el("p", { class: "error", role: "alert" });
    const nameInput = el("input", {
      class: "field",
      id: "own-name",
      value: person ? person.display_name : !isAnonymous(name) && name,
      placeholder: name,
      maxlength: person ? 64 : 32,
      autofocus: true,
      autocapitalize: person ? "words" : "none",
      autocomplete: person ? "name" : "nickname",
      spellcheck: "false",
    });
    const form = el(
      "form",
      { class: "form-grid" },
      el("label", { for: "own-name" }, person ? "Display name" : "Name"),
      el("div", { class: "row" }, nameInput, el("button", { class: "button" }, "Save")),
      error,
      el("label", { for: "theme" }, "Theme"),
      this.#renderThemeSelect(),
      ...(canNotifyFromPage() ? this.#renderNotifyOption(error) : []),
      el("span", { class: "device-label" }, "Push"),
      this.#device.element,
      el("span", {}, "Account"),
      this.#renderAccountRow(),
      el("span"),
      el(
        "div",
        { class: "row" },
        el("a", { href: "/?admin=tokens", onclick: () => this.#dialog.close() }, "Tokens"),
        linkButton("Keyboard shortcuts", () => this.open("shortcuts")),
        account && linkButton("Use the command line", () => this.open("token")),
      ),
    );

    onSubmit(form, async () => {
      try {
        if (person) await this.#people.setDisplayName(nameInput.value.trim());
        else await this.#session.rename(nameInput.value.trim());
        this.#dialog.close();
        this.#composer.focus();
      } catch (cause) {
        error.textContent = errorMessage(cause);
      }
    });
    return form;
  }

  #renderThemeSelect() {
    const { theme } = this.#state.preferences;
    const options = THEMES.map(({ value, label }) =>
      el("option", { value, selected: value === theme }, label),
    );
    const select = el("select", { class: "field", id: "theme" }, ...options);
    select.onchange = () => {
      this.#session.setPreferences({ theme: select.value });
      this.#applyTheme();
    };
    return select;
  }

  /** @param {HTMLElement} error */
  #renderNotifyOption(error) {
    const checkbox = el("input", {
      type: "checkbox",
      id: "notify",
      checked: this.#state.preferences.notify,
    });
    checkbox.onchange = async () => {
      const notify = checkbox.checked && (await Notification.requestPermission()) === "granted";
      this.#session.setPreferences({ notify });
      checkbox.checked = notify;
      if (!notify && Notification.permission === "denied") {
        error.textContent = "The browser blocks notifications from this site.";
      }
    };
    return [
      el("label", { for: "notify" }, "Notifications"),
      el("label", { class: "row" }, checkbox, HINTS.settings.notifications),
    ];
  }

  #renderAccountRow() {
    const { user, hasToken, hasPassword, connection } = this.#state;
    const isLoggedIn = Boolean(user.account) || hasToken;
    return el(
      "div",
      { class: "row" },
      user.account ?? "None",
      user.account && hasPassword && linkButton("Change password", () => this.open("password")),
      linkButton(isLoggedIn ? "Log out" : "Log in", () => {
        this.#dialog.close();
        if (isLoggedIn) this.#session.logOut();
        else this.#session.promptLogin();
      }),
      user.account &&
        hasToken &&
        (!hasSessionToken(this.#state)
          ? el("p", {}, HINTS.settings.enteredToken)
          : !connection.isOnline && el("p", { class: "warning" }, HINTS.settings.offlineLogout)),
    );
  }

  #renderTokenForm() {
    const error = el("p", { class: "error", role: "alert" });
    const result = el(
      "div",
      {},
      el("button", { class: "button primary", autofocus: true }, "Create a token"),
    );
    const command = el("div");
    renderTree(command, [copyable(`hubbub login ${location.origin} --with-token`)], () => {});
    const form = el(
      "form",
      { class: "token-form" },
      el("p", {}, HINTS.settings.commandLine),
      command,
      result,
      error,
    );

    onSubmit(form, async () => {
      try {
        const { token = "" } = await this.#session.createOwnToken();
        error.textContent = "";
        renderTree(result, [copyable(token)], () => {});
        result.querySelector("button")?.focus();
      } catch (cause) {
        error.textContent = errorMessage(cause);
      }
    });
    return form;
  }

  #renderPasswordForm() {
    const field = { class: "field", type: "password", required: true };
    const currentInput = el("input", {
      ...field,
      id: "current-password",
      autocomplete: "current-password",
      autofocus: true,
    });
    const newInput = el("input", {
      ...field,
      id: "new-password",
      autocomplete: "new-password",
      minlength: 8,
      placeholder: HINTS.settings.password,
    });
    const error = el("p", { class: "error", role: "alert" });
    const form = el(
      "form",
      { class: "form-grid" },
      // Identifies the account to password managers.
      el("input", { hidden: true, autocomplete: "username", value: this.#state.user.account }),
      el("label", { for: currentInput.id }, "Current password"),
      currentInput,
      el("label", { for: newInput.id }, "New password"),
      newInput,
      error,
      el("span"),
      el("div", { class: "row" }, el("button", { class: "button primary" }, "Change password")),
    );

    onSubmit(form, async () => {
      try {
        const warning = await this.#session.changePassword(currentInput.value, newInput.value);
        const text = `Your password has been changed.\n${rephrase(warning ?? "")}`;
        this.#show("Password", el("p", { class: "lines", role: "status" }, text));
      } catch (cause) {
        error.textContent = errorMessage(cause);
      }
    });
    return form;
  }
}
