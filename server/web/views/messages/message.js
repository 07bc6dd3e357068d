// One message as a row of the conversation: who, a sign, what, when. Title, priority, tags, pictures, files and actions come
// from its headers, which sanitize.js has parsed. Rendering requests nothing but files that were uploaded to this hub.

import { actionButtons } from "./action-buttons.js";
import { el, icon, nodes } from "../../lib/dom.js";
import { signs } from "../../lib/emoji.js";
import { anywhere, link, markdown, marked, plain, word } from "../../lib/markdown.js";
import { MAX_TEXT, sanitizePayload, uploadPath } from "../../lib/sanitize.js";
import { columns } from "../../core/conversations.js";
import { bytes, clock, line, moment, truncate } from "../../lib/text.js";

/** Characters of a message that is not folded: about ten lines, also on a phone. */
const long = () => (innerWidth < 704 ? 400 : 1000);
const ROWS = 100; // of an answer that is a list
const MAX_COLUMNS = 16;
const MAX_CELL = 500; // characters
/** Size of the largest message that "unfold all" applies to, in characters. Larger ones unfold one at a time. */
const MAX_UNFOLD_ALL = 8192;
/** Pixels of the largest image that is decoded: a phone's photo. A small file can expand to gigabytes. */
const MAX_PIXELS = 52e6;
const DETAILS = ["port", "duration_s"]; // which make it too wide, and tell people nothing more
export const SIGNS = { 4: ["high", "High priority"], 5: ["max", "Highest priority"] };

/** A picture takes its place when its size is known, so that nothing jumps twice. */
function picture(url, name, app) {
  const place = el("div", { class: "file" }, link(url, {}, name));
  const show = (source, fail) => {
    const image = el("img", { class: "pic", alt: name, src: source.href });
    image.onload = () => {
      if (image.naturalWidth * image.naturalHeight > MAX_PIXELS) return;
      app.log.steady(() => place.replaceChildren(el(...link(source, {}, image))));
    };
    image.onerror = fail;
  };
  const load = ({ target }) => show(url, () => target.replaceWith(el("small", {}, "could not be loaded")));
  const ask = () => url.origin !== location.origin
    && place.append(" ", el("button", { class: "quiet", onclick: load }, `Show picture from ${url.host}`));
  // A hub has several names, and the sender may have used another one for it.
  const path = uploadPath(url);
  if (path) show(new URL(path, location.origin), ask);
  else ask();
  return place;
}

function attachment({ url, name, size, isImage }, app) {
  if (isImage) return picture(url, name, app);
  return ["p", { class: "file" }, icon("clip"), link(url, {}, name), size && ["small", {}, bytes(size)]];
}

const row = (entries) => ["dl", { class: "data" }, ...entries.map(([name, value]) =>
  ["div", {}, ["dt", {}, name], ["dd", {}, value === "" ? "–" : String(value)]])];

/** What was said, and whether there is more of it than is shown. */
function said({ data, headers }, isOpen, own) {
  if (typeof data !== "string") {
    if (columns(data)) return [[row(Object.entries(data))], false];
    if (isOpen) {
      const indented = JSON.stringify(data, null, 2);
      return [[["pre", {}, indented.length > MAX_TEXT ? JSON.stringify(data) : indented]], true];
    }
    const short = line(data, 1000);
    return [[["code", { class: "folded" }, short]], short.length > 80];
  }
  const isLong = data.length > long() || data.split("\n", 13).length > 12;
  const text = isLong && !isOpen ? `${data.slice(0, long()).split("\n", 10).join("\n")}…` : data;
  if (text.startsWith("/me ")) return [[["p", { class: "act" }, ...plain(text.slice(4), own)]], isLong];
  if (data === headers.attachment?.name) return [[], false]; // the file shows its name
  return [headers.isMarkdown ? markdown(text, own) : text ? [["p", {}, ...plain(text, own)]] : [], isLong];
}

/** Formats a value of a reply, which may be another client's payload. */
function cell(raw, max = MAX_CELL) {
  const value = sanitizePayload(raw ?? "");
  if (typeof value === "number") return String(Number(value.toFixed(3)));
  if (typeof value === "string" && /^\d{4}-\d\d-\d\dT[\d:.]+Z$/.test(value) && Date.parse(value)) return moment(value);
  return Array.isArray(value) ? truncate(value.slice(0, max).map((one) => line(one)).join(", "), max) : line(value, max);
}

