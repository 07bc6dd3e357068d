// Tests for the conversation model and the layout of its rows.

import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { test } from "node:test";
import { SyncController } from "../../server/web/core/controllers/sync.js";
import {
  Conversations,
  MAX_UNOPENED,
  sortConversations,
} from "../../server/web/core/conversations.js";
import { channelKey, kindOf } from "../../server/web/core/names.js";
import { conversationName, displayName } from "../../server/web/core/people.js";
import {
  restoreConversations,
  serializeConversations,
} from "../../server/web/core/saved-conversations.js";
import { discardStored, MAX_ITEMS, upperBound } from "../../server/web/core/timeline.js";
import { advanceMarker, mentions, recount, skipsUnread } from "../../server/web/core/unread.js";
import { columnsOf, layoutRows } from "../../server/web/views/messages/layout.js";

const NOW = Date.parse("2026-05-01T09:30:00Z");
const USER = { name: "bob", account: "bob", server: "alpha" };

const id = (n) => `Ve5p${String(n).padStart(8, "0")}`;
const message = (n, overrides) => ({
  event: "message",
  channel: "ops",
  from: "ann",
  seq: n,
  origin: "alpha-1",
  at: new Date(NOW + n * 1000).toISOString(),
  id: id(n),
  data: `text ${n}`,
  ...overrides,
});
const messages = (first, last) =>
  Array.from({ length: last - first + 1 }, (_, index) => message(first + index));
const contents = ({ items }) => items.map(({ data, content }) => data ?? content);

/** Creates a model with these conversations. `conversation` is the first of them. */
function setUp(...keys) {
  const model = new Conversations(USER);
  for (const key of keys) model.getOrCreate(key).lastId = id(0);
  const receive = (...events) => {
    for (const event of events) model.receive(event, 100, NOW);
  };
  return { model, receive, conversation: model.byKey.get(keys[0]) };
}

/** Simulates a page reload. */
function reload(model) {
  const restored = new Conversations(USER);
  restoreConversations(restored, JSON.parse(JSON.stringify(serializeConversations(model))));
  return restored;
}

test("key determines conversation kind", () => {
  assert.deepEqual(
    ["ops", "builds.*", "team.>", ">", "@bob", channelKey("@odd"), "a.b*"].map(kindOf),
    ["channel", "pattern", "pattern", "pattern", "direct", "channel", "channel"],
  );
});

test("messages are ordered by ID and deduplicated", () => {
  const { conversation, receive } = setUp("ops");
  receive(message(1), message(2), message(3), message(2));
  assert.deepEqual(contents(conversation), ["text 1", "text 2", "text 3"]);
  assert.equal(conversation.lastId, id(3));
});

test("only the hub's probe readings are neither listed nor unread", () => {
  const { conversation, receive } = setUp("ops");
  const headers = { heartbeat: "probe" };
  receive(message(1, { from: "$hub", headers }), message(2, { headers }), message(3));
  assert.deepEqual(contents(conversation), ["text 2", "text 3"]);
  assert.equal(conversation.unreadCount, 2);
});

test("message is routed to matching subscription", () => {
  const { model, receive } = setUp("ops", "builds.*");
  receive(
    message(1, { channel: "builds.512", via: "builds.*" }),
    message(2, { channel: "unknown" }),
  );
  assert.deepEqual(contents(model.byKey.get("builds.*")), ["text 1"]);
  assert.equal(model.byKey.size, 2);
});

test("users on other servers get separate conversations", () => {
  const { model, receive } = setUp("ops");
  const direct = { event: "direct", from: "carol", at: message(1).at, data: "hi" };
  receive({ ...direct, origin: "alpha-ad608d" }, { ...direct, origin: "beta-ad608d" });
  assert.deepEqual(
    sortConversations(model.byKey).map(({ key }) => key),
    ["ops", "@carol", "@carol@beta"],
  );
  assert.equal(model.byKey.get("@carol").mentionCount, 1);
});

