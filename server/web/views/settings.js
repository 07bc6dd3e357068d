// What concerns the reader and this device: the name, the login, notifications and colours. It also shows the keys, and it
// sends the browser's notifications.

import { $, dialog, el, fill } from "../lib/dom.js";
import { signs } from "../lib/emoji.js";
import { help } from "./shortcuts.js";
import { title } from "../core/conversations.js";
import { line } from "../lib/text.js";

export class Settings {
  constructor(app) {
    this.app = app;
    this.dialog = dialog($("#settings"));
  }

  get saved() {
    return this.app.saved;
  }

  apply() {
    const { theme } = this.saved;
    if (theme) document.documentElement.dataset.theme = theme;
    else delete document.documentElement.dataset.theme;
  }

  open(part) {
    const parts = { keys: () => [el("h2", {}, "Keys"), help()], password: () => this.password() };
    fill(this.dialog, (parts[part] ?? (() => this.form()))());
    if (!this.dialog.open) this.dialog.showModal();
  }

  form() {
    const { app, saved } = this;
    const { me } = app.state;
    const error = el("p", { class: "wrong", role: "alert" });
    const rename = async (event) => {
      event.preventDefault();
      try {
        app.named((await app.hub.request("name", { name: event.target.name.value.trim() })).name);
        this.dialog.close();
        app.composer.focus();
      } catch ({ message }) {
        error.textContent = message;
      }
    };
    const choose = (name, value) => {
      saved[name] = value;
      this.apply();
      app.keep();
    };
    const ask = async ({ target }) => {
      choose("notify", target.checked && (await Notification.requestPermission()) === "granted");
      target.checked = saved.notify;
      if (!saved.notify && Notification.permission === "denied") error.textContent = "This browser does not allow notifications from here";
    };
    const theme = [["", "As the system"], ["light", "Light"], ["dark", "Dark"]]
      .map(([value, label]) => ["option", { value, selected: (saved.theme ?? "") === value }, label]);
    const away = (run) => () => {
      this.dialog.close();
      run();
    };
    return [
      el("h2", {}, "Settings"),
      el("form", { class: "fields", onsubmit: rename },
        ["label", { for: "own-name" }, "Name"],
        ["div", { class: "row" },
          ["input", {
            class: "field", id: "own-name", name: "name", value: /^anon-/.test(me.name) ? "" : me.name, placeholder: me.name,
            maxlength: 32, autofocus: true, autocapitalize: "none", autocomplete: "nickname", spellcheck: "false",
          }],
          ["button", { class: "button" }, "Take"]],
        error,
        ["label", { for: "theme" }, "Colours"],
        ["select", { class: "field", id: "theme", onchange: ({ target }) => choose("theme", target.value) }, ...theme],
        "Notification" in window && ["label", { for: "notify" }, "Notify"],
        "Notification" in window && ["label", { class: "row" },
          ["input", { type: "checkbox", id: "notify", checked: Boolean(saved.notify), onchange: ask }],
          "when I am named or written to, and of high priority"],
        ["span", {}, "Account"],
        ["div", { class: "row" }, me.account ?? "none",
          me.account && ["button", { type: "button", class: "quiet", onclick: () => this.open("password") }, "Change password"],
          me.account || app.login.token ? ["button", { type: "button", class: "quiet", onclick: away(() => app.door.leave()) }, "Log out"]
            : ["button", { type: "button", class: "quiet", onclick: away(() => app.door.open()) }, "Log in"]],
        ["span", {}, ""],
        ["div", { class: "row" }, ["a", { href: "/?hub", onclick: away(() => {}) }, "The hub"],
          ["button", { type: "button", class: "quiet", onclick: () => this.open("keys") }, "Keys"]]),
    ];
  }

  /** The page is logged in with a token, which may not change the password: so the old one logs in first. */
  password() {
    const { door, hub, state } = this.app;
    const said = el("p", { class: "wrong", role: "alert" });
    const change = async (event) => {
      event.preventDefault();
      const { old, next } = event.target.elements;
      try {
        await hub.request("login", { name: state.me.account, password: old.value }).catch((error) => {
          throw error.code === "not-allowed" ? new Error("That is not your current password") : error;
        });
        // The change revokes the page's token.
        const password = next.value;
        await hub.request("password", { password }).catch((error) => {
          hub.connect();
          throw error;
        });
        await door.keep((op, args) => hub.request(op, args), state.me.account);
        fill(this.dialog, [el("h2", {}, "Password"), el("p", { role: "status" }, "Your new password counts from now on.")]);
      } catch ({ message }) {
        said.textContent = message;
      }
    };
    const field = { class: "field", type: "password", required: true };
    return [
      el("h2", {}, "Password"),
      el("form", { class: "fields", onsubmit: change },
        ["input", { hidden: true, autocomplete: "username", value: state.me.account }],
        ["label", { for: "old" }, "Current"], ["input", { ...field, id: "old", autocomplete: "current-password", autofocus: true }],
        ["label", { for: "next" }, "New"],
        ["input", { ...field, id: "next", autocomplete: "new-password", minlength: 8, placeholder: "at least 8 characters" }],
        said, ["span"], ["div", { class: "row" }, ["button", { class: "button go" }, "Change"]]),
    ];
  }

  /** Tells of a message outside of the page, if that was asked for. */
  notify(talk, { from, data, headers }) {
    if (!this.saved.notify || Notification.permission !== "granted") return;
    const isPerson = talk.key[0] === "@";
    const [emoji] = signs(headers.tags);
    // The sender comes first, so that a title cannot pose as another one.
    const heading = emoji + [isPerson ? from : `${from} in ${title(talk.key)}`, headers.title].filter(Boolean).join(": ");
    const note = new Notification(heading, { body: line(data, 300), tag: talk.key, icon: "/static/icon.svg" });
    note.onclick = () => {
      focus();
      this.app.open(talk.key);
      note.close();
    };
  }
}
