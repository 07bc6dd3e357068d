// The part of the page in which messages scroll. Only a window of them is in the page, so that ten thousand are as light as
// a hundred. At the end it follows what comes; where the reader scrolled back, nothing moves.

import { $, el, fill, icon } from "../../lib/dom.js";
import { message } from "./message.js";
import { sanitize } from "../../lib/sanitize.js";
import { layout, place } from "../../core/conversations.js";
import { clock, count, duration, line } from "../../lib/text.js";

const STEP = 50; // messages that are added where the reader comes near the edge
const MOST = 250;
const NEAR = 900; // pixels
const AT_END = 8;
const MAX_SCHEDULED = 5; // rows; they follow the newest message and would push it out of view

/** "Offline for 4 minutes: 9 messages fetched, 2 lost" */
function remark(note) {
  if (typeof note === "string") return line(note, 2000);
  const { away, fetched, lost } = note;
  if (!away) return lost === 1 ? "A message is missing here" : `${count(lost, "message")} are missing here`;
  return `Offline for ${duration(away)}: ${count(fetched, "message")} fetched${lost ? `, ${count(lost, "message")} lost` : ""}`;
}

export class Log {
  constructor(app) {
    this.app = app;
    this.box = $(".log");
    this.list = $("ol", this.box);
    this.newer = $(".newer");
    this.rows = new Map(); // id → the element and what it shows
    this.heard = []; // what is still to be announced
    this.box.onscroll = () => this.scrolled();
    this.box.onkeydown = (event) => this.key(event);
    this.newer.onclick = () => this.toEnd();
  }

  /** What is shown: the conversation, or what a search has found in it. */
  get source() {
    return this.app.found ?? this.app.talk;
  }

  get isAtEnd() {
    return this.last === null && this.box.scrollTop > -AT_END;
  }

  /** Starts again at the end. */
  toEnd() {
    this.last = null; // the id of the last message in the page; null while it follows the end
    this.first = null; // the id of the first one; null until there is one
    this.render();
    this.box.scrollTop = 0;
    this.app.seen();
  }

  /** Shows the place of one message and puts the focus on it. */
  reveal(id) {
    const { items } = this.source;
    const at = place(items, id);
    this.first = items[Math.max(0, at - STEP)]?.id;
    this.last = items[at + STEP]?.id ?? null;
    this.render();
    const row = this.rows.get(id)?.element;
    if (!row) return;
    row.scrollIntoView({ block: "center" });
    row.focus({ preventScroll: true });
    row.classList.add("revealed");
    row.onblur = () => row.classList.remove("revealed");
  }

  /** The places in the list between which messages are in the page. */
  get range() {
    const { items } = this.source;
    this.first ??= items.at(-Math.min(STEP, items.length))?.id;
    const from = place(items, this.first);
    return [from - (items[from - 1]?.id === this.first), this.last === null ? items.length : place(items, this.last)];
  }

  render() {
    const { app, source } = this;
    if (this.shown !== source) {
      this.shown = source;
      this.rows.clear();
      this.list.replaceChildren();
      return this.toEnd();
    }
    const { items } = source;
    const [from, to] = this.range;
    if (this.last === null && to - from > MOST && this.isAtEnd) {
      this.first = items[to - STEP].id;
      return this.render();
    }
    const rows = new Map();
    const elements = layout(source, from, to).map((row) => {
      const { item } = row;
      const { me, programs } = app.state;
      const look = JSON.stringify([row.time, row.name, row.same, row.text, row.note, item?.open, item?.pending && String(app.hub.online),
        app.talk.unfolded, me.name, programs.has(item?.from)]);
      const old = this.rows.get(row.id);
      const element = old?.look === look ? old.element : this.draw(row);
      rows.set(row.id, { element, look });
      return element;
    });
    this.rows = rows;
    const isEmpty = (!items.length || !app.talk.key) && app.talk.isLoaded && !app.found;
    this.list.className = isEmpty ? "first" : "";
    if (isEmpty) elements.push(...app.welcome());
    if (this.last === null && !app.found) elements.push(...app.later.rows);
    this.steady(() => fill(this.list, elements));
    const newer = items.length - to;
    this.newer.hidden = this.last === null;
    this.newer.textContent = newer ? `${count(newer, "newer message")}` : "To the end";
  }

