// The hub's own pages: servers and their load, clients, channels with their rates, accounts, tokens and rules. Figures are
// looked at every few seconds while the page is open; rates and curves come from the differences.

import { $, el, fill, icon, morph } from "../../lib/dom.js";
import { isProgram } from "../sidebar.js";
import { keyOf } from "../../core/conversations.js";
import { Table, spark } from "./table.js";
import { clock, count, duration, number } from "../../lib/text.js";

const PAUSE = 2000;
const SAMPLES = 360;
const isBusy = ({ load, state }) => load > 0.8 || state !== "alive";
const TITLES = {
  servers: "Servers", slow: "Slow clients", clients: "Clients", channels: "Channels",
  accounts: "Accounts", tokens: "Tokens", rules: "Rules", bans: "Banned",
};

const seconds = (at) => (Date.now() - new Date(at)) / 1000;
const ago = (at) => (!at ? "never" : seconds(at) < 90 ? "now" : `${duration(seconds(at))} ago`);
const until = (at) => (at ? `in ${duration(-seconds(at))}` : "never");
const SPOKEN = { json: "JSON", frame: "frames" };
const RIGHTS = { "read-write": "read and write", read: "read", write: "write", none: "nothing" };

const NONE = "None, so nobody has to log in";
const HIDDEN = "Only admins see them. Whoever runs the server is one, after a login with the token in operator.token in its data folder";

const NEEDED = ["name", "of", "who", "subject"];
/** The forms that create something: their command, and fields with a label, a kind or choices, and a hint. */
const FORMS = {
  accounts: ["account", { action: "add" }, [
    ["name", "Name"], ["password", "Password", "password", "8 characters, or none"],
    ["role", "Role", ["user", "admin"]], ["can", "May", "text", "read-write=team.>"],
  ]],
  tokens: ["token", { action: "create" }, [
    ["of", "Account"], ["label", "For", "text", "phone"],
    ["expires", "Ends after", "text", "90d, or never"], ["can", "May only", "text", "publish=builds.>"],
    ["ownPassword", "Your password", "password", "or it ends at logout"],
  ]],
  rules: ["allow", {}, [["who", "Who", "text", "everyone"], ["subject", "On", "text", "team.>"], ["access", "May", Object.keys(RIGHTS)]]],
};

/** Runs a command under a password login. A token that is created this way outlives the page's own token. */
async function requestWithPassword(op, args, account, password) {
  const credentials = btoa(String.fromCharCode(...new TextEncoder().encode(`${account}:${password}`)));
  const response = await fetch(`/v1/${op}`, { method: "POST", headers: { Authorization: `Basic ${credentials}` }, body: JSON.stringify(args) });
  const reply = await response.json();
  if (!response.ok) throw new Error(reply.error);
  return reply;
}

export class Admin {
  constructor(app) {
    this.app = app;
    this.box = $(".hub");
    this.samples = new Map(); // what → its values, one at each look
    this.totals = new Map(); // what → its last total, to tell rates
    this.box.onscroll = () => app.refresh();
  }

  get isHere() {
    return this.app.page === "hub";
  }

  build() {
    const N = "n s";
    this.tables = {
      servers: new Table([
        ["Name"], [`Load since ${clock(Date.now())}`], ["Now", N], ["Clients", N], ["Channels", N], ["Up", N], ["", "end"],
      ], { class: "tall" }),
      slow: new Table([["Name"], ["Closed"], ["Why"]]),
      clients: new Table([["Name"], ["From"], ["Speaks"], ["Channels"], ["For", N], ["", "end"]], { class: "halves" }),
      channels: new Table([["Name"], [`Messages since ${clock(Date.now())}`], ["Now / s", N], ["Listeners", N], ["Topic"]]),
      accounts: new Table([["Name"], ["Logs in with"], ["Role"], ["", "end two"]], { empty: NONE }),
      tokens: new Table([["For"], ["May"], ["Account"], ["Last used"], ["Ends"], ["", "end"]], { empty: "None" }),
      rules: new Table([["Who"], ["On"], ["May"], ["", "end two"]], { empty: "None" }),
      bans: new Table([["Who"], ["Why"], ["Ends"], ["", "end"]]),
    };
    const hint = { placeholder: "Name, address or channel", "aria-label": "Filter clients" };
    this.filter = el("input", { class: "field", type: "search", ...hint, oninput: () => this.fill() });
    const above = { clients: el("div", { class: "row" }, this.filter), rules: this.question() };
    this.sum = el("p", { class: "sum" });
    this.parts = Object.entries(this.tables).map(([id, table]) => {
      const place = el("div");
      const start = () => this.edit(id, place);
      return el("section", { class: "part", id, hidden: true }, ["h2", {}, TITLES[id], FORMS[id] && ["button", { class: "quiet", onclick: start }, "New"]],
        ["div", {}, place, above[id], table.element]);
    });
    fill(this.box, [this.sum, ...this.parts]);
  }

