// Lines as they are typed, and the commands that they become.

import assert from "node:assert/strict";
import { test } from "node:test";
import { explain, parse } from "../../server/web/core/command-parser.js";

const row = (name, usage, args, ...aliases) => ({ name, usage, arguments: args.split(" "), aliases });
const TABLE = [
  row("publish", "CHANNEL TEXT…", "channel data headers reply once repeat", "pub"),
  row("clients", "[open|closed|all] [PATTERN]", "state match limit scope", "list clients"),
  row("channels", "[PATTERN]", "match", "list"),
  row("name", "[NEW]", "name", "set name", "get name"),
  row("subscribe", "CHANNEL… [group=NAME [ack=on]] [since=WHEN]", "channels channel group since ack in_flight wait attempts", "join"),
  row("create", "CHANNEL [keep=TIME] [TOPIC…]", "channel keep topic"),
  row("topic", "CHANNEL [TOPIC…]", "channel topic"),
  row("who", "CHANNEL", "channel", "names"),
  row("history", "CHANNEL [N]", "channel limit since after"),
  row("login", "NAME PASSWORD", "token password name"),
  row("account", "add|change|delete NAME [role=admin] [PASSWORD]", "action name role can password"),
  row("respond", "REQUEST_ID [TEXT…]", "request_id data error"),
  row("ping", "", ""),
];

const becomes = (line, command, here) => assert.deepEqual(JSON.parse(JSON.stringify(parse(line, TABLE, here))), command);

test("words are arguments, and the last one is the rest of the line", () => {
  becomes("publish ops Build  512 failed", { op: "publish", channel: "ops", data: "Build  512 failed" });
  becomes("PUB ops since=x is text", { op: "publish", channel: "ops", data: "since=x is text" });
  becomes("respond 4 17", { op: "respond", request_id: "4", data: "17" });
  becomes("ping", { op: "ping" });
});

test("an alias may have two words", () => {
  becomes("list clients b*", { op: "clients", match: "b*" });
  becomes("list ops", { op: "channels", match: "ops" });
  becomes("set name ann", { op: "name", name: "ann" });
  becomes("get name", { op: "name" });
  assert.throws(() => parse("get name ann", TABLE), /takes no value/);
  assert.throws(() => parse("set name", TABLE), /needs a value/);
});

test("NAME=VALUE stands before, between or after words", () => {
  becomes("create ops keep=30d Release day", { op: "create", channel: "ops", keep: "30d", topic: "Release day" });
  becomes("join jobs more", { op: "subscribe", channels: ["jobs", "more"] });
  becomes("join group=workers ack=on jobs", { op: "subscribe", channels: ["jobs"], group: "workers", ack: true });
  becomes("join jobs group=workers", { op: "subscribe", channels: ["jobs"], group: "workers" });
  becomes("history ops 20 since=10m", { op: "history", channel: "ops", limit: 20, since: "10m" });
  becomes("account add ann role=admin horse battery", { op: "account", action: "add", name: "ann", role: "admin", password: "horse battery" });
});

test("a choice may be left out", () => {
  becomes("clients bob", { op: "clients", match: "bob" });
  becomes("clients closed bob limit=5", { op: "clients", state: "closed", match: "bob", limit: 5 });
});

test("the conversation is meant where none is named with #", () => {
  becomes("who", { op: "who", channel: "#ops" }, "#ops");
  becomes("topic Release day", { op: "topic", channel: "#ops", topic: "Release day" }, "#ops");
  becomes("topic #dev late today", { op: "topic", channel: "#dev", topic: "late today" }, "#ops");
  becomes("history 20", { op: "history", channel: "#ops", limit: 20 }, "#ops");
});

test("a login has a name and a password, or a token", () => {
  becomes("login bob horse battery staple", { op: "login", name: "bob", password: "horse battery staple" });
  becomes("login tk_1", { op: "login", token: "tk_1" });
});

test("an unknown command says what to do", () => assert.throws(() => parse("subcribe x", TABLE), /no command \/subcribe/));

test("a refusal that names a key of JSON says instead how the command is typed", () => {
  const said = 'account needs "name"; it takes action, name, role, can, password';
  assert.equal(explain(said, "account", TABLE), "Something is missing. The command is /account add|change|delete NAME [role=admin] [PASSWORD]");
  assert.equal(explain("ops is closed to you", "pub", TABLE), "ops is closed to you");
});

test("a name with a space is in double quotes", () => {
  becomes('publish "living room" "on"', { op: "publish", channel: "living room", data: '"on"' });
  becomes('join büro "living room" since=1h', { op: "subscribe", since: "1h", channels: ["büro", "living room"] });
  becomes("history 5", { op: "history", channel: "#living room", limit: 5 }, "#living room");
});
