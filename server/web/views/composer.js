// The box in which one types: what is typed becomes a message, a command, or a message for later. It completes commands,
// channels and people, keeps a draft for each conversation, and takes files.

import { Choices } from "./listbox.js";
import { find, places, quoted } from "../core/command-parser.js";
import { $ } from "../lib/dom.js";
import { isMarkdown } from "../lib/markdown.js";
import { kind, title } from "../core/conversations.js";
import { fit, moment } from "../lib/text.js";

/** Commands of this page, in the form of the hub's own. */
const OWN = [
  ["me", "TEXT…", "say what you do: /me waves"],
  ["query", "NAME", "talk to one person"],
  ["go", "CHANNEL", "go to a conversation"],
  ["mute", "", "mute this conversation, or unmute it"],
  ["away", "[TEXT…]", "say that you are away; without a text, that you are back"],
  ["search", "TEXT…", "search this conversation"],
  ["password", "", "change your password"],
  ["keys", "", "show the keys"],
].map(([name, usage, about]) => ({ name, usage, about, aliases: name === "query" ? ["dm"] : [], arguments: [] }));

const MOST = 8; // choices at a time
/** Which names complete what a command's usage calls so. */
const KINDS = [[/CHANNEL|SUBJECT/, "channels"], [/NAME|WHO|ACCOUNT/, "people"], [/SERVICE/, "services"]];

/** Escapes a message for the composer, so that submitting it cannot run a command. */
export const escapeCommand = (text) => text.replace(/^\/(?!me \s*\S)/, "//");

export class Composer {
  constructor(app) {
    this.app = app;
    this.form = $(".say");
    this.box = $("textarea", this.form);
    this.extra = $(".extra", this.form);
    this.fields = this.form.elements;
    this.sent = []; // what was typed, for the arrow up
    this.choices = new Choices(this.box, $("#choices"), (option) => this.complete(option));
    this.form.onsubmit = (event) => {
      event.preventDefault();
      this.submit();
    };
    this.box.oninput = () => this.typed();
    this.box.onkeydown = (event) => this.key(event);
    this.box.onblur = () => this.choices.show([]);
    this.box.onpaste = (event) => this.takeFiles(event, event.clipboardData);
    $("#talk").ondragover = (event) => event.preventDefault();
    $("#talk").ondrop = (event) => this.takeFiles(event, event.dataTransfer);
    this.form.onkeydown = (event) => {
      if (event.key !== "Escape" || event.defaultPrevented || this.extra.hidden) return;
      event.preventDefault();
      this.toggle();
    };
    for (const button of this.form.querySelectorAll("[data-field]")) button.onclick = () => this.toggle(button.dataset.field);
    for (const button of this.form.querySelectorAll(".attach")) button.onclick = () => this.choose();
    for (const button of this.extra.querySelectorAll("[value]")) button.onclick = () => this.at(Number(button.value) * 60_000);
  }

  focus() {
    this.box.focus();
  }

  /** Shows a conversation's draft. */
  show(talk) {
    this.talk = talk;
    const isPattern = kind(talk.key) === "pattern";
    this.form.hidden = !talk.key;
    this.form.dataset.kind = kind(talk.key); // people get plain text alone, now
    const name = title(talk.key);
    $(".box", this.form).hidden = isPattern;
    $(".only", this.form).hidden = !isPattern;
    $(".only", this.form).textContent = `${name} is a pattern, it can only be read`;
    this.box.setAttribute("aria-label", `Message to ${name}`);
    this.write(talk.draft ?? "");
    this.back = null;
  }

  write(text) {
    this.box.value = text;
    this.typed(false);
  }

  typed(completes = true) {
    if (completes && this.app.complaint) this.app.complain();
    this.talk.draft = this.box.value;
    this.fit();
    if (completes) this.suggest();
    this.app.save();
  }

  /** The box is as high as its text, up to eight lines. */
  fit() {
    this.box.style.height = "";
    this.box.style.height = `${Math.min(this.box.scrollHeight, 176)}px`;
  }

  /** All commands; those of this page come before the hub's of the same name. */
  get commands() {
    return [...OWN, ...this.app.commands.filter(({ name }) => !find(OWN, name))];
  }

  /** The word before the cursor, and what it could become. A slash at the start lists the commands by itself. */
  suggest(isAsked = false) {
    const text = this.box.value.slice(0, this.box.selectionStart);
    const word = text.split(/\s/).at(-1);
    const { app } = this;
    let options = [];
    if (/^\/\w*$/.test(text)) {
      const typed = word.slice(1).toLowerCase();
      options = this.commands.filter(({ name, aliases }) => [name, ...aliases].some((n) => n.startsWith(typed)))
        .map((row) => ({ value: `/${row.name} `, label: [["b", {}, row.name], ` ${row.usage}`], hint: row.about }));
    } else if (isAsked || (text.startsWith("/") && word)) {
      const [verb, ...before] = text.startsWith("/") ? text.slice(1).split(" ") : [];
      const row = verb && find(this.commands, verb);
      const place = row && (places(row)[before.length - 1] ?? "");
      const wanted = row && KINDS.find(([words]) => words.test(place))?.[1];
      const names = wanted ? app.known[wanted] : isAsked ? [...app.known.people, ...app.known.channels] : [];
      const ending = text.includes(" ") ? " " : ": ";
      options = names.filter((name) => name !== word && fit(name, word) === 0 && name.toLowerCase().startsWith(word.toLowerCase()))
        .map((name) => ({ value: quoted(name) + (app.known.people.includes(name) && !row ? ending : " "), label: name }));
    }
    this.word = word;
    this.choices.show(options.slice(0, text === "/" ? undefined : MOST));
    return options;
  }

