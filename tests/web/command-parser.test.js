// Tests for the slash command parser.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  containsSecret,
  describeMissingArgument,
  parseCommand,
} from "../../server/web/core/command-parser.js";

const spec = (name, usage, args, ...aliases) => ({
  name,
  usage,
  arguments: args.split(" "),
  aliases,
});
const SPECS = [
  spec("publish", "CHANNEL TEXT…", "channel data headers reply once repeat", "pub"),
  spec("clients", "[open|closed|all] [PATTERN]", "state match limit scope", "list clients"),
  spec("channels", "[PATTERN]", "match", "list"),
  spec("name", "[NEW]", "name", "set name", "get name"),
  spec(
    "subscribe",
    "CHANNEL… [group=NAME [ack=on]] [since=WHEN]",
    "channels channel group since ack in_flight wait attempts",
    "join",
  ),
  spec("create", "CHANNEL [keep=TIME [force=on]] [TOPIC…]", "channel keep force topic"),
  spec("topic", "CHANNEL [TOPIC…]", "channel topic"),
  spec("who", "CHANNEL", "channel", "names"),
  spec("history", "CHANNEL [N]", "channel limit since after"),
  spec("login", "NAME PASSWORD", "token password name"),
  spec(
    "account",
    "add|change|delete NAME [role=admin] [PASSWORD]",
    "action name role can password",
  ),
  spec("respond", "REQUEST_ID [TEXT…]", "request_id data error"),
  spec("schedule", "CHANNEL [key=KEY] WHEN TEXT…", "channel key at data headers reply"),
  spec("ping", "", ""),
  spec(
    "route",
    "add|delete|test|retry SOURCE|ID [TARGET] [OPTION=VALUE…]",
    "action source target priority hours tz route_id",
  ),
  spec(
    "alert",
    "open|ack|resolve CHANNEL [key=KEY] [for=TIME] [TEXT…|KEY]",
    "action channel key for title priority text headers alert_id",
  ),
  spec("alerts", "[PATTERN [KEY]] [state=unresolved|resolved|all]", "match key state alert_id"),
  spec("silence", "CHANNEL TIME|off [from=TIME] [tz=ZONE] [REASON…]", "channel for from tz reason"),
  spec(
    "contact",
    "add|verify|delete|test|retry [TARGET|ID] [CODE] [OPTION=VALUE…]",
    "action person target after code label priority hours tz dry_run",
  ),
  spec(
    "rotation",
    "set|override|cancel|delete NAME [OPTION=VALUE…] [PERSON…|ID]",
    "action name every from for tz hours immediately dry_run people",
  ),
  spec(
    "policy",
    "set|delete|test NAME [channels=A,B] [OPTION=VALUE…] [STEP…]",
    "action name channels repeat priority hours tz dry_run steps preview",
  ),
  spec(
    "monitor",
    "add|delete CHANNEL [every=TIME|cron=EXPR] [grace=TIME]",
    "action channel every cron tz grace priority expect warn for probe header insecure",
  ),
];

function assertParses(line, expected, currentChannel) {
  const { op, args } = parseCommand(line, SPECS, currentChannel);
  assert.deepEqual(JSON.parse(JSON.stringify({ op, ...args })), expected);
}

test("last positional argument consumes rest of line", () => {
  assertParses("publish ops Build  512 failed", {
    op: "publish",
    channel: "ops",
    data: "Build  512 failed",
  });
  assertParses("PUB ops since=x is text", {
    op: "publish",
    channel: "ops",
    data: "since=x is text",
  });
  assertParses("respond 4 17", { op: "respond", request_id: "4", data: "17" });
  assertParses("ping", { op: "ping" });
});

test("aliases may have two words", () => {
  assertParses("list clients b*", { op: "clients", match: "b*" });
  assertParses("list ops", { op: "channels", match: "ops" });
  assertParses("set name ann", { op: "name", name: "ann" });
  assertParses("get name", { op: "name" });
  assert.throws(() => parseCommand("get name ann", SPECS), /does not accept a value/);
  assert.throws(() => parseCommand("set name", SPECS), /requires a value/);
});

test("options are accepted in any position", () => {
  assertParses("create ops keep=30d Release day", {
    op: "create",
    channel: "ops",
    keep: "30d",
    topic: "Release day",
  });
  assertParses("create ops keep=1d force=on", {
    op: "create",
    channel: "ops",
    keep: "1d",
    force: "on",
  });
  assertParses("join jobs more", { op: "subscribe", channels: ["jobs", "more"] });
  assertParses("join group=workers ack=on jobs", {
    op: "subscribe",
    channels: ["jobs"],
    group: "workers",
    ack: true,
  });
  assertParses("join jobs group=workers", {
    op: "subscribe",
    channels: ["jobs"],
    group: "workers",
  });
  assertParses("history ops 20 since=10m", {
    op: "history",
    channel: "ops",
    limit: 20,
    since: "10m",
  });
  assertParses("account add ann role=admin horse battery", {
    op: "account",
    action: "add",
    name: "ann",
    role: "admin",
    password: "horse battery",
  });
});

