// What an empty conversation shows: how to send something to this channel from a terminal, ready to be copied. Who is in no
// conversation yet sees the channels.

import { quoted } from "../../core/command-parser.js";
import { el } from "../../lib/dom.js";
import { keyOf, kind, title } from "../../core/conversations.js";
import { count } from "../../lib/text.js";

const MOST = 200; // channels to choose from

/** The channels of the hub, for somebody who is in none. The one with the most listeners is first. */
function choice({ talk, href }) {
  const order = (a, b) => b.subscribers - a.subscribers || a.name.localeCompare(b.name);
  const row = ({ name, topic, subscribers }) => ["a", { href: href(keyOf(name)) },
    ["b", {}, name], ["span", {}, topic], ["small", {}, subscribers > 0 && count(subscribers, "listener")]];
  return [el("li", { class: "msg" }, ["div", { class: "what" },
    ["h2", {}, "Join a channel"],
    ["p", {}, "More can follow at any time, with + beside Channels."],
    ["div", { class: "places" }, ...[...talk.channels].sort(order).slice(0, MOST).map(row)]])];
}

export function welcome(app) {
  const { talk, me } = app;
  const name = title(talk.key);
  if (talk.refused || !me) return [];
  if (talk.channels) return choice(app);
  if (kind(talk.key) !== "channel") {
    const text = kind(talk.key) === "person" ? `What you write reaches ${name} alone.` : `What is said in channels like ${name} appears here.`;
    return [el("li", { class: "msg" }, ["div", { class: "what" }, ["h2", {}, "Nothing yet"], ["p", {}, text]])];
  }
  // The commands must work from where the reader is, so they name the address of this page.
  const { hostname, host, protocol } = location;
  const port = me.servers[0]?.split(":").at(-1) ?? "7411";
  const isHere = /^(localhost|127\.0\.0\.1|\[::1\])$/.test(hostname);
  const forShell = (word) => (/^[\p{L}\p{N}_~.:=+@%/-]+$/u.test(word) ? word : `'${word.replaceAll("'", "'\\''")}'`);
  const server = isHere && protocol === "http:" && port === "7411" ? "" : `--server ${forShell(location.origin)} `;
  const address = protocol === "https:" ? location.origin : host;
  const command = (program, text, ...about) => {
    const copy = ({ target }) => navigator.clipboard.writeText(text).then(() => (target.textContent = "Copied"));
    return el("li", { class: "msg" }, ["b", { class: "who bot" }, program],
      ["div", { class: "what" },
        ["div", { class: "cmd" }, ["code", {}, text], ["button", { class: "quiet", onclick: copy }, "Copy"]], ["p", {}, ...about]]);
  };
  const code = (text) => ["code", {}, text];
  const path = name.replace(/[ %/]/g, encodeURIComponent);
  return [
    el("li", { class: "msg" }, ["div", { class: "what" }, ["h2", {}, "Say the first word"],
      ["p", {}, `This page listens to the channel ${name}. Send something to it from a terminal, and it appears below at once.`]]),
    command("curl", `curl -d "Hello from curl" ${forShell(`${address}/${path}`)}`,
      "With ", code('-H "Priority: high"'), " it stands out, with ", code('-H "Title: db1"'), " it has a title."),
    protocol === "http:" && command("nc", `echo publish ${forShell(quoted(name))} Hello from nc | nc -q1 ${hostname} ${port}`,
      "Or stay: ", code(`nc ${hostname} ${port}`), ", then ", code(`subscribe ${quoted(name)}`), ", and answer from there."),
    command("hubbub", `hubbub ${server}pub ${forShell(name)} "Hello from a script"`,
      "It also takes what another program prints: ", code(`make | hubbub ${server}pub ${forShell(name)}`)),
    el("li", { class: "rule new" }, ["span", {}, "Listening"]),
  ].filter(Boolean);
}