  /** The form for something new, or with `values` for a change. It shows a new token once. */
  edit(id, place, values = {}, also = {}) {
    const { account } = this.app.state.me;
    const [op, fixed, allFields] = FORMS[id];
    const fields = allFields.filter(([name]) => account || name !== "ownPassword");
    const said = el("output");
    const close = () => place.replaceChildren();
    const send = async (event) => {
      event.preventDefault();
      const { ownPassword, ...filled } = Object.fromEntries([...new FormData(event.target)].filter(([, value]) => value.trim()));
      try {
        const args = { ...fixed, ...values, ...filled, ...also };
        const { token } = await (ownPassword ? requestWithPassword(op, args, account, ownPassword) : this.app.hub.request(op, args));
        if (token) said.replaceChildren(el("code", {}, token), " Keep it now, it is not shown again");
        else close();
        this.look();
      } catch ({ message }) {
        said.textContent = message;
      }
    };
    const must = { required: true, pattern: ".*\\S.*" };
    const field = ([name, label, type = "text", hint]) => ["label", {}, label, Array.isArray(type)
      ? ["select", { class: "field", name }, ...type.map((value) => ["option", { value, selected: value === values[name] }, RIGHTS[value] ?? value])]
      : ["input", {
        class: "field", name, type, placeholder: hint, value: values[name], autocomplete: "off", autocapitalize: "none",
        minlength: type === "password" && 8, ...(NEEDED.includes(name) && must),
      }]];
    place.replaceChildren(el("form", { class: "row edit", onsubmit: send, onkeydown: (event) => event.key === "Escape" && close() },
      ...fields.map(field), ["button", { class: "button go" }, values[fields[0][0]] ? "Change" : "Create"],
      ["button", { type: "button", class: "kick", onclick: close }, "Close"], said));
    $(".field", place).focus();
  }

  /** "May deploy publish to alerts.disk?" */
  question() {
    const said = el("output");
    const ask = async (event) => {
      event.preventDefault();
      const { who, right, subject } = event.target.elements;
      const asked = { who: who.value, right: right.value, subject: subject.value };
      const answer = await this.app.hub.request("access", asked).catch((error) => ({ why: error.message }));
      said.textContent = `${answer.allowed ? "Yes" : "No"}: ${answer.why}`;
    };
    return el("form", { class: "row", onsubmit: ask, oninput: () => (said.textContent = "") }, "May ",
      ["input", { class: "field", name: "who", "aria-label": "Account", placeholder: "everyone", size: 10, required: true }],
      ["select", { class: "field", name: "right", "aria-label": "Right" },
        ["option", { value: "write" }, "publish to"], ["option", { value: "read" }, "read"]],
      ["span", {}, ["input", { class: "field", name: "subject", "aria-label": "Channel", placeholder: "ops", size: 16, required: true }], " ?"],
      ["button", { class: "button" }, "Check"], said);
  }

  open() {
    if (!this.tables) this.build();
    clearTimeout(this.timer);
    this.goal = location.hash;
    this.look();
  }

  async look() {
    const started = performance.now();
    const ask = (op, args) => this.app.hub.request(op, args).catch(() => null);
    const [servers, stats, clients, closed, channels, access] = await Promise.all([ask("servers"), ask("stats"),
      ask("clients", { limit: 1000 }), ask("clients", { state: "closed", limit: 1000 }), ask("channels"), ask("access")]);
    clearTimeout(this.timer);
    if (servers && stats) {
      this.now = {
        servers: servers.servers, stats, clients: clients?.clients ?? [], closed: closed?.clients ?? [],
        channels: channels?.channels ?? [], access: access ?? { accounts: [], tokens: [], rules: [] },
      };
      this.tables.accounts.none.textContent = access ? NONE : HIDDEN;
      this.measure();
      this.fill();
    }
    const took = performance.now() - started;
    if (this.isHere) this.timer = setTimeout(() => this.look(), Math.max(PAUSE, took * 20));
  }