test("schedule key is an option, not a positional argument", () => {
  const expected = { op: "schedule", channel: "ops", at: "20m", data: "stand up" };
  assertParses("schedule ops 20m stand up", expected);
  assertParses("schedule ops key=daily 20m stand up", { ...expected, key: "daily" });
});

test("same name is an option in one command and positional in another", () => {
  assertParses("alert open ops key=db1 disk is full", {
    op: "alert",
    action: "open",
    channel: "ops",
    key: "db1",
    text: "disk is full",
  });
  assertParses("alerts ops db1 state=all", {
    op: "alerts",
    match: "ops",
    key: "db1",
    state: "all",
  });
  assertParses("silence ops 2h new disk", {
    op: "silence",
    channel: "ops",
    for: "2h",
    reason: "new disk",
  });
  assertParses("route add ops https://a.example/?b=c hours=8-22", {
    op: "route",
    action: "add",
    source: "ops",
    target: "https://a.example/?b=c",
    hours: "8-22",
  });
  assertParses('monitor add db cron="30 2 * * *"', {
    op: "monitor",
    action: "add",
    channel: "db",
    cron: "30 2 * * *",
  });
});

test("conditions of a monitor are collected, and its headers are secret", () => {
  const line =
    'monitor add shop probe=https://a.example expect="ms < 500" expect=status==200 for=5m insecure=true';
  assertParses(line, {
    op: "monitor",
    action: "add",
    channel: "shop",
    probe: "https://a.example",
    expect: ["ms < 500", "status==200"],
    for: "5m",
    insecure: true,
  });
  assert.ok(containsSecret('/monitor add shop header="Authorization: Bearer x"'));
  assert.ok(containsSecret("/monitor add db ping_key=x"));
  assert.ok(!containsSecret("/monitor add db every=1d"));
});

test("keyword arguments are optional", () => {
  assertParses("clients bob", { op: "clients", match: "bob" });
  assertParses("clients closed bob limit=5", {
    op: "clients",
    state: "closed",
    match: "bob",
    limit: 5,
  });
});

test("channel defaults to current conversation", () => {
  assertParses("who", { op: "who", channel: "#ops" }, "#ops");
  assertParses("topic Release day", { op: "topic", channel: "#ops", topic: "Release day" }, "#ops");
  assertParses(
    "topic #dev late today",
    { op: "topic", channel: "#dev", topic: "late today" },
    "#ops",
  );
  assertParses("history 20", { op: "history", channel: "#ops", limit: 20 }, "#ops");
});

test("login accepts name and password, or token", () => {
  assertParses("login bob horse battery staple", {
    op: "login",
    name: "bob",
    password: "horse battery staple",
  });
  assertParses("login tk_1", { op: "login", token: "tk_1" });
});

test("unknown command is rejected", () =>
  assert.throws(() => parseCommand("subcribe x", SPECS), /Unknown command \/subcribe/));

test("missing required argument yields usage message", () => {
  const describe = (line) => {
    const { spec, args } = parseCommand(line, SPECS);
    return describeMissingArgument(spec, args);
  };
  assert.equal(
    describe("account add"),
    "Missing argument. Usage: /account add|change|delete NAME [role=admin] [PASSWORD]",
  );
  assert.equal(describe("pub ops"), "Missing argument. Usage: /publish CHANNEL TEXT…");
  for (const line of ["pub ops hi", "account add ann", "clients", "join jobs", "ping"]) {
    assert.equal(describe(line), undefined, line);
  }
});

test("double quotes allow spaces in names", () => {
  assertParses('publish "living room" "on"', {
    op: "publish",
    channel: "living room",
    data: '"on"',
  });
  assertParses('join büro "living room" since=1h', {
    op: "subscribe",
    since: "1h",
    channels: ["büro", "living room"],
  });
  assertParses("history 5", { op: "history", channel: "#living room", limit: 5 }, "#living room");
});

test("options of on-call commands may precede or follow their lists", () => {
  assertParses('rotation set ops every=1w ann bob from="Mon 09:00" dry_run=on', {
    op: "rotation",
    action: "set",
    name: "ops",
    every: "1w",
    people: ["ann", "bob"],
    from: "Mon 09:00",
    dry_run: true,
  });
  assertParses("policy set ops channels=ops.> rotation:ops 10m=admins repeat=5m", {
    op: "policy",
    action: "set",
    name: "ops",
    channels: "ops.>",
    steps: ["rotation:ops", "10m=admins"],
    repeat: "5m",
  });
  assertParses("contact verify 3 012345", {
    op: "contact",
    action: "verify",
    target: "3",
    code: "012345",
  });
  assertParses("contact add sms:+1202 after=5m person=bob", {
    op: "contact",
    action: "add",
    target: "sms:+1202",
    after: "5m",
    person: "bob",
  });
  assertParses("silence ops 2h from=18:00 new disk", {
    op: "silence",
    channel: "ops",
    for: "2h",
    from: "18:00",
    reason: "new disk",
  });
});
