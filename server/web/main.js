// The page as a whole: it connects, keeps the conversations subscribed, and decides what is shown. The other modules get
// `app` and ask it for whatever concerns more than themselves.

import { Admin } from "./views/dashboard/page.js";
import { explain, parse, unquote } from "./core/command-parser.js";
import { Composer, escapeCommand } from "./views/composer.js";
import { Connection } from "./core/connection.js";
import { $, morph } from "./lib/dom.js";
import { Door } from "./views/login-form.js";
import { listen } from "./views/shortcuts.js";
import { Log, scheduled } from "./views/messages/message-list.js";
import { sanitizePayload } from "./lib/sanitize.js";
import { Search } from "./views/search.js";
import { Settings } from "./views/settings.js";
import { heading, people, surroundings } from "./views/sidebar.js";
import { State, keyOf, kind, title } from "./core/conversations.js";
import { Switcher } from "./views/switcher.js";
import { clock, line } from "./lib/text.js";
import { welcome } from "./views/messages/empty-state.js";

const FIRST = 60; // messages that are fetched when a channel is opened
const MOST = 10_000; // that the hub gives at once
const LOOK = 10_000; // milliseconds between looks at who is there
const MAX_KEY = 2100; // characters of a conversation in a URL: more than any valid name has
const RESERVED = ["v1", "static", "file", "metrics", "openapi.json"]; // paths that are no channels

/** A part of an address as text; nothing if somebody has mangled it. */
function decode(part) {
  try {
    // A dot within a token is %2E in the channel name, too.
    return decodeURIComponent(part.replace(/%(?=2E)/g, "%25"));
  } catch {
    return "";
  }
}

class App {
  state = new State();
  saved = JSON.parse(localStorage.hubbub ?? "{}");
  commands = [];
  known = { channels: [], people: [], services: [] };
  later = { look: "", rows: [] }; // messages that wait for their time
  found = null; // what a search has found
  page = null; // "hub" for the pages of admins

  constructor() {
    this.state.restore(this.saved.talks ?? []);
    this.login = this.saved.token ? { token: this.saved.token } : sessionStorage.token ? { token: sessionStorage.token } : {};
    this.hub = new Connection({
      url: `${location.origin.replace(/^http/, "ws")}/v1/connect`,
      greet: (command) => this.greet(command),
      ready: () => {
        if (this.page) this.admin.look();
        this.look();
        this.learn();
      },
      hear: (event, size) => this.hear(event, size),
      changed: () => this.refresh(),
    });
    this.log = new Log(this);
    this.composer = new Composer(this);
    this.switcher = new Switcher(this);
    this.settings = new Settings(this);
    this.search = new Search(this);
    this.admin = new Admin(this);
    this.door = new Door(this);
    listen(this);
    $("#mute").onclick = () => this.mute();
    $("#folks").onclick = () => this.showPeople();
    $("#rename").onclick = () => this.settings.open();
    $(".me .tool").onclick = () => this.settings.open();
    $(".jump").onclick = () => this.switcher.open();
    document.onclick = (event) => this.follow(event);
    onpopstate = () => this.route();
    onfocus = () => this.seen();
    onresize = () => {
      this.composer.fit();
      this.refresh();
    };
    onpagehide = () => this.keep();
    document.onvisibilitychange = () => {
      this.due = false;
      this.seen();
    };
    setInterval(() => document.hidden || this.look(), LOOK);
    setInterval(() => this.hub.online || this.refresh(), 1000);
    this.settings.apply();
    this.state.me.name = this.saved.name ?? "";
    for (const { to, channel, data, headers, ...before } of this.saved.unsent ?? []) {
      this.say(this.state.talk(to ? `@${to}` : keyOf(channel.slice(1))), { data, headers }, null, before);
    }
    if (matchMedia("(width >= 60rem)").matches) this.showPeople(this.saved.people ?? true);
    this.route();
    this.hub.connect();
  }

  // ---- The connection