test("unread counters track mentions and priority", () => {
  const { conversation, receive } = setUp("ops");
  const counters = () => [
    conversation.unreadCount,
    conversation.mentionCount,
    conversation.maxUnreadPriority,
  ];
  receive(
    message(1),
    message(2, { data: "Bob: look" }),
    message(3, { data: "bobbin", headers: { priority: "urgent" } }),
    message(4, { from: "bob" }),
  );
  assert.deepEqual(counters(), [4, 1, 5], "a script may share the user's name");
  advanceMarker(conversation, id(2));
  assert.deepEqual(counters(), [2, 0, 5]);
  advanceMarker(conversation, id(4));
  assert.deepEqual(counters(), [0, 0, 0]);
  assert.equal(advanceMarker(conversation, id(3)), false);
});

test("mentions follow the hub's rule", () => {
  const matching = ["Bob: look", "bob:", "ask @BOB.", "(@bob)", "look\n@bob, now"];
  matching.push("[prod] [@bob]", "你好@bob你好");
  const other = [
    "bob, look",
    "ann@bob",
    "@bobbin",
    "@bob.b",
    "bob:8080",
    `${"é".repeat(2048)} @bob`,
  ];
  assert.deepEqual(
    [...matching, ...other, { by: "@bob" }].filter((data) => mentions(data, "Bob")),
    matching,
  );
});

test("hub's counts are exact despite messages and reading during the request", () => {
  const { conversation, receive } = setUp("ops");
  receive(message(500), message(501, { data: "@bob" }));
  recount(conversation, { read: id(0), last: id(502), unread: 502, mentions: 3 });
  receive(message(502), message(503), message(503));
  assert.deepEqual([conversation.unreadCount, conversation.mentionCount], [503, 3]);

  advanceMarker(conversation, id(501));
  recount(conversation, { read: id(499), last: id(502), unread: 3, mentions: 1 });
  assert.deepEqual([conversation.unreadCount, conversation.mentionCount], [2, 0]);
});

test("live messages wait until paging reaches them, and gaps are marked", () => {
  const { model, conversation, receive } = setUp("ops");
  model.addPage(conversation, messages(4, 5), { older: id(4), newer: id(5) });
  receive(message(9));
  assert.deepEqual(contents(conversation), ["text 4", "text 5"]);

  model.addPage(conversation, [message(2)], { newer: id(5) }, "older");
  model.addPage(conversation, [message(6), message(8)], {}, "newer");
  const gap = { offlineSeconds: 0, recovered: 0, lost: 1 };
  const expected = ["text 2", gap, "text 4", "text 5", "text 6", gap, "text 8", "text 9"];
  assert.deepEqual(contents(conversation), expected);
});

test("paging backward evicts the newest messages, which can be loaded again", () => {
  const { model, conversation } = setUp("ops");
  model.addPage(conversation, messages(101, MAX_ITEMS + 100), { older: id(101) });
  model.addPage(conversation, messages(1, 100), {}, "older");
  assert.deepEqual([conversation.items.length, conversation.newer], [MAX_ITEMS, id(MAX_ITEMS)]);
});

test("deleted text is gone from memory, even from a page that was already on its way", () => {
  const { model, conversation, receive } = setUp("ops", "*");
  const secret = message(2, { data: "hunter2" });
  receive(secret, { ...secret, via: "*" });
  model.addOutput(conversation, { command: "history", result: { messages: [secret] } }, NOW);
  const headers = { "deleted-by": "ann", event: "message_delete", sequence: id(2) };
  model.amend({ ...secret, data: "", headers });
  model.addPage(conversation, [message(1), secret, message(3)], {});
  assert.deepEqual(contents(conversation), ["text 1", "", "text 3"]);
  assert.ok(!JSON.stringify([...model.byKey.values()]).includes("hunter2"));
});

test("stored direct messages have both directions, and are not saved in the browser", () => {
  const { model, receive } = setUp("ops");
  const channel = "$dm.a%2Enn~1f.bob~2";
  receive(message(1, { channel, from: "A.nn" }), message(2, { channel, from: "bob" }));
  receive({ event: "direct", from: "a.nn", origin: "alpha-1", at: message(3).at, data: "unsaved" });
  const conversation = model.byKey.get("@A.nn");
  assert.deepEqual(contents(conversation), ["text 1", "text 2", "unsaved"]);
  assert.deepEqual([conversation.channel, conversation.unreadCount], [channel, 2]);
  assert.deepEqual(contents(reload(model).byKey.get("@A.nn")), ["unsaved"]);
  discardStored(conversation);
  assert.deepEqual(contents(conversation), ["unsaved"]);
});

