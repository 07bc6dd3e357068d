// The search in one conversation. It looks through all messages that the hub still has, and shows those with the text in
// their places in time; each leads back to where it was said.

import { $ } from "../lib/dom.js";
import { count, line } from "../lib/text.js";

export class Search {
  constructor(app) {
    this.app = app;
    this.box = $("search");
    this.field = $("input", this.box);
    this.field.oninput = () => this.find();
    this.field.onkeydown = (event) => this.key(event);
    $("#find").onclick = () => (this.isOpen ? this.close() : this.open());
    $("#find").title = "Search (Ctrl F)";
  }

  get isOpen() {
    return !this.box.hidden;
  }

  async open(text = this.field.value) {
    const { app } = this;
    if (app.page) return;
    $("#talk").classList.remove("peek");
    this.show(true);
    this.field.value = text;
    this.field.select();
    this.field.focus();
    this.find();
    while (this.isOpen && (await app.older(app.talk))) this.find();
    if (this.isOpen) this.find();
  }

  close() {
    if (!this.isOpen) return;
    this.show(false);
    this.app.found = null;
    this.app.refresh();
  }

  show(isOpen) {
    this.box.hidden = !isOpen;
    $("#talk p.topic").hidden = isOpen;
    $("#find").setAttribute("aria-pressed", String(isOpen));
  }

  find() {
    const { app } = this;
    const text = this.field.value.trim();
    const wanted = text.toLowerCase();
    const words = ({ from, data, headers }) => `${from} ${headers.title} ${headers.tags} ${line(data)}`;
    const has = (item) => item.from && words(item).toLowerCase().includes(wanted);
    const items = text ? app.talk.items.filter(has) : [];
    app.found = text ? { items, text } : null;
    $("output", this.box).textContent = text ? (items.length ? count(items.length, "message") : "Nothing found") : "";
    app.refresh();
  }

  key(event) {
    if (event.key === "Escape") {
      this.close();
      this.app.composer.focus();
    } else if (event.key === "Enter" || event.key === "ArrowUp") {
      $(".log li:last-child")?.focus();
    } else return;
    event.preventDefault();
  }
}