  /** Introduces this page to the hub and subscribes to everything again. */
  async greet(command) {
    this.complaint = null;
    const hello = (who) => command("hello", { client: "hubbub web", ids: true, ...who });
    let me;
    try {
      me = await hello({ name: this.saved.name, ...this.login }).catch((error) => {
        if (error.code !== "name-taken") throw error;
        this.complain(error.message);
        return hello(this.login);
      });
    } catch (error) {
      if (error.code === "not-allowed" && this.login.token) this.door.remember(undefined);
      if (error.code !== "lost") this.door.open(error.message);
      throw error;
    }
    this.me = me;
    this.saved.name = me.name; // also a guest's: what they have said stays theirs
    this.state.me = { name: me.name, account: me.account, server: me.server };
    // The operator's token has no account.
    const own = me.account && (await command("access", { who: me.account }).catch(() => null))?.accounts[0];
    this.isAdmin = me.account ? own?.role === "admin" : Boolean(this.login.token);
    if (this.login.password) {
      await this.door.keep(command, me.account).catch((error) => {
        const isPoor = error.code === "not-allowed";
        if (error.code !== "lost") this.door.open(isPoor ? `${me.account} may do nothing here yet. An admin can change that` : error.message);
        throw error;
      });
    }
    if (!this.commands.length) this.commands = (await command("help")).commands;
    const away = this.hub.lostAt ? (Date.now() - this.hub.lostAt) / 1000 : 0;
    const joined = await Promise.all([...this.state.talks.values()].map((talk) => this.join(talk, command, away)));
    if (!this.talk.key) joined.push(await this.offer(command));
    // Direct conversations do not reveal whether the hub requires a login.
    if (joined.every((isAllowed) => isAllowed === undefined)) {
      joined.push(await command("channels").then(() => true, ({ code }) => code !== "not-allowed"));
    }
    if (!me.account && joined.includes(false) && !joined.includes(true)) {
      this.door.open();
      throw new Error("the hub wants a login");
    }
    this.door.close();
  }

  /** Shows the channels to somebody who is in none, or begins the first one. Returns whether the hub allows it. */
  async offer(command = (op, args) => this.hub.request(op, args)) {
    try {
      const { channels } = await command("channels");
      if (channels.length) Object.assign(this.talk, { channels, welcome: null, isLoaded: true, refused: null });
      else this.show("hello");
      return channels.length > 0 || this.join(this.talk, command);
    } catch (error) {
      if (error.code === "lost") throw error;
      this.talk.refused = error.message;
      return false;
    } finally {
      this.refresh();
    }
  }

  /** Subscribes to a conversation, after what has come already. Returns whether the hub allows it, which a person does not tell. */
  async join(talk, command = (op, args) => this.hub.request(op, args), away = 0) {
    if (kind(talk.key) === "person") return void (talk.isLoaded = true);
    const channel = title(talk.key);
    const since = talk.last && !talk.group ? [talk.last, talk.position].filter(Boolean).join(".") : undefined;
    if (since) this.state.catchUp(talk, away);
    try {
      const { id, position } = await command("subscribe", { channels: [`#${channel}`], since, ...talk.group });
      this.state.joined(talk, id, position);
      if (!since && kind(talk.key) === "channel") await this.older(talk, command);
      talk.isLoaded = true;
      talk.refused = null;
      return true;
    } catch (error) {
      if (error.code === "lost") throw error;
      talk.refused = error.message;
      talk.isLoaded = true;
      return false;
    } finally {
      this.state.caughtUp(talk);
      this.refresh();
    }
  }

  /** Fetches older messages: the hub gives the last ones, so it is asked for twice as many. Returns whether there may be more. */
  async older(talk, command = (op, args) => this.hub.request(op, args)) {
    if (talk.isComplete || talk.fetching || kind(talk.key) !== "channel") return false;
    talk.fetching = true;
    const limit = Math.min(MOST, talk.asked ? talk.asked * 4 : FIRST);
    try {
      const { messages, truncated } = await command("history", { channel: `#${title(talk.key)}`, limit });
      this.state.history(talk, messages);
      if (truncated && !messages.length) this.state.remark(talk, "Earlier messages are too large to load right now.", Date.now());
      talk.asked = limit;
      talk.isComplete = messages.length < limit || limit === MOST || truncated;
    } catch (error) {
      if (error.code === "lost") return false;
      if (error.code === "storage") {
        // Scrolling up asks again.
        if (talk.hasStorageNotice) return false;
        talk.hasStorageNotice = true;
        this.state.remark(talk, `Earlier messages are not shown: ${error.message}`, Date.now());
        this.refresh();
        return false;
      }
      talk.isComplete = true;
    } finally {
      talk.fetching = false;
    }
    this.refresh();
    return !talk.isComplete;
  }