test("only an empty message is a tombstone", () => {
  const { conversation, receive } = setUp("ops");
  const headers = { "deleted-by": "root" };
  receive(message(1, { headers }), message(2, { headers, data: "" }));
  assert.deepEqual(
    conversation.items.map((item) => item.headers.deletedBy),
    ["", "root"],
  );
  assert.equal(conversation.unreadCount, 1);
});

test("every matching pattern gets a message, unless its channel is private", () => {
  const { model, receive } = setUp("ops.db", "ops.hr", "$ops", "ops.>", "*.*", "*", ">");
  const all = [...model.byKey.values()];
  for (const entry of all) Object.assign(entry, { isJoined: true, isSubscribed: true });
  model.get("ops.hr").isPrivate = true;
  receive(
    message(1, { channel: "ops.db" }),
    message(2, { channel: "ops.hr" }),
    message(3, { channel: "$ops" }),
    message(4, { channel: "ops.a.b", via: ">" }),
  );
  assert.deepEqual(
    all.map(({ unreadCount }) => unreadCount),
    [1, 1, 1, 2, 1, 0, 2],
  );
});

test("unread messages that are not in memory count as skipped", () => {
  const { model, conversation } = setUp("ops");
  const counts = { read: id(1), last: id(5), unread: 4, mentions: 0 };
  recount(conversation, counts);
  assert.ok(skipsUnread(conversation), "no history");
  model.addPage(conversation, messages(4, 5), { older: id(4) });
  assert.ok(skipsUnread(conversation), "only the end");
  model.addPage(conversation, messages(1, 3), {}, "older");
  assert.ok(!skipsUnread(conversation));
});

test("page of a pattern has a gap only where one channel skips a number", () => {
  const { model, conversation } = setUp("*");
  const page = [message(1), message(2, { channel: "dev", seq: 9 }), message(3, { seq: 2 })];
  model.addPage(conversation, [...page, message(4, { channel: "dev", seq: 12 })], {});
  assert.deepEqual(
    contents(conversation).map((it) => it.lost ?? it),
    ["text 1", "text 2", "text 3", 2, "text 4"],
  );
});

test("conversation with a recreated account is separate from the old one", () => {
  const { model, receive } = setUp("ops");
  const [before, after] = ["$dm.ann~1f.bob~2", "$dm.ann~20.bob~2"];
  receive(message(1, { channel: before }), message(2, { channel: after }));
  assert.deepEqual(
    [model.keyOf(before), model.keyOf(after)],
    ["@ann (deleted account 1f)", "@ann"],
  );
  assert.deepEqual([contents(model.get("@ann")), model.get("@ann").unreadCount], [["text 2"], 1]);
  assert.equal(model.get(model.keyOf(before)).channel, before);
});

test("handshake discards what changed offline, and what another login has left", async () => {
  const { model, conversation: pattern, receive } = setUp("*", "@ann");
  const channel = "$dm.ann~1.bob~2";
  const direct = model.get("@ann");
  model.addPage(direct, [message(1, { channel })], {});
  model.addOutput(direct, { command: "history", result: { messages: [message(1)] } }, NOW);
  model.addPage(pattern, [message(1)], {});
  pattern.revision = 1;

  const state = { user: USER, conversations: model.byKey, connection: {} };
  const store = { state, conversations: model, identity: "bob", savedSession: {} };
  const calls = [];
  const emit = (event) => event === "accountChanged" && calls.push("discard");
  Object.assign(store, { emit, notify() {} });
  const connection = {};
  const subscribe = async () => "accepted";
  const sync = new SyncController(store, connection, { subscribe });
  const counts = { read: id(1), last: id(3), unread: 2, mentions: 0, revision: 2 };
  const conversations = [
    { ...counts, channel: "*" },
    { ...counts, channel, with: "ann" },
  ];
  const request = async () => ({ people: [], changes: "$account.bob~2", conversations });

  sync.handleOpen();
  receive(message(3, { channel }));
  await sync.handshake(request);
  assert.deepEqual([direct.hasHistory, direct.items], [false, []], "message 2 was missed");
  assert.deepEqual([pattern.hasHistory, pattern.items], [false, []], "a message was edited");

  store.savedSession.owner = "carol";
  await sync.handshake(request);
  assert.deepEqual(calls, ["discard"]);

  const restored = model.get("@ann");
  model.addPage(restored, [message(1, { channel })], {});
  model.addOutput(restored, { command: "token", result: { token: "tk_1" } }, NOW);
  const logIn = (identity) => {
    Object.assign(store, { identity, state: { ...state, user: {} } });
    return sync.handshake(async () => ({ conversations: [] }));
  };
  await logIn("");
  assert.deepEqual([restored.items, model.get("@ann")], [[], restored]);
  await logIn("$operator");
  assert.deepEqual([model.byKey.size, calls.at(-1)], [0, "discard"]);
  model.getOrCreate("ops");
  await logIn("bob");
  assert.equal(model.byKey.size, 0);
});