/** What the hub answered to a command: a table for a list, else names and values. */
function answer({ ok, error }) {
  if (error) return ["p", { class: "wrong" }, truncate(error, MAX_TEXT)];
  const isTable = (value) => Array.isArray(value) && value.length > 0 && value.every((one) => one && typeof one === "object");
  const lists = Object.values(ok).filter(isTable);
  const facts = Object.entries(ok).filter(([, value]) => !isTable(value)).map(([name, value]) => [name, cell(value, MAX_TEXT)]);
  const tables = lists.map((list) => {
    const rows = list.slice(0, ROWS).map((one) =>
      new Map(Object.entries(one).slice(0, 2 * MAX_COLUMNS).map(([name, value]) => [name, cell(value)])));
    const isUseful = (name) => !DETAILS.includes(name)
      && rows.some((one) => one.get(name) && !/^[\da-f]{8}-[\da-f-]{27}$/.test(one.get(name)));
    const names = [...new Set(rows.flatMap((one) => [...one.keys()]))].filter(isUseful).slice(0, MAX_COLUMNS);
    return ["div", { class: "wide", tabindex: "0" }, ["table", {},
      ["thead", {}, ["tr", {}, ...names.map((name) => ["th", {}, line(name, MAX_CELL).replaceAll("_", " ")])]],
      ["tbody", {}, ...rows.map((one) => ["tr", {}, ...names.map((name) => ["td", {}, one.get(name)])])]],
      list.length > ROWS && ["p", { class: "act" }, `and ${list.length - ROWS} more`]];
  });
  if (!lists.length && !facts.length) return ["p", { class: "act" }, "done"];
  return ["div", {}, ...tables, facts.length > 0 && row(facts)];
}

/** The name of who said something, in the type of people or of programs. */
export function name(from, app, isShown = true) {
  const isProgram = app.state.programs.has(from) || /^anon-/.test(from);
  return ["b", { class: `who ${isProgram ? "bot" : ""} ${isShown ? "" : "vh"}`, title: from }, from];
}

/** A row of `layout` in state.js as an element. */
export function message({ item, time, name: isNamed, same }, app) {
  const { headers = {}, from } = item;
  const urgency = headers.priority;
  const isOpen = Boolean(item.open) !== Boolean(app.talk.unfolded && !(item.size > MAX_UNFOLD_ALL));
  const own = app.found ? anywhere(app.found.text) : word(app.state.me.name);
  const [parts, hasMore] = item.answer ? [[answer(item)], false] : said(item, isOpen, own);
  const isFolded = urgency === 1 && headers.title && !isOpen;
  const [emoji, tags] = signs(headers.tags);
  const heading = headers.title && [emoji, ...marked(headers.title, own)];
  const isText = parts[0]?.[0] === "p" && !isFolded;
  if (emoji && !heading && isText) parts[0].splice(2, 0, emoji);
  const { click, actions = [] } = headers;
  const unfold = () => {
    item.open = !item.open;
    app.refresh();
  };
  const sign = SIGNS[urgency];
  const isForeign = !item.answer && item.channel && app.kind !== "channel";
  const content = nodes([
    isForeign && ["span", { class: "tag from" }, item.channel],
    item.delivery && ["span", { class: "tag from" }, `/ack ${item.delivery}`],
    (heading || tags.length > 0 || (emoji && !isText)) && ["p", {},
      !heading && !isText && emoji,
      heading && (click ? link(click, { class: "title" }, ...heading) : ["span", { class: "title" }, ...heading]),
      ...tags.map((tag) => ["span", { class: "tag" }, tag])],
    ...(isFolded ? [] : parts),
    click && !heading && ["p", {}, link(click, {}, click.host + truncate(click.pathname, 100))],
    !isFolded && headers.attachment && attachment(headers.attachment, app),
    !isFolded && actionButtons(actions, from),
    (hasMore || (urgency === 1 && headers.title)) && ["button", { class: "quiet", onclick: unfold }, isOpen ? "Less" : "More"],
  ]);
  const classes = ["msg", sign?.[0], same && "same", !isNamed && "again", item.pending && "pending", urgency < 3 && "low"];
  return el("li", { class: classes.filter(Boolean).join(" "), tabindex: "-1" },
    item.answer ? ["b", { class: "who bot" }, item.answer] : name(from, app, isNamed),
    sign ? icon(sign[0], sign[1], "mark") : item.pending && !app.hub.online && icon("clock", "Waits for the connection", "mark"),
    ["div", { class: "what" }, ...content],
    time && ["time", { datetime: item.at, title: moment(item.at) }, clock(item.at)]);
}