  hear(event, size) {
    this.refresh();
    if (event.event === "message" || event.event === "direct") {
      const taken = this.state.receive(event, size, Date.now());
      if (taken) this.arrived(taken);
    } else if (event.event === "notice") {
      this.state.remark(this.state.talks.get(keyOf(event.channel ?? "")) ?? this.talk, event.message, Date.now());
      // A subscription was revoked, perhaps by the hub's first account. The greeting finds out whether a login is required.
      if (event.channel && !this.login.token && this.hub.online) this.hub.connect();
    } else if (event.event === "request") {
      const { request_id, service, from, data } = event;
      this.answer("request", { ok: { from, service, data: line(sanitizePayload(data), 4000), answer: `/respond ${request_id} …` }, size });
    } else if (event.event === "closing" && event.code === "not-allowed") {
      this.login = {};
      this.saved.name = undefined;
      this.complain(event.message);
    }
  }

  arrived({ talk, item }) {
    if (item.from === this.state.me.name) return this.isReading(talk) && this.state.markRead(talk);
    if (talk === this.talk) this.log.announce(item);
    if (this.isReading(talk)) return this.state.markRead(talk);
    const isUrgent = item.headers.priority > 3 || this.state.names(talk, item);
    if (!talk.muted && isUrgent && item.id > talk.read) this.settings.notify(talk, item);
  }

  // ---- What is shown

  isReading(talk) {
    return talk === this.talk && !this.page && !this.found && document.hasFocus() && this.log.isAtEnd;
  }

  /** The reader is here, perhaps again: what is at the end is read. */
  seen() {
    if (this.isReading(this.talk) && this.talk.unread) this.state.arrive(this.talk);
    this.refresh();
  }

  refresh() {
    if (this.due) return;
    this.due = true;
    const render = () => {
      this.due = false;
      this.render();
    };
    if (document.hidden) setTimeout(render, 500); // frames stand still there, but the title goes on
    else requestAnimationFrame(render);
  }

  render() {
    if (!this.talk) return;
    surroundings(this);
    heading(this);
    const { online, lostAt, retryAt } = this.hub;
    const isLost = Boolean(!online && lostAt) && Date.now() - lostAt > 300;
    const wait = Math.max(0, Math.round((retryAt - Date.now()) / 1000));
    const offline = `Offline since ${clock(lostAt)}, ${retryAt && wait ? `trying again in ${wait} s` : "trying again"}. What you send waits until then`;
    if (isLost !== this.wasLost) this.tell(isLost ? "Offline. What you send waits" : this.wasLost && "Connected again");
    this.wasLost = isLost;
    const trouble = isLost ? offline : this.complaint ?? this.talk.refused;
    $(".foot .lost").hidden = !trouble;
    if (trouble && $(".foot .lost span").textContent !== trouble) $(".foot .lost span").textContent = trouble;
    if (!this.page) this.log.render();
    this.save();
  }

  /** Goes where the address says: /ops, /#@bob, /?hub or, on a phone, /?list. */
  route() {
    const { hash, pathname, search } = location;
    const key = line(decode(hash.slice(1) || pathname.slice(1)), MAX_KEY).toWellFormed().normalize();
    const isNew = key && !this.state.talks.has(key);
    const last = this.state.talks.has(this.saved.current) ? this.saved.current : this.state.list()[0]?.key;
    this.page = search === "?hub" ? "hub" : null;
    $(".app").classList.toggle("listing", search === "?list");
    $("#talk").hidden = Boolean(this.page);
    $("#hub").hidden = !this.page;
    this.show((search && this.talk?.key) || (!search && key) || last || "");
    if (isNew && this.hub.online) this.join(this.talk);
    if (!this.talk.key && this.hub.online) this.offer().catch(() => {});
    if (this.page) this.admin.open();
  }

  /** Without a key, the reader is in no conversation yet. */
  show(key) {
    const talk = key ? this.state.talk(key) : (this.start ??= new State().talk(""));
    if (talk === this.talk) return this.refresh();
    this.search.close();
    if (this.talk) this.talk.mark = "";
    this.talk = talk;
    talk.isUnopened = false;
    this.kind = kind(key);
    this.complaint = null;
    $("#talk").classList.remove("peek");
    this.showLater([]);
    this.saved.current = key;
    this.composer.show(talk);
    $(".log").setAttribute("aria-label", `Messages in ${title(key)}`);
    this.log.render();
    this.seen();
    this.look();
  }

  /** Goes to the conversation at a place of the list, or so many further. */
  nth(n) {
    const talk = this.state.list().at(n - 1);
    if (talk) this.open(talk.key);
  }

