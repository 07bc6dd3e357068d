// What this page knows: conversations and their messages. Events go in, plain data comes out; no page, no clock, no network.
//
// A conversation's key is the channel or pattern, or @ and a person's name. Its items are sorted by id: the hub's ids sort by
// time, and what exists only here (`~`) stands after the last message known at that time.

import { sanitize } from "../lib/sanitize.js";
import { date } from "../lib/text.js";

/** Messages kept of one conversation, and their greatest size. */
export const KEPT = 10_000;
const SIZE = 32 << 20;
/** Direct messages that outlive the page: the hub does not keep them. */
const SAVED = 50;
/** Characters of all saved direct messages. Browsers allow about five million per origin. */
const SAVED_SIZE = 1 << 20;
/** Direct conversations that the reader has never opened. A sender can start one under each new name. */
export const MAX_UNOPENED = 100;
/** Characters of one direct conversation. */
const DIRECT_SIZE = 2 << 20;

export const kind = (key) => (key[0] === "@" ? "person" : /(^|\.)(\*(\.|$)|>$)/.test(key) ? "pattern" : "channel");
export const title = (key) => key.replace(/^[#@]/, "") || "Channels";
/** The key of a channel. One that starts with @ gets the # that the hub ignores. */
export const keyOf = (channel) => (channel[0] === "@" ? `#${channel}` : channel);

const ID_DIGITS = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
/** Whether an id is that of a durable message: its last five digits are a multiple of 65,536. */
const isDurable = (id) => id.length === 12 && [...id.slice(7)].reduce((n, digit) => n * 62 + ID_DIGITS.indexOf(digit), 0) % 65_536 === 0;

/** The scope of a sender's sequence ids. Unnamed clients share one, because each HTTP request gets a new name. */
const sequenceScope = (from) => (from.startsWith("anon-") ? "" : from.toLowerCase());

/** Converts a message from the hub or from storage into an item. `size` is its length on the wire, in characters. */
function toItem(message, size) {
  const { id, from, at, channel, seq, origin, delivery } = message;
  const content = sanitize(message);
  return { id, from, at, channel, seq, origin, delivery, ...content, size: size ?? JSON.stringify(content).length };
}

/** How many items there are up to an id. */
export function place(items, id) {
  let [low, high] = [0, items.length];
  if (!high || items[high - 1].id <= id) return high;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (items[middle].id <= id) low = middle + 1;
    else high = middle;
  }
  return low;
}

export class State {
  me = { name: "" };
  talks = new Map();
  /** Those who send objects, and clients that nobody types into. */
  programs = new Set();
  /** channel → origin → the last number, to find what is missing */
  counts = new Map();
  serial = 0;

  talk(key) {
    let talk = this.talks.get(key);
    if (!talk) {
      // The cursor is `last`, the greatest id received, and `position`, the greatest id of a durable message.
      talk = { key, items: [], size: 0, last: "", read: "", mark: "", away: 0, sequences: new Map(), unread: 0, named: 0, urgent: 0, draft: "" };
      this.talks.set(key, talk);
    }
    return talk;
  }

  /** The conversations as they are listed: channels and patterns, then people, each by name. */
  list() {
    const order = (a, b) => (a.key[0] === "@") - (b.key[0] === "@") || title(a.key).localeCompare(title(b.key));
    return [...this.talks.values()].sort(order);
  }

  leave(key) {
    this.talks.delete(key);
    if (kind(key) === "pattern") this.counts.clear();
    else this.counts.delete(title(key));
  }

  /** An id for something that exists only here. */
  local(talk, now) {
    const time = now.toString(36) + (this.serial++ % 46656).toString(36).padStart(3, "0");
    return kind(talk.key) === "person" ? time : `${talk.last || "0"}~${time}`; // before all messages while none is known
  }

  /** Takes a message or a direct message. Returns where it went, unless it was there already. */
  receive(event, size, now) {
    const direct = event.event === "direct";
    const key = direct ? `@${this.address(event)}` : keyOf(event.via ?? event.channel);
    const talk = direct ? this.directTalk(key) : this.talks.get(key);
    if (!talk) return null;
    const item = toItem(event, size);
    item.id ??= this.local(talk, now);
    if (!direct) this.count(talk, item, now);
    if (!direct && item.id > talk.last) talk.last = item.id;
    if (!direct && isDurable(item.id) && item.id > talk.position) talk.position = item.id;
    if (item.from === this.me.name) this.replace(talk, item);
    return this.add(talk, item) ? { talk, item } : null;
  }

  /** The conversation for an incoming direct message. A new one evicts the oldest unopened one beyond `MAX_UNOPENED`. */
  directTalk(key) {
    if (this.talks.has(key)) return this.talks.get(key);
    const unopened = [...this.talks.values()].filter((talk) => talk.isUnopened);
    if (unopened.length >= MAX_UNOPENED) this.talks.delete(unopened[0].key);
    return Object.assign(this.talk(key), { isUnopened: true });
  }

  /** How to answer somebody: people on other servers are NAME@SERVER. */
  address({ from, origin }) {
    const server = origin.replace(/-[^-]*$/, "");
    return !this.me.server || server === this.me.server ? from : `${from}@${server}`;
  }

  /** What the hub sends back takes the place of what was shown at once. */
  replace(talk, item) {
    const same = ({ pending, data }) => pending && JSON.stringify(data) === JSON.stringify(item.data);
    const at = talk.items.slice(-50).findIndex(same);
    if (at >= 0) talk.items.splice(Math.max(0, talk.items.length - 50) + at, 1);
  }

  /** Finds out what is missing, and says so above the message. */
  count(talk, { channel, origin, seq }, now) {
    // Transient messages are not numbered.
    if (seq === 0) return;
    if (this.counts.size > KEPT) this.counts.clear();
    if (!this.counts.has(channel)) this.counts.set(channel, new Map());
    const numbers = this.counts.get(channel);
    const last = numbers.get(origin);
    if (last === undefined || seq > last) numbers.set(origin, seq);
    const lost = last === undefined ? 0 : Math.max(0, seq - last - 1);
    if (!lost && !talk.away) return;
    if (!talk.gap || !talk.away) talk.gap = this.remark(talk, { away: talk.away, fetched: 0, lost: 0 }, now);
    talk.gap.lost += lost;
    talk.gap.fetched += talk.away ? 1 : 0;
  }

  /** Puts a remark of the hub or of this page between the messages: a text, or what is missing. */
  remark(talk, note, now) {
    if (note) this.insert(talk, { id: this.local(talk, now), note });
    return note;
  }

  /** Puts the answer to a command after what has come so far. */
  remember(talk, answer, now) {
    this.insert(talk, { id: this.local(talk, now), at: new Date(now).toISOString(), ...answer });
  }

  /** Until `caughtUp`, messages are those that were missed in so many seconds. */
  catchUp(talk, seconds) {
    talk.away = seconds;
    talk.gap = null;
  }

  caughtUp(talk) {
    talk.away = 0;
  }

  /** Puts an item in its place, unless it is there, and evicts the oldest items beyond the limits. */
  insert(talk, item) {
    const at = place(talk.items, item.id);
    if (talk.items[at - 1]?.id === item.id) return false;
    talk.items.splice(at, 0, item);
    talk.size += item.size ?? 0;
    const maxSize = kind(talk.key) === "person" ? DIRECT_SIZE : SIZE;
    while (talk.items.length > KEPT || (talk.size > maxSize && talk.items.length > 1)) this.remove(talk, 0);
    return true;
  }

  remove(talk, index) {
    talk.size -= talk.items.splice(index, 1)[0].size ?? 0;
  }

  /** Removes the same sender's earlier notification with this sequence id. Returns whether there is something to show. */
  supersede(talk, { id, from, channel, headers }) {
    const name = `${channel} ${sequenceScope(from)} ${headers.sequence}`;
    const last = talk.sequences.get(name) ?? "";
    if (last >= id) return false;
    if (talk.sequences.size > KEPT) talk.sequences.clear();
    talk.sequences.set(name, id);
    const at = place(talk.items, last) - 1;
    if (talk.items[at]?.id === last) {
      this.remove(talk, at);
      if (last > talk.read && from !== this.me.name && talk.unread > 0) talk.unread--;
    }
    return !headers.isRemoval;
  }

  add(talk, item) {
    if (item.headers.sequence && !this.supersede(talk, item)) return false;
    if (!this.insert(talk, item)) return false;
    if (this.programs.size > KEPT) this.programs.clear();
    if (item.data !== null && typeof item.data === "object") this.programs.add(item.from);
    if (item.id > talk.read) this.note(talk, item);
    return true;
  }

  /** Counts one more unread message. */
  note(talk, item) {
    if (item.from === this.me.name || item.answer || item.note) return;
    talk.unread++;
    talk.named += this.names(talk, item);
    talk.urgent = Math.max(talk.urgent, item.headers.priority);
  }

  /** Whether a message is for the reader: written to them, or with their name in it. */
  names(talk, { data, headers }) {
    if (kind(talk.key) === "person") return true;
    const text = `${headers.title} ${typeof data === "string" ? data : ""}`.toLowerCase();
    const name = this.me.name.toLowerCase();
    for (let at = text.indexOf(name); name && at >= 0; at = text.indexOf(name, at + 1)) {
      if (!/[\w-]/.test(text[at - 1] ?? " ") && !/[\w-]/.test(text[at + name.length] ?? " ")) return true;
    }
    return false;
  }

  /** From this id on, everything comes live. In a new conversation, what was said before counts as read. */
  joined(talk, id, position) {
    talk.position = position;
    if (id > talk.last) talk.last = id;
    talk.read ||= id;
  }

  /** Takes messages of the past. They are unread if they came after the last one that was read. */
  history(talk, messages) {
    for (const message of messages) this.add(talk, toItem(message));
  }

  /** The reader comes to what is unread. The rule above it stays until they go. */
  arrive(talk) {
    talk.mark = talk.read;
    this.markRead(talk);
  }

  markRead(talk) {
    talk.read = talk.items.at(-1)?.id ?? talk.read;
    talk.unread = talk.named = talk.urgent = 0;
  }

  /** Shows at once what is being sent. `sent` or `unsent` follows. */
  say(talk, data, headers, now) {
    const item = { id: this.local(talk, now), from: this.me.name, at: new Date(now).toISOString(), ...sanitize({ data, headers }), pending: true };
    this.insert(talk, item);
    talk.mark = "";
    return item;
  }

  /** The hub has it. If it has come back meanwhile, nothing is left to do. */
  sent(talk, item, id = item.id) {
    if (this.unsent(talk, item)) this.insert(talk, { ...item, id, pending: false });
  }

  unsent(talk, item) {
    const at = talk.items.lastIndexOf(item);
    return at >= 0 && talk.items.splice(at, 1).length > 0;
  }

  /** What the next page goes on with. */
  save() {
    let budget = SAVED_SIZE;
    const isSaved = (item) => item.from && !item.pending && !(item.size > 10_000);
    const newest = (items) => items.filter(isSaved).slice(-SAVED).map(({ id, from, at, data }) => ({ id, from, at, data }))
      .reverse().filter((item) => budget > 0 && (budget -= JSON.stringify(item).length) >= 0).reverse();
    // Conversations that the reader has opened get the budget first.
    const talks = this.list().sort((a, b) => Boolean(a.isUnopened) - Boolean(b.isUnopened));
    return talks.map(({ key, read, muted, draft, isUnopened, items }) =>
      ({ key, read, muted, draft, isUnopened, items: kind(key) === "person" ? newest(items) : [] }));
  }

  restore(saved) {
    for (const { key, read, muted, draft, isUnopened, items } of saved) {
      this.history(Object.assign(this.talk(key), { read, muted, draft, isUnopened }), items);
    }
  }
}

/** The names of a flat object of short values, which is shown as a row of a table. */
export function columns(data) {
  if (data === null || typeof data !== "object" || Array.isArray(data)) return null;
  const entries = Object.entries(data);
  const short = ([name, value]) => name.length <= 24 && typeof value !== "object" && String(value).length <= 32;
  return entries.length > 0 && entries.length <= 8 && entries.every(short) ? entries.map(([name]) => name) : null;
}

/** How the items from `first` to `last` are laid out: rules between them, and what need not be repeated. */
export function layout({ items, unread, read, mark }, first, last) {
  const rows = [];
  const seen = unread ? read : mark;
  let previous = items[first - 1];
  let isBroken = false;
  for (const item of items.slice(first, last)) {
    if (item.note) {
      rows.push({ id: item.id, rule: "gap", note: item.note });
      isBroken = true;
      continue;
    }
    const isSameMinute = previous?.at?.slice(0, 16) === item.at.slice(0, 16); // cheaper than to ask for the date
    const isNewDay = !isSameMinute && (!previous?.at || date(item.at) !== date(previous.at));
    const isNew = seen && item.id > seen && !(previous?.id > seen);
    if (isNewDay) rows.push({ id: `day ${item.id}`, rule: "day", text: date(item.at) });
    if (isNew) rows.push({ id: "new", rule: "new", text: "New" });
    isBroken ||= isNewDay || isNew;
    const follows = !isBroken && previous.from === item.from && previous.channel === item.channel && !item.answer;
    const names = follows && !item.headers?.title && columns(item.data);
    rows.push({
      id: item.id,
      item,
      time: isBroken || !isSameMinute,
      name: !follows || new Date(item.at) - new Date(previous.at) > 300_000,
      same: Boolean(names) && String(names) === String(columns(previous.data)),
    });
    isBroken = false;
    previous = item;
  }
  return rows;
}