  /** Renders one row. A message that fails to render becomes a placeholder and does not affect the others. */
  draw(row) {
    if (!row.item) return el("li", { class: `rule ${row.rule}` }, ["span", {}, row.text ?? remark(row.note)]);
    let element;
    try {
      element = message(row, this.app);
    } catch (error) {
      console.error(error);
      element = el("li", { class: "msg", tabindex: "-1" }, ["b", { class: "who" }, row.item.from],
        ["div", { class: "what wrong" }, "This message cannot be displayed"]);
    }
    element.dataset.id = row.id;
    if (this.app.found) element.onclick = () => this.app.goTo(row.id);
    return element;
  }

  /** Changes the page so that what the reader looks at stays where it is. */
  steady(change) {
    if (this.isAtEnd) return change();
    const top = this.box.getBoundingClientRect().top;
    const seen = [...this.list.children].map((row) => [row, row.getBoundingClientRect()]).filter(([, { bottom }]) => bottom > top);
    change();
    const still = seen.find(([row]) => row.isConnected);
    if (still) this.box.scrollTop += still[0].getBoundingClientRect().top - still[1].top;
  }

  scrolled() {
    const { items } = this.source;
    const { scrollTop, scrollHeight, clientHeight } = this.box;
    const above = scrollHeight - clientHeight + scrollTop;
    if (this.last === null && scrollTop < -AT_END) {
      this.last = items.at(-1)?.id ?? null;
      this.render();
    } else if (this.last !== null && -scrollTop < NEAR) {
      const [from, to] = this.range;
      if (to < items.length) {
        this.last = items[Math.min(to + STEP, items.length) - 1].id;
        this.first = items[Math.max(from, to + STEP - MOST)].id;
        this.render();
      } else if (scrollTop > -AT_END) {
        this.last = null;
        this.render();
        this.app.seen();
      }
    }
    if (above < NEAR) this.extend();
  }

  /** Adds older messages: those that are here, then those that the hub still has. */
  async extend() {
    const { items } = this.source;
    const [from, to] = this.range;
    if (from) {
      const first = Math.max(0, from - STEP);
      this.first = items[first].id;
      if (to - first > MOST) this.last = items[first + MOST - 1].id;
      this.render();
    } else if (items.length && !this.app.found) {
      await this.app.older(this.app.talk);
      if (this.range[0]) this.extend();
    }
  }

  /** Arrows go from message to message, Enter to what can be done with one, Escape back to the box. */
  key(event) {
    const row = event.target.closest?.(".msg");
    const rows = [...this.list.querySelectorAll(".msg")];
    const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
    if (step) {
      const next = row ? rows[rows.indexOf(row) + step] : rows.at(-1);
      next?.focus();
    } else if (event.key === "Enter" && event.target === row) {
      if (this.app.found) row.click();
      else $("a, button", row)?.focus();
    } else if (event.key === "Escape") {
      if (event.target !== row && row) row.focus();
      else this.app.composer.focus();
    } else return;
    event.preventDefault();
  }

  /** Tells those who listen what has come; many messages are told as a number. */
  announce(item) {
    this.heard.push(item);
    this.speaking ??= setTimeout(() => {
      const few = this.heard.length < 4;
      const texts = this.heard.slice(0, 3).map(({ from, headers, data }) => `${from}: ${headers.title} ${line(data, 300)}`);
      this.app.tell(few ? texts.join(". ") : `${this.heard.length} new messages`);
      this.heard = [];
      this.speaking = undefined;
    }, 1000);
  }
}

/** Messages that wait for their time, below a rule. */
export const scheduled = (list, isOwn, change, cancel) => (list.length ? [
  el("li", { class: "rule" }, ["span", {}, list.length > MAX_SCHEDULED ? `Later: ${MAX_SCHEDULED} of ${list.length}, /schedules lists more` : "Later"]),
  ...list.toSorted((a, b) => isOwn(b) - isOwn(a)).slice(0, MAX_SCHEDULED).map((one) => el("li", { class: "msg later", tabindex: "-1" },
    ["span", { class: "who" }, one.from], icon("clock", "Scheduled", "mark"),
    ["div", { class: "what" }, line(sanitize(one).data, 200), isOwn(one) && ["span", { class: "doing" },
      ["button", { class: "quiet", onclick: () => change(one) }, "Change"],
      ["button", { class: "quiet", onclick: () => cancel(one) }, "Cancel"]]],
    ["time", { datetime: one.at }, clock(one.at)])),
] : []);