test("preview is not saved or added until it ends, and stays out of patterns if private", async () => {
  const { model, conversation, receive } = setUp("ops", "*");
  conversation.isPreview = true;
  model.get("*").isListed = true;
  const state = { user: USER, conversations: model.byKey, connection: {} };
  const store = { state, conversations: model, identity: "bob", savedSession: {} };
  Object.assign(store, { emit() {}, notify() {} });
  const sent = [];
  const hub = new EventEmitter();
  const request = async (op, args) => {
    sent.push(op);
    hub.emit(op, args);
    if (op === "conversation") sync.markRead(conversation, id(2));
    const conversations = [{ channel: op === "conversation" ? "ops" : "*", read: id(0) }];
    return { people: [], changes: "$account.bob~2", private: true, conversations };
  };
  const subscribe = async (entry) => model.setSubscribed(entry, { id: id(0) });
  const sync = new SyncController(store, { request }, { subscribe });

  receive(message(1));
  await sync.handshake(request);
  state.connection.isOnline = true;
  sync.handleReady();
  receive(message(2));
  assert.deepEqual(contents(conversation), ["text 2"], "message 1 may have been deleted");
  assert.deepEqual([contents(model.get("*")), [...reload(model).byKey.keys()]], [[], ["*"]]);
  assert.ok(!sent.includes("conversation"));

  sync.endPreview(conversation);
  const [marker] = await once(hub, "read");
  assert.equal(marker.message_id, id(2), "read while the hub was adding the conversation");
});

test("sequence gap inserts notice between messages", () => {
  const { conversation, receive } = setUp("ops");
  receive(message(1), message(2), message(5), message(6));
  const gap = { offlineSeconds: 0, recovered: 0, lost: 2 };
  assert.deepEqual(contents(conversation), ["text 1", "text 2", gap, "text 5", "text 6"]);
});

test("replay notice counts recovered and lost messages", () => {
  const { model, conversation, receive } = setUp("ops");
  receive(message(1));
  model.beginReplay(conversation, 240);
  receive(message(2), message(3), message(6));
  model.endReplay(conversation);
  receive(message(7));
  const gap = { offlineSeconds: 240, recovered: 3, lost: 2 };
  assert.deepEqual(contents(conversation), ["text 1", gap, "text 2", "text 3", "text 6", "text 7"]);
});

test("local echo appears once, regardless of acknowledgment order", () => {
  for (const isDeliveredFirst of [true, false]) {
    const { model, conversation, receive } = setUp("ops");
    const echo = model.addPending(conversation, { data: "hi" }, NOW);
    assert.deepEqual([contents(conversation), echo.isPending], [["hi"], true]);

    const deliver = () => receive(message(9, { from: "bob", data: "hi" }));
    if (isDeliveredFirst) deliver();
    model.confirmPending(conversation, echo, id(9));
    if (!isDeliveredFirst) deliver();
    assert.deepEqual(
      conversation.items.map(({ id, isPending }) => [id, Boolean(isPending)]),
      [[id(9), false]],
    );
  }
});

test("message sent before history loads sorts last once confirmed", () => {
  const { model } = setUp("dev");
  const conversation = model.getOrCreate("ops");
  const echo = model.addPending(conversation, { data: "hi" }, NOW);
  model.addPage(conversation, [message(1), message(2)], {});
  assert.ok(echo.id < conversation.items[1].id);
  model.confirmPending(conversation, echo, id(3));
  assert.deepEqual(contents(conversation), ["text 1", "text 2", "hi"]);
});