  complete({ value }) {
    const end = this.box.selectionStart;
    this.box.setRangeText(value, end - this.word.length, end, "end");
    this.choices.show([]);
    this.typed();
  }

  key(event) {
    const isPlain = !event.shiftKey && !event.ctrlKey && !event.altKey && !event.metaKey;
    if (event.isComposing) return;
    // Enter sends a whole command, also while its name is still suggested.
    const isWhole = event.key === "Enter" && this.choices.options.some(({ value }) => value.trim() === this.box.value.trim());
    if (isPlain && !isWhole && this.choices.key(event)) return;
    if (event.key === "Escape") {
      if (this.choices.isOpen) this.choices.show([]);
      else if (!this.extra.hidden) return; // the form closes them
      else $(".log .msg:last-of-type")?.focus();
    } else if (event.key === "Enter" && isPlain) {
      this.submit();
    } else if (event.key === "Tab" && isPlain && /\S$/.test(this.box.value.slice(0, this.box.selectionStart))) {
      const options = this.suggest(true);
      if (!options.length) return;
      if (options.length === 1) this.complete(options[0]);
    } else if (event.key === "ArrowUp" && isPlain && (!this.box.value || this.back !== null) && this.sent.length) {
      this.back = Math.max(0, (this.back ?? this.sent.length) - 1);
      this.write(this.sent[this.back]);
    } else if (event.key === "ArrowDown" && isPlain && this.back !== null) {
      this.back = this.back + 1 < this.sent.length ? this.back + 1 : null;
      this.write(this.back === null ? "" : this.sent[this.back]);
    } else return;
    event.preventDefault();
  }

  submit() {
    const text = this.box.value.trimEnd();
    const { app, talk } = this;
    const headers = this.headers();
    if (!text && !headers?.title) return;
    const at = this.fields.at.value;
    const isCommand = /^\/(?!\/|me )/.test(text);
    if (!app.hub.online && (isCommand || at)) return app.complain("Not sent: there is no connection. Your text is kept");
    this.choices.show([]);
    if (!/^\/(login|password|account)\b/.test(text)) this.sent.push(text);
    this.back = null;
    this.write("");
    this.clear();
    if (isCommand) return app.run(text.slice(1));
    const data = text.replace(/^\/\//, "/");
    if (isMarkdown(data)) headers["content-type"] = "text/markdown";
    const said = { data, headers: Object.keys(headers).length ? headers : undefined };
    app.say(talk, said, at && new Date(at).toISOString());
  }

  /** What was refused comes back, a command unless something new is there. */
  restore(talk, text) {
    if (talk.draft && /^\/(?!\/)/.test(text)) return;
    talk.draft = [talk.draft, text].filter(Boolean).join("\n");
    if (talk === this.talk) this.write(talk.draft);
  }

  headers() {
    const { title, priority, tags } = this.fields;
    return Object.fromEntries([title, priority, tags].map(({ name, value }) => [name, value.trim()]).filter(([, value]) => value));
  }

  /** Opens the form for title, priority and time at one of its fields, or closes it if it was opened there. */
  toggle(field = this.opened) {
    if (field === this.opened) {
      this.clear();
      return this.focus();
    }
    this.unfold(field);
    this.fields[field].focus();
    if (field === "at" && !this.fields.at.value) this.at(20 * 60_000);
  }

  unfold(field) {
    this.opened = field;
    this.extra.hidden = !field;
    for (const button of this.form.querySelectorAll("[data-field]")) button.setAttribute("aria-pressed", button.dataset.field === field);
  }

  clear() {
    for (const { id } of this.extra.querySelectorAll(".field")) this.fields[id].value = "";
    this.unfold();
  }

  /** Sets the time to send at, so many milliseconds from now; 0 for at once. */
  at(wait) {
    const when = new Date(Date.now() + wait);
    const local = new Date(when - when.getTimezoneOffset() * 60_000).toISOString().slice(0, 16);
    this.fields.at.value = wait ? local : "";
  }

  /** Puts a scheduled message back into the form. */
  change({ data, headers = {}, at }) {
    this.unfold("at");
    for (const name of ["title", "priority", "tags"]) this.fields[name].value = headers[name] ?? "";
    this.at(Math.max(60_000, new Date(at) - Date.now()));
    this.write(typeof data === "string" ? escapeCommand(data) : JSON.stringify(data));
    this.focus();
    this.app.tell(`Change what is sent at ${moment(at)}`);
  }

  choose() {
    const input = Object.assign(document.createElement("input"), { type: "file", multiple: true });
    input.onchange = () => this.upload([...input.files]);
    input.click();
  }

  takeFiles(event, { files }) {
    if (!files.length) return;
    event.preventDefault();
    this.upload([...files]);
  }

  /** Sends each file with what stands in the box, or by its name. */
  async upload(files) {
    const { app, talk } = this;
    const [text, headers] = [this.box.value.trim(), this.headers()];
    this.write("");
    this.clear();
    for (const [n, file] of files.entries()) {
      const waiting = app.state.say(talk, file.name, undefined, Date.now());
      app.refresh();
      try {
        const attachment = await app.store(talk, file);
        const isPerson = kind(talk.key) === "person"; // messages to people have no headers
        const data = isPerson ? `${text} ${attachment.url}`.trim() : (!n && text) || file.name;
        app.say(talk, { data, headers: isPerson ? undefined : { ...headers, attachment: JSON.stringify(attachment) } });
      } catch ({ message }) {
        app.complain(`${file.name} was not sent: ${message}`);
        if (!n) this.restore(talk, text);
      }
      app.state.unsent(talk, waiting);
    }
  }
}
