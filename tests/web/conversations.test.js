// Tests for the conversation model and the layout of its rows.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  Conversations,
  MAX_ITEMS,
  MAX_UNOPENED,
  sortConversations,
  upperBound,
} from "../../server/web/core/conversations.js";
import { channelKey, kindOf } from "../../server/web/core/names.js";
import { columnsOf, layoutRows } from "../../server/web/views/messages/layout.js";

const NOW = Date.parse("2026-05-01T09:30:00Z");
const USER = { name: "bob", server: "alpha" };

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
  restored.restore(JSON.parse(JSON.stringify(model.serialize())));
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

test("unread counters track mentions and priority, excluding own messages", () => {
  const { model, conversation, receive } = setUp("ops");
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
  assert.deepEqual(counters(), [3, 1, 5]);
  model.markRead(conversation);
  assert.deepEqual(counters(), [0, 0, 0]);
  assert.equal(conversation.lastReadId, id(4));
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
  model.addHistory(conversation, [message(1), message(2)]);
  assert.ok(echo.id < conversation.items[1].id);
  model.confirmPending(conversation, echo, id(3));
  assert.deepEqual(contents(conversation), ["text 1", "text 2", "hi"]);
});

test("rejected message is removed", () => {
  const { model, conversation } = setUp("ops");
  model.removePending(conversation, model.addPending(conversation, { data: "hi" }, NOW));
  assert.deepEqual(conversation.items, []);
});

test("history is unread only if newer than last visit", () => {
  const { model, conversation } = setUp("ops");
  model.setSubscribed(conversation, { id: id(2) });
  model.addHistory(conversation, [message(1), message(2)]);
  assert.equal(conversation.unreadCount, 0);

  const reloaded = reload(model);
  const restored = reloaded.byKey.get("ops");
  reloaded.addHistory(restored, [message(1), message(2), message(3)]);
  assert.equal(restored.unreadCount, 1);
  reloaded.markReadWithDivider(restored);
  assert.deepEqual([restored.unreadCount, restored.unreadDividerId], [0, id(2)]);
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
  model.addHistory(conversation, [message(1, { headers })]);
  receive(message(4, { headers: { ...headers, event: "message_delete" } }));
  assert.deepEqual([contents(conversation), conversation.unreadCount], [["text 2"], 1]);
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
  assert.ok(JSON.stringify(model.serialize()).length < 2e6);
  assert.equal(model.serialize().find(({ key }) => key === "@zoe").items[0].data, "lunch?");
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
