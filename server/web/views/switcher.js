// The way to everywhere: a few letters choose a conversation, a channel or person of the hub, or a page. A name that is
// nowhere yet becomes a new channel.

import { Choices } from "./listbox.js";
import { $, dialog } from "../lib/dom.js";
import { kind, title } from "../core/conversations.js";
import { fit, hasNameCharacters } from "../lib/text.js";

const MOST = 12;

export class Switcher {
  constructor(app) {
    this.app = app;
    this.dialog = dialog($("#switcher"));
    this.field = $("input", this.dialog);
    this.choices = new Choices(this.field, $("ul", this.dialog), (option) => this.take(option));
    this.field.oninput = () => this.list();
    this.field.addEventListener("keydown", (event) => this.choices.key(event));
  }

  async open() {
    if (this.dialog.open) return this.dialog.close();
    this.field.value = "";
    this.dialog.showModal();
    this.list();
    await this.app.learn();
    if (this.dialog.open) this.list();
  }

  list() {
    const { app, field } = this;
    const typed = field.value.trim().replace(/^#/, "");
    const here = app.state.list().sort((a, b) => b.named - a.named || Boolean(b.unread) - Boolean(a.unread));
    const keys = new Set(here.map(({ key }) => key));
    const option = (key, hint) => ({ key, label: title(key), hint });
    const options = [
      ...here.map(({ key, unread }) => option(key, unread ? `${unread} unread` : kind(key) === "person" ? "person" : "")),
      ...app.known.channels.filter((name) => !keys.has(name)).map((name) => option(name, "channel")),
      ...app.known.people.filter((name) => !keys.has(`@${name}`) && name !== app.state.me.name).map((name) => option(`@${name}`, "person")),
      { page: "/?hub", label: "The hub", hint: "servers, clients, accounts" },
      { page: "settings", label: "Settings", hint: "name, notifications, keys" },
    ];
    const wanted = typed.replace(/^@/, "");
    const fits = options.map((one) => [fit(one.label, wanted), one])
      .filter(([how, one]) => how >= 0 && (typed[0] !== "@" || one.key?.[0] === "@"))
      .sort(([a], [b]) => a - b).map(([, one]) => one).slice(0, MOST);
    const isName = typed[0] === "@" ? /^\S+$/.test(wanted) : wanted[0] !== " " && hasNameCharacters(wanted);
    const isNew = isName && !options.some(({ key, label }) => key && label === wanted);
    if (isNew) fits.push(option(typed, typed[0] === "@" ? "write to" : "join or create"));
    this.choices.show(fits);
  }

  take({ key, page }) {
    this.dialog.close();
    if (key) return this.app.open(key);
    if (page === "settings") return this.app.settings.open();
    history.pushState(null, "", page);
    this.app.route();
  }
}
