// The login form, which accepts an account name and password or a token, and offers single sign-on.
// It asks for the code of a second factor once the hub has demanded one.

/** @import { ViewContext } from "../core/app.js" */
/** @import { Composer } from "./composer/composer.js" */

import { $, onSubmit, query } from "../lib/dom.js";
import { errorMessage } from "../lib/format.js";
import { h, renderTree } from "../lib/tree.js";
import { HINTS } from "./hints.js";

export class LoginForm {
  #state;
  #sso;
  #composer;
  #page = $(".login");
  #form = query(".login form", HTMLFormElement);
  #name = query("#name", HTMLInputElement);
  #password = query("#password", HTMLInputElement);
  #code = query("#code", HTMLInputElement);
  #token = query("#token", HTMLInputElement);
  #usesToken = false;
  #asksForCode = false;

  /**
   * @param {ViewContext} context
   * @param {Composer} composer
   */
  constructor({ state, actions, on }, composer) {
    this.#state = state;
    this.#sso = actions.sso;
    this.#composer = composer;
    $(".login h1").textContent = location.hostname;
    const command = h("code", {}, "hubbub account change NAME --password");
    renderTree($("#forgotten-password"), [
      h("summary", {}, "Forgot your password?"),
      h("p", {}, HINTS.login.askAdmin),
      h("p", {}, `${HINTS.login.ownHub} `, command),
    ]);
    $("#code-hint").textContent = HINTS.login.code;
    // Another account may have no second factor.
    this.#name.oninput = () => {
      this.#asksForCode = false;
      this.#showFields();
    };
    $("#login-method").onclick = () => this.#setMethod(!this.#usesToken);
    $("#login-cancel").onclick = () => this.#close();
    on("showLogin", (error, needsCode) => {
      this.#asksForCode ||= needsCode;
      this.#open(error);
    });
    // The reload that follows can be slow, if the hub is unreachable.
    on("sessionEnded", () => document.body.style.setProperty("display", "none"));
    on("hideLogin", () => this.#close());

    const savePreferences = () => {
      const stayLoggedIn = query("#stay-logged-in", HTMLInputElement).checked;
      actions.session.setPreferences({ stayLoggedIn });
    };
    $("#sso button").onclick = () => {
      savePreferences();
      $(".login .error").textContent = "";
      this.#sso.start().catch((error) => {
        $(".login .error").textContent = errorMessage(error);
      });
    };
    onSubmit(this.#form, () => {
      savePreferences();
      const code = this.#code.value.trim() || undefined;
      this.#code.value = "";
      $(".login .error").textContent = "";
      actions.session.logIn(
        this.#usesToken
          ? { token: this.#token.value.trim() }
          : { name: this.#name.value.trim(), password: this.#password.value, code },
      );
    });
  }

  get isOpen() {
    return !this.#page.hidden;
  }

  /** @param {string} error */
  #open(error) {
    $(".app").hidden = true;
    this.#page.hidden = false;
    $(".login .error").textContent = error;
    // The user can cancel only if there is a working connection to return to.
    $("#login-cancel").hidden = !this.#state.connection.isOnline;
    this.#name.value ||= this.#state.preferences.lastAccount;
    query("#stay-logged-in", HTMLInputElement).checked ||= this.#state.preferences.stayLoggedIn;
    this.#setMethod(this.#usesToken);
    // If the hub is unreachable, the form opens again once it is back.
    this.#offerSso().catch(() => {});
  }

  async #offerSso() {
    const provider = await this.#sso.findProvider();
    $("#sso").hidden = !provider;
    $("#sso button").textContent = `Log in with ${provider}`;
    $("#login-submit").classList.toggle("primary", !provider);
  }

  #close() {
    const wasOpen = this.isOpen;
    this.#page.hidden = true;
    $(".app").hidden = false;
    this.#form.reset();
    this.#asksForCode = false;
    if (wasOpen) this.#composer.focus();
  }

  /** @param {boolean} usesToken */
  #setMethod(usesToken) {
    this.#usesToken = usesToken;
    this.#showFields();
    $("#forgotten-password").hidden = usesToken;
    $("#login-method").textContent = usesToken ? "Use a password" : "Use a token";

    if (usesToken) this.#token.focus();
    else if (!this.#name.value) this.#name.focus();
    else if (this.#asksForCode && this.#password.value) this.#code.focus();
    else this.#password.focus();
  }

  #showFields() {
    const active = this.#usesToken ? [this.#token] : [this.#name, this.#password];
    if (this.#asksForCode && !this.#usesToken) active.push(this.#code);
    for (const field of [this.#name, this.#password, this.#code, this.#token]) {
      const isActive = active.includes(field);
      field.hidden = !isActive;
      field.required = isActive;
      $(`label[for="${field.id}"]`).hidden = !isActive;
    }
    $("#code-hint").hidden = this.#code.hidden;
  }
}