  /** Per second since the last look. */
  rate(what, total, now) {
    const last = this.totals.get(what);
    this.totals.set(what, { total, now });
    return last ? Math.max(0, ((total - last.total) * 1000) / (now - last.now)) : 0;
  }

  sample(what, value) {
    const values = this.samples.get(what) ?? [];
    values.push(value);
    if (values.length > SAMPLES) values.shift();
    this.samples.set(what, values);
  }

  measure() {
    const { servers, stats, channels } = this.now;
    const now = performance.now();
    this.out = this.rate("", stats.messages_out, now);
    for (const { name, load } of servers) this.sample(`server ${name}`, load);
    for (const channel of channels) {
      const isKnown = this.totals.has(channel.name);
      channel.rate = this.rate(channel.name, channel.messages, now);
      if (isKnown) this.sample(channel.name, channel.rate);
    }
    // The busiest first, as they were when the page was opened: rows must not jump.
    this.order ??= new Map([...channels].sort((a, b) => b.messages - a.messages).map(({ name }, n) => [name, n]));
    const at = ({ name }) => this.order.get(name) ?? Infinity;
    channels.sort((a, b) => at(a) - at(b) || 0);
  }

  fill() {
    const { app, now, tables } = this;
    for (const [id, table] of Object.entries(tables)) table.update(this[id](now));
    const few = ["slow", "tokens", "bans", !app.isAdmin && "rules"]; // nothing to see where there are none
    for (const part of this.parts) part.hidden = few.includes(part.id) && !tables[part.id].all.length;
    $("#accounts .quiet").hidden = $("#rules .quiet").hidden = !app.isAdmin;
    const busy = now.servers.filter(isBusy);
    const trouble = `${busy.map(({ name }) => name).join(", ")}: busy or out of reach`;
    fill($("#hub .topic"), busy.length ? [icon("high", "High priority", "high"), document.createTextNode(trouble)] : []);
    morph(this.sum, [el("span", {}, ...this.summary(now))]);
    if (this.goal) this.scroll(this.goal);
    this.goal = "";
    app.refresh();
  }

  /** "1,284 clients on 3 servers. 2,310 messages a second." */
  summary({ servers, channels }) {
    const figure = (n) => ["b", {}, number(Math.round(n))];
    const sum = (list, field) => list.reduce((all, one) => all + one[field], 0);
    const [clients, isAlone] = [sum(servers, "clients"), servers.length === 1];
    return [
      figure(clients), clients === 1 ? " client on " : " clients on ", figure(servers.length), isAlone ? " server. " : " servers. ",
      figure(sum(channels, "rate")), " messages a second", ...(isAlone ? [" in, ", figure(this.out), " out."] : ["."]),
    ];
  }

  // ---- The rows of each table

  /** What admins can do with a row. */
  may(name, ask, op, args) {
    const run = () => this.app.hub.request(op, args).then(() => this.look());
    return this.app.isAdmin ? [{ name, ask, run }] : [];
  }

  change(id, values, also) {
    return this.app.isAdmin ? [{ name: "Change", run: () => this.edit(id, $(`#${id} > div > div`), values, also) }] : [];
  }

  person(one) {
    const server = this.now.servers.length > 1 && ["span", { class: "dim" }, `@${one.server}`];
    return [["span", { class: isProgram(one) ? "bot" : "name" }, one.name], server];
  }

  servers({ servers }) {
    return servers.map((one) => ({
      key: one.id,
      classes: isBusy(one) ? "hot" : "",
      cells: [
        ["b", {}, one.name],
        spark(this.samples.get(`server ${one.name}`), 1),
        [isBusy(one) && icon("high", "High priority", "high"), one.state === "alive" ? `${Math.round(one.load * 100)} %` : one.state],
        number(one.clients), number(one.channels), duration(one.uptime_s),
      ],
      actions: one.self ? this.may("Drain", `Send all clients of ${one.name} away, and stop it?`, "drain") : [],
    }));
  }