test("rejected message is removed", () => {
  const { model, conversation } = setUp("ops");
  model.removePending(conversation, model.addPending(conversation, { data: "hi" }, NOW));
  assert.deepEqual(conversation.items, []);
});

test("without the hub's counts, history is unread only if newer than last visit", () => {
  const { model, conversation } = setUp("ops");
  model.setSubscribed(conversation, { id: id(2) });
  model.addPage(conversation, [message(1), message(2)], {});
  assert.equal(conversation.unreadCount, 0);

  const reloaded = reload(model);
  const restored = reloaded.byKey.get("ops");
  reloaded.addPage(restored, [message(1), message(2), message(3)], {});
  assert.equal(restored.unreadCount, 1);
});

test("direct messages survive reload", () => {
  const { model, receive } = setUp("ops");
  receive({ event: "direct", from: "carol", origin: "alpha-1", at: message(1).at, data: "lunch?" });
  const restored = reload(model).byKey.get("@carol");
  assert.deepEqual(contents(restored), ["lunch?"]);
  assert.equal(restored.unreadCount, 1);
});

test("notification replaces or deletes its predecessor", () => {
  const { model, conversation, receive } = setUp("ops");
  const headers = { sequence: "backup" };
  receive(message(1, { headers }), message(2), message(3, { headers }));
  assert.deepEqual([contents(conversation), conversation.unreadCount], [["text 2", "text 3"], 2]);
  model.addPage(conversation, [message(1, { headers })], {});
  receive(message(4, { headers: { ...headers, event: "message_delete" } }));
  assert.deepEqual([contents(conversation), conversation.unreadCount], [["text 2"], 1]);
  // The hub leaves out what had been replaced when it counted.
  for (const [last, unread] of [
    [2, 2],
    [3, 2],
    [4, 1],
  ]) {
    recount(conversation, { read: id(0), last: id(last), unread, mentions: 0 });
    assert.equal(conversation.unreadCount, 1, `up to ${last}`);
  }

  receive(message(5, { headers: { ...headers, event: "finished" } }));
  assert.deepEqual(contents(conversation), ["text 2", "text 5"]);
});

test("updates that the hub has left out are not subtracted again", () => {
  const { model, conversation, receive } = setUp("ops");
  const update = (seq) => message(seq, { headers: { sequence: "backup" } });
  recount(conversation, { read: id(0), last: id(3), unread: 2, mentions: 0 });
  receive(update(4));
  assert.deepEqual([...model.miscounted], [conversation], "3 is not loaded");

  recount(conversation, { read: id(0), last: id(4), unread: 2, mentions: 0 });
  model.addPage(conversation, [message(1), update(2), update(3), update(4)], {});
  receive(update(5));
  assert.deepEqual([contents(conversation), conversation.unreadCount], [["text 1", "text 5"], 2]);
});

test("update notifies at a higher priority or after a pause", () => {
  const { conversation, receive } = setUp("ops");
  const updates = [
    [0, "4", true],
    [14, "4", false],
    [28, "3", false],
    [29, "4", true],
    [44, "4", true],
  ];
  for (const [index, [minute, priority, notifies]] of updates.entries()) {
    const at = new Date(NOW + minute * 60_000).toISOString();
    receive(message(index + 1, { at, headers: { sequence: "backup", priority } }));
    assert.equal(!conversation.items.at(-1).isUpdate, notifies, `minute ${minute}`);
  }
  assert.equal(conversation.unreadCount, 1);
});

test("oldest items are evicted beyond limit", () => {
  const { conversation, receive } = setUp("ops");
  for (let n = 1; n <= MAX_ITEMS + 5; n++) receive(message(n));
  assert.equal(conversation.items.length, MAX_ITEMS);
  assert.equal(conversation.items[0].data, "text 6");
  assert.equal(upperBound(conversation.items, id(10)), 5);
});