  step(by) {
    const talks = this.state.list();
    this.nth(((talks.indexOf(this.talk) + by + talks.length) % talks.length) + 1);
  }

  nextUnread() {
    const waiting = this.state.list().filter((talk) => talk.unread && !talk.muted);
    const talk = waiting.find(({ named }) => named) ?? waiting[0];
    if (talk) this.open(talk.key);
  }

  unfold() {
    this.talk.unfolded = !this.talk.unfolded;
    this.refresh();
  }

  href(key) {
    const isPath = /^[\p{L}\p{N}_~.:=+-]*$/u.test(key) && !RESERVED.includes(key);
    return isPath ? `/${key}` : `/#${encodeURIComponent(key)}`;
  }

  open(key) {
    history.pushState(null, "", this.href(key));
    this.route();
    if (matchMedia("(hover: hover)").matches) this.composer.focus();
  }

  /** Links within the page change what is shown, and load nothing. */
  follow(event) {
    const link = event.target.closest("a[href]:not([target])");
    if (!link || event.ctrlKey || event.metaKey || event.shiftKey) return;
    event.preventDefault();
    if (link.hash && link.search) return this.admin.scroll(link.hash);
    history.pushState(null, "", link.href);
    this.route();
  }

  goTo(id) {
    this.search.close();
    this.log.render();
    this.log.reveal(id);
  }

  /** Shows the people beside the messages, or where there is no room, for a look in their place. */
  showPeople(isShown = !this.saved.people) {
    const hasRoom = matchMedia("(width >= 60rem)").matches;
    if (hasRoom) this.saved.people = isShown;
    else $("#talk").classList.toggle("peek");
    $("#talk").classList.toggle("with-people", this.saved.people ?? true);
    this.look();
  }

  /** Looks who is here, what this is about and what is still to come. */
  async look() {
    const { talk, hub } = this;
    if (!hub.online || this.page || !talk?.key || this.kind === "pattern") return morph($(".people"), talk?.key ? people(this, []) : []);
    const name = title(talk.key);
    const ask = (op, args) => hub.request(op, args).catch(() => null);
    const [who, about, later] = this.kind === "person"
      ? [await ask("whois", { name }).then((one) => ({ clients: one ? [one] : [] }))]
      : await Promise.all([ask("who", { channel: `#${name}` }), ask("topic", { channel: `#${name}` }), ask("schedules", { match: name })]);
    if (talk !== this.talk) return;
    talk.topic = about?.topic;
    this.showLater(later?.schedules ?? []);
    this.known.people = [...new Set([...(who?.clients ?? []).map((client) => client.name), ...this.known.people])];
    morph($(".people"), people(this, who?.clients ?? []));
    this.refresh();
  }

  /** Learns which names there are, for completion and the switcher. */
  async learn() {
    const names = (op) => this.hub.request(op).then((ok) => ok[op].map(({ name }) => name)).catch(() => []);
    const [channels, clients, services] = await Promise.all([names("channels"), names("clients"), names("services")]);
    const people = clients.filter((name) => !/^anon-/.test(name)); // guests come and go with each request
    this.known = { channels, people: [...new Set(people)].sort(), services };
  }

  /** One line above the composer: what went wrong. Without a text it goes away. */
  complain(text = null) {
    this.complaint = text;
    if (text) this.tell(text);
    this.refresh();
  }

  /** Says something to those who listen instead of looking. */
  tell(text) {
    $("#status").textContent = text || "";
  }

  // ---- What the reader does

  /** `before` is what the connection had of it in an earlier page. */
  async say(talk, { data, headers }, at, before) {
    const channel = `#${title(talk.key)}`;
    const isPerson = kind(talk.key) === "person";
    const item = at ? null : this.state.say(talk, data, headers, Date.now());
    this.refresh();
    try {
      if (at) await this.hub.request("schedule", { channel, at, data, headers });
      else if (isPerson) await this.hub.once("msg", { to: title(talk.key), data }, before);
      else this.state.sent(talk, item, (await this.hub.once("publish", { channel, data, headers }, before)).id);
      if (isPerson) this.state.sent(talk, item);
      if (at) this.look();
    } catch (error) {
      if (item) this.state.unsent(talk, item);
      this.composer.restore(talk, escapeCommand(data));
      this.complain(`Not sent: ${error.message}`);
    }
    if (this.isReading(talk)) this.state.markRead(talk);
    this.refresh();
  }