  slow({ closed }) {
    return closed.filter(({ reason }) => reason?.startsWith("slow-consumer")).map((one) => ({
      key: one.client_id,
      cells: [this.person(one), ago(one.closed_at), one.reason.replace(/^slow-consumer: /, "")],
    }));
  }

  clients({ clients, servers }) {
    const typed = this.filter.value.toLowerCase();
    const fits = ({ name, ip, channels }) => [name, ip, ...channels].some((text) => text.toLowerCase().includes(typed));
    const few = (list) => (list.length
      ? [list.slice(0, 3).join(", "), list.length > 3 && ["span", { class: "dim" }, ` and ${list.length - 3} more`]]
      : ["span", { class: "dim" }, "none"]);
    const isGuest = ({ name }) => /^anon-/.test(name);
    return clients.filter(fits).sort((a, b) => isGuest(a) - isGuest(b)).map((one) => ({
      key: one.client_id,
      cells: [
        this.person(one), one.ip, one.client === "hubbub web" ? "browser" : SPOKEN[one.encoding] ?? one.encoding,
        few(one.channels), duration(one.duration_s),
      ],
      actions: this.may("Kick", `Kick ${one.name}?`, "kick", { name: servers.length > 1 ? `${one.name}@${one.server}` : one.name }),
    }));
  }

  channels({ channels }) {
    return channels.map((one) => ({
      key: one.name,
      cells: [
        ["a", { href: this.app.href(keyOf(one.name)) }, one.name], spark(this.samples.get(one.name) ?? [0]),
        number(one.rate < 10 ? one.rate : Math.round(one.rate)), number(one.subscribers), ["span", { class: "dim" }, one.topic],
      ],
    }));
  }

  accounts({ access }) {
    return access.accounts.map(({ name, role, password }) => {
      const tokens = access.tokens.filter(({ account }) => account === name).length;
      const keys = [password && "password", tokens > 0 && count(tokens, "token")].filter(Boolean);
      return {
        key: name,
        cells: [["span", { class: password ? "name" : "bot" }, name], keys.join(", ") || "nothing", role],
        actions: [
          ...this.change("accounts", { name, role }, { action: "change" }),
          ...this.may("Delete", `Delete ${name}, and all tokens and rules?`, "account", { action: "delete", name }),
        ],
      };
    });
  }

  tokens({ access }) {
    return access.tokens.map(({ id, label, can, account, used_at, expires_at }) => ({
      key: id,
      cells: [label || id, can?.join(", ") ?? `all that ${account} may`, account, ago(used_at), until(expires_at)],
      actions: this.may("Revoke", `Revoke ${label || id}?`, "token", { action: "delete", of: id }),
    }));
  }

  rules({ access }) {
    return access.rules.map(({ who, subject, access }) => ({
      key: `${who} ${subject}`,
      cells: [["span", { class: who === "everyone" ? "dim" : "name" }, who], subject, RIGHTS[access]],
      actions: [
        ...this.change("rules", { who, subject, access }),
        ...this.may("Delete", "Delete this rule?", "allow", { who, subject, access: "default" }),
      ],
    }));
  }

  bans({ access }) {
    return (access.bans ?? []).map(({ whom, reason, until: end }) => ({
      key: whom,
      cells: [whom, reason, until(end)],
      actions: this.may("Lift", null, "unban", { whom }),
    }));
  }

  /** The list at the left: the parts of this page. */
  contents() {
    const part = this.parts?.findLast((one) => !one.hidden && one.offsetTop - this.box.scrollTop < 80) ?? this.parts?.[0];
    const link = (one) => el("li", {}, ["a", { href: `/?hub#${one.id}`, "aria-current": one === part && "true" },
      ["span", {}, TITLES[one.id]],
      one.id === "servers" && this.now?.servers.some(isBusy) && icon("high", "High priority", "high"),
      ["span", { class: "count" }, number(this.tables[one.id].all?.length ?? 0)]]);
    return [
      el("ul", {}, ["li", {}, ["a", { href: this.app.href(this.app.talk.key) }, icon("back"), ["span", {}, "Conversations"]]]),
      el("h2", {}, "The hub"),
      el("ul", {}, ...(this.parts ?? []).filter((one) => !one.hidden).map(link)),
    ];
  }

  scroll(hash) {
    this.parts.find(({ id }) => `#${id}` === hash)?.scrollIntoView();
  }
}