test("layout inserts dividers and omits repeated details", () => {
  const { conversation, receive } = setUp("ops");
  const day = 86_400;
  const messageAt = (seconds, overrides) => message(seconds, { seq: 1, ...overrides });
  receive(
    messageAt(1),
    messageAt(2),
    messageAt(day),
    messageAt(day + 1, { data: { a: 1 } }),
    messageAt(day + 2, { data: { a: 2 } }),
    messageAt(day + 900, { from: "carol" }),
  );

  const describe = ({ style, showsTime, showsSender, hasSameColumns }) =>
    style ??
    [showsTime && "time", showsSender && "sender", hasSameColumns && "columns"]
      .filter(Boolean)
      .join(" ");
  const rows = layoutRows(conversation.items, 0, conversation.items.length, id(day));
  assert.deepEqual(rows.map(describe), [
    "day",
    "time sender",
    "",
    "day",
    "time sender",
    "new",
    "time sender",
    "columns",
    "time sender",
  ]);
});

test("only small flat objects have columns", () => {
  assert.deepEqual(
    [{ a: 1, b: "x" }, { a: {} }, [1], "x", {}, { a: "y".repeat(40) }].map(columnsOf),
    [["a", "b"], null, null, null, null, null],
  );
});

test("only original sender can replace or delete notification", () => {
  const { conversation, receive } = setUp("ops");
  const update = { sequence: "fire" };
  const removal = { sequence: "fire", event: "message_delete" };
  receive(
    message(1, { headers: update }),
    message(2, { from: "eve", headers: removal }),
    message(3, { from: "eve", headers: update }),
  );
  receive(
    message(4, { from: "anon-1", headers: update }),
    message(5, { from: "anon-2", headers: update }),
  );
  assert.deepEqual(contents(conversation), ["text 1", "text 3", "text 5"]);
});

test("replaced notifications do not count toward size limit", () => {
  const { model, conversation, receive } = setUp("ops");
  receive(message(1));
  for (let n = 2; n <= 50; n++)
    model.receive(message(n, { headers: { sequence: "a" } }), 1 << 20, NOW);
  assert.deepEqual(contents(conversation), ["text 1", "text 50"]);
});

test("direct message flood cannot fill sidebar or storage", () => {
  const { model, receive } = setUp("@zoe");
  const direct = (from, data) => message(1, { event: "direct", id: undefined, from, data });
  receive(direct("zoe", "lunch?"));
  for (let n = 0; n < 3000; n++) receive(direct(`eve${Math.floor(n / 10)}`, "x".repeat(9000)));
  assert.equal(model.byKey.size, MAX_UNOPENED + 1);
  assert.ok(JSON.stringify(serializeConversations(model)).length < 2e6);
  assert.equal(
    serializeConversations(model).find(({ key }) => key === "@zoe").items[0].data,
    "lunch?",
  );
});

test("prototype property names are treated as ordinary names", () => {
  for (const name of ["__proto__", "constructor"]) {
    const { conversation, receive } = setUp(name);
    receive(
      message(1, {
        channel: name,
        from: name,
        headers: { priority: name, tags: name, sequence: name },
      }),
    );
    assert.deepEqual([contents(conversation), conversation.maxUnreadPriority], [["text 1"], 3]);
  }
});

test("the hub has one name, and its conversations come last", () => {
  const { model, receive } = setUp("$sys.alerts", "ops", "@ann");
  receive({ ...message(1), event: "direct", id: undefined, from: "$hub", origin: "beta-1" });
  const state = { people: new Map([["eve", { name: "eve", display_name: "Hubbub" }]]) };
  assert.deepEqual(
    sortConversations(model.byKey).map(({ key }) => conversationName(state, key)),
    ["ops", "ann", "Hub health", "Hubbub"],
  );
  assert.deepEqual(
    ["$hub", "$relay", "eve", "hubbub"].map((name) => displayName(state, name)),
    ["Hubbub", "a monitored job", "Hubbub (eve)", "unverified: hubbub"],
  );
});

test("what the user has typed is not new", () => {
  const message = (id, isOwn) => {
    const at = "2026-05-01T12:00:00Z";
    return { type: "message", id, at, from: "ann", data: id, isOwn, headers: { isTyped: true } };
  };
  const layOut = (...items) =>
    layoutRows(items, 0, items.length, "a")
      .filter(({ style }) => style !== "day")
      .map(({ id }) => id);
  assert.deepEqual(layOut(message("b", true), message("c", true)), ["b", "c"]);
  assert.deepEqual(layOut(message("b", true), message("c", false)), ["b", "new", "c"]);
});
