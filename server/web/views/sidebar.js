// What surrounds the messages: the list of conversations, the people in one, and the reader's own line.

import { $, el, icon, morph } from "../lib/dom.js";
import { SIGNS } from "./messages/message.js";
import { kind, title } from "../core/conversations.js";
import { count, line, number, split } from "../lib/text.js";

function entry(app, talk) {
  const { unread, named, urgent, muted, key, items } = talk;
  const isHere = talk === app.talk && !app.page;
  const isMuted = muted || kind(key) === "pattern";
  const [before, last] = split(title(key));
  const classes = [isMuted ? "muted" : unread && "unread", !isMuted && named && "named"].filter(Boolean).join(" ");
  const latest = unread && !isMuted ? items.findLast((item) => item.from) : null;
  const sign = !isMuted && unread > 0 && SIGNS[urgent];
  return el("li", {}, ["a", { href: app.href(key), class: classes, "aria-current": isHere && "page" },
    ["span", {}, before && ["i", {}, before], last],
    sign && icon(sign[0], sign[1], sign[0]),
    unread > 0 && ["span", { class: "count" }, number(named && !isMuted ? named : unread), ["span", { class: "vh" }, " unread"]],
    latest && ["small", {}, `${kind(key) === "person" ? "" : `${latest.from}: `}${(latest.preview ??= line(latest.headers.title || latest.data, 200))}`]]);
}

/** The list of conversations. */
export function conversations(app) {
  const talks = app.state.list();
  const part = (isPerson) => talks.filter(({ key }) => (kind(key) === "person") === isPerson).map((talk) => entry(app, talk));
  const people = part(true);
  return [
    el("h2", {}, "Channels", ["button", { class: "tool", title: "Join or create a channel", onclick: () => app.switcher.open("") }, icon("plus")]),
    el("ul", {}, ...part(false)),
    ...(people.length ? [el("h2", {}, "People"), el("ul", {}, ...people)] : []),
  ];
}

/** Whether nobody types into a client: it is neither this page, nor the terminal or a line of text by somebody with a name. */
export function isProgram({ name, client = "", encoding }) {
  return client !== "hubbub web" && (/^anon-/.test(name) || !(client.startsWith("hubbub ") || encoding === "text"));
}

/** Who is in a channel, or who a person is. */
export function people(app, clients) {
  const { me, programs } = app.state;
  const found = new Map();
  for (const client of clients) {
    const id = client.server === me.server ? client.name : `${client.name}@${client.server}`;
    const isOne = isProgram(client);
    if (isOne) programs.add(client.name);
    else programs.delete(client.name);
    if (!found.get(id) || found.get(id).isProgram) found.set(id, { ...client, id, isProgram: isOne });
  }
  const all = [...found.values()].sort((a, b) => a.name.localeCompare(b.name));
  const row = (client) => el("li", { class: client.welcome ? "off" : client.isProgram ? "bot" : "" },
    ["a", { href: app.href(`@${client.id}`) }, client.name],
    (client.welcome || client.server !== me.server) && ["small", {}, client.welcome || `on ${client.server}`]);
  const part = (list, one, many) => (list.length ? [el("h2", {}, count(list.length, one, many)), el("ul", {}, ...list.slice(0, 500).map(row))] : []);
  const { key } = app.talk;
  return [
    ...part(all.filter((one) => !one.isProgram), "person", "people"),
    ...part(all.filter((one) => one.isProgram), "program"),
    el("button", { class: "quiet narrow", onclick: () => app.search.open() }, "Search"),
    el("button", { class: "quiet narrow", onclick: () => app.mute() }, "Mute, or unmute"),
    el("button", { class: "quiet", onclick: () => app.leave(app.talk.key) },
      kind(key) === "person" ? "Close this conversation" : `Leave ${title(key)}`),
  ];
}

/** Everything outside the messages that tells the present state. */
export function surroundings(app) {
  const { state, hub, talk } = app;
  const { me } = state;
  const isPerson = kind(talk.key) === "person";
  const isAnonymous = !me.name || /^anon-/.test(me.name);
  morph($(".talks"), app.page ? app.admin.contents() : conversations(app));
  $("#talk h1").textContent = title(talk.key);
  $("#talk h1").title = title(talk.key);
  const silence = isPerson ? "Only the two of you read this" : "Nothing has been said here yet";
  $("#talk .topic").textContent = line(talk.topic ?? "") || (talk.key && talk.isLoaded && !talk.items.length ? silence : "");
  $(".me b").textContent = me.name;
  const where = $(".me span");
  where.className = hub.online ? "fine" : "lost";
  const delay = hub.delay === null ? "" : `, ${number(hub.delay < 10 ? hub.delay : Math.round(hub.delay))} ms`;
  where.textContent = hub.online ? `${me.server}${delay}` : hub.lostAt ? "Offline" : "Connecting";
  const who = $(".say > .who");
  who.textContent = me.name;
  who.hidden = isAnonymous;
  $("#rename").hidden = !isAnonymous;
  $("#rename").title = `You are ${me.name}`;
  $("#folks").setAttribute("aria-pressed", String($(".people").checkVisibility()));
  $("#mute").setAttribute("aria-pressed", String(Boolean(talk.muted)));
  $("#mute").title = `${talk.muted ? "Unmute" : "Mute"} (Alt M)`;
  $("#mute use").setAttribute("href", talk.muted ? "#muted" : "#bell");
}

/** The tab's title tells what is unread. */
export function heading(app) {
  const talks = [...app.state.talks.values()].filter((talk) => !talk.muted && kind(talk.key) !== "pattern");
  const sum = (field) => talks.reduce((all, talk) => all + talk[field], 0);
  const unread = sum("named") || sum("unread");
  document.title = `${unread ? `(${number(unread)}) ` : ""}${app.page ? "The hub" : title(app.talk.key)} · Hubbub`;
}