  /** Runs a command that was typed after a slash. */
  async run(text) {
    const [verb, ...words] = text.split(" ");
    const rest = words.join(" ").trim();
    const own = {
      __proto__: null,
      query: () => this.open(`@${rest.replace(/^@/, "")}`),
      go: () => this.open(unquote(rest).replace(/^#(?!@)/, "")),
      mute: () => this.mute(),
      away: () => this.run(`welcome ${rest}`),
      search: () => this.search.open(rest),
      keys: () => this.settings.open("keys"),
      password: () => (this.state.me.account ? this.settings.open("password") : this.door.open()),
    }[verb === "dm" ? "query" : verb];
    if (own && (rest || !/query|go/.test(verb))) return own();
    try {
      const { op, ...args } = parse(text, this.commands, this.kind === "channel" ? `#${title(this.talk.key)}` : null);
      if (op === "subscribe") return this.subscribe(args);
      if (op === "unsubscribe") return (args.channels ?? [this.talk.key]).forEach((channel) => this.leave(channel.replace(/^#(?!@)/, "")));
      if (op === "login") return this.door.login({ token: args.token, name: args.name, password: args.password });
      const ok = await this.hub.request(op, op === "welcome" && !rest && verb !== "motd" ? { ...args, text: "" } : args);
      if (op === "name" && args.name) this.named(ok.name);
      else this.answer(op, { ok });
      this.look();
    } catch (error) {
      this.answer(verb, { error: explain(error.message, verb, this.commands) });
      this.composer.restore(this.talk, `/${text}`);
    }
  }

  /** Shows an answer in the conversation, for this reader alone. */
  answer(verb, answer) {
    this.state.remember(this.talk, { answer: verb, ...answer }, Date.now());
    this.refresh();
  }

  async subscribe({ channels = [], since, ...group }) {
    for (const channel of channels) {
      const talk = this.state.talk(keyOf(channel.replace(/^#/, "")));
      if (Object.keys(group).length) talk.group = group;
      if (since) [talk.last, talk.position] = [since, undefined];
      await this.join(talk);
      this.open(talk.key);
    }
  }

  leave(key) {
    if (kind(key) !== "person") this.hub.request("unsubscribe", { channels: [`#${title(key)}`] }).catch(() => {});
    this.state.leave(key);
    if (this.talk.key === key) {
      this.talk = null;
      this.open(this.state.list()[0]?.key ?? "");
    }
    this.refresh();
  }

  mute() {
    this.talk.muted = !this.talk.muted;
    this.refresh();
  }

  named(name) {
    this.state.me.name = name;
    this.saved.name = name;
    this.refresh();
  }

  /** Uploads a file for a conversation, and returns its attachment. The caller then sends the message. */
  async store(talk, file) {
    const subject = kind(talk.key) === "person" ? `person:${title(talk.key).split("@")[0]}` : title(talk.key);
    const headers = this.login.token ? { Authorization: `Bearer ${this.login.token}` } : {};
    const address = `/v1/file?${new URLSearchParams({ for: subject, filename: file.name })}`;
    const answer = await fetch(address, { method: "PUT", headers, body: file }).catch(() => null);
    const { attachment, error } = (await answer?.json().catch(() => null)) ?? {};
    if (!attachment) throw new Error(error ?? "the hub cannot be reached");
    return attachment;
  }

  /** What an empty conversation shows. It stays the same elements, so that a press on one of them is not lost. */
  welcome() {
    return (this.talk.welcome ??= welcome(this));
  }

  /** The same for what is still to come. */
  showLater(schedules) {
    const isOwn = ({ from }) => this.isAdmin || from === this.state.me.name;
    const look = JSON.stringify(schedules.map((one) => [one.id, isOwn(one)]));
    if (this.later.look === look) return;
    const cancel = (one) => this.hub.request("cancel", { schedule_id: one.id }).then(() => this.look(), (error) => this.complain(error.message));
    const change = (one) => cancel(one).then(() => this.composer.change(one));
    this.later = { look, rows: scheduled(schedules, isOwn, change, cancel) };
  }

  // ---- What is kept

  save() {
    this.storing ??= setTimeout(() => this.keep(), 300);
  }

  keep() {
    clearTimeout(this.storing);
    this.storing = undefined;
    if (this.isLoggedOut) return;
    this.saved.talks = this.state.save();
    this.saved.unsent = this.hub.unsent;
    localStorage.hubbub = JSON.stringify(this.saved);
  }
}

new App();
