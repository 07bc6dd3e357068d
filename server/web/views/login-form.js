// Logging in and out. A password is never kept: it is exchanged for a token, which ends with the tab unless the reader wants
// to stay logged in.

import { $ } from "../lib/dom.js";

export class Door {
  constructor(app) {
    this.app = app;
    this.room = $(".door");
    this.form = $("form", this.room);
    $("h1", this.form).textContent = location.hostname;
    this.form.onsubmit = (event) => {
      event.preventDefault();
      const { name, password, token, stay } = this.form.elements;
      app.saved.stay = stay.checked;
      this.login(token.hidden ? { name: name.value.trim(), password: password.value } : { token: token.value.trim() });
    };
    $("#other").onclick = () => this.use($("#token").hidden);
    $("#back-out").onclick = () => this.close();
  }

  get isOpen() {
    return !this.room.hidden;
  }

  use(isToken) {
    const { name, password, token } = this.form.elements;
    for (const field of [name, password, token]) {
      const isUsed = (field === token) === isToken;
      field.hidden = field.labels[0].hidden = !isUsed;
      field.required = isUsed;
    }
    $("#other").textContent = isToken ? "With a password" : "With a token";
    (isToken ? token : name.value ? password : name).focus();
  }

  open(error = "") {
    $(".app").hidden = true;
    this.room.hidden = false;
    $(".wrong", this.form).textContent = error;
    $("#back-out").hidden = !this.app.hub.online; // somebody who may be here without a login
    this.form.elements.name.value ||= this.app.saved.account ?? "";
    this.use(!this.form.elements.token.hidden);
  }

  close() {
    const wasOpen = this.isOpen;
    this.room.hidden = true;
    $(".app").hidden = false;
    this.form.reset();
    if (wasOpen) this.app.composer.focus();
  }

  /** Starts a new connection with this login. */
  login(login) {
    const { app } = this;
    app.login = login;
    app.saved.name = undefined;
    if (login.token) this.remember(login.token);
    app.hub.connect();
  }

  remember(token) {
    const { saved } = this.app;
    saved.token = saved.stay ? token : undefined;
    if (token && !saved.stay) sessionStorage.token = token;
    else sessionStorage.removeItem("token");
  }

  /** Exchanges the password for a token. */
  async keep(command, account) {
    const { saved } = this.app;
    saved.account = account;
    const { token } = await command("token", { action: "create", of: account, label: "web page", expires: saved.stay ? "90d" : "1d" });
    this.app.login = { token };
    this.remember(token);
  }

  /** Ends the token, and forgets everything that this browser knows of the account. */
  async leave() {
    const { app } = this;
    await app.hub.request("token", { action: "delete", of: app.login.token }).catch(() => {});
    app.hub.stop();
    app.isLoggedOut = true;
    localStorage.removeItem("hubbub");
    sessionStorage.clear();
    location.assign("/");
  }
}
