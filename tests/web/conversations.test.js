// Events go in, conversations come out.

import assert from "node:assert/strict";
import { test } from "node:test";
import { KEPT, MAX_UNOPENED, State, columns, keyOf, kind, layout, place } from "../../server/web/core/conversations.js";

const NOW = Date.parse("2026-05-01T09:30:00Z");
const id = (n) => `Ve5p${String(n).padStart(8, "0")}`;
const message = (n, more) => ({ event: "message", channel: "ops", from: "ann", seq: n, origin: "alpha-1", at: new Date(NOW + n * 1000).toISOString(), id: id(n), data: `text ${n}`, ...more });

function start(...keys) {
  const state = new State();
  state.me = { name: "bob", server: "alpha" };
  for (const key of keys) state.talk(key).last = id(0);
  const hear = (...events) => events.forEach((event) => state.receive(event, 100, NOW));
  return { state, hear, talk: state.talk(keys[0]) };
}
const texts = (talk) => talk.items.map(({ data, note }) => data ?? note);

test("a key tells what a conversation is", () => {
  assert.deepEqual(["ops", "builds.*", "team.>", ">", "@bob", keyOf("@odd"), "a.b*"].map(kind),
    ["channel", "pattern", "pattern", "pattern", "person", "channel", "channel"]);
});

test("messages are in the order of their ids, each once", () => {
  const { talk, hear } = start("ops");
  hear(message(1), message(2), message(3), message(2));
  assert.deepEqual(texts(talk), ["text 1", "text 2", "text 3"]);
  assert.equal(talk.last, id(3));
});

test("a message goes to the conversation that it came through", () => {
  const { state, hear } = start("ops", "builds.*");
  hear(message(1, { channel: "builds.512", via: "builds.*" }), message(2, { channel: "unknown" }));
  assert.deepEqual(texts(state.talk("builds.*")), ["text 1"]);
  assert.equal(state.talks.size, 2);
});

test("people on other servers have conversations of their own", () => {
  const { state, hear } = start("ops");
  const direct = { event: "direct", from: "carol", at: message(1).at, data: "hi" };
  hear({ ...direct, origin: "alpha-ad608d" }, { ...direct, origin: "beta-ad608d" });
  assert.deepEqual(state.list().map(({ key }) => key), ["ops", "@carol", "@carol@beta"]);
  assert.equal(state.talk("@carol").named, 1);
});

test("unread counts others, names and the highest priority", () => {
  const { state, talk, hear } = start("ops");
  hear(message(1), message(2, { data: "Bob: look" }), message(3, { data: "bobbin", headers: { priority: "urgent" } }), message(4, { from: "bob" }));
  assert.deepEqual([talk.unread, talk.named, talk.urgent], [3, 1, 5]);
  state.markRead(talk);
  assert.deepEqual([talk.unread, talk.named, talk.urgent, talk.read], [0, 0, 0, id(4)]);
});

test("a missing number is said once, where the message is missing", () => {
  const { talk, hear } = start("ops");
  hear(message(1), message(2), message(5), message(6));
  assert.deepEqual(texts(talk), ["text 1", "text 2", { away: 0, fetched: 0, lost: 2 }, "text 5", "text 6"]);
});

test("after a lost connection a remark counts what came again, and what did not", () => {
  const { state, talk, hear } = start("ops");
  hear(message(1));
  state.catchUp(talk, 240);
  hear(message(2), message(3), message(6));
  state.caughtUp(talk);
  hear(message(7));
  assert.deepEqual(texts(talk), ["text 1", { away: 240, fetched: 3, lost: 2 }, "text 2", "text 3", "text 6", "text 7"]);
});

test("what is sent stands there at once, and once, whichever answer comes first", () => {
  for (const isEchoFirst of [true, false]) {
    const { state, talk, hear } = start("ops");
    const item = state.say(talk, "hi", undefined, NOW);
    assert.deepEqual([texts(talk), item.pending], [["hi"], true]);
    const echo = () => hear(message(9, { from: "bob", data: "hi" }));
    if (isEchoFirst) echo();
    state.sent(talk, item, id(9));
    if (!isEchoFirst) echo();
    assert.deepEqual(talk.items.map(({ id, pending }) => [id, Boolean(pending)]), [[id(9), false]]);
  }
});

test("what is said before the messages are there comes after them when it is sent", () => {
  const { state } = start("dev");
  const talk = state.talk("ops");
  const item = state.say(talk, "hi", undefined, NOW);
  const first = item.id;
  state.history(talk, [message(1), message(2)]);
  assert.ok(first < talk.items[1].id);
  state.sent(talk, item, id(3));
  assert.deepEqual(texts(talk), ["text 1", "text 2", "hi"]);
});

test("a refused message goes away again", () => {
  const { state, talk } = start("ops");
  state.unsent(talk, state.say(talk, "hi", undefined, NOW));
  assert.deepEqual(talk.items, []);
});

test("history is read when a channel is new, and counts when it came since the last visit", () => {
  const { state, talk } = start("ops");
  state.joined(talk, id(2));
  state.history(talk, [message(1), message(2)]);
  assert.equal(talk.unread, 0);
  const next = new State();
  next.restore(JSON.parse(JSON.stringify(state.save())));
  next.history(next.talk("ops"), [message(1), message(2), message(3)]);
  assert.equal(next.talk("ops").unread, 1);
  next.arrive(next.talk("ops"));
  assert.deepEqual([next.talk("ops").unread, next.talk("ops").mark], [0, id(2)]);
});

test("direct messages outlive the page, since the hub does not keep them", () => {
  const { state, hear } = start("ops");
  hear({ event: "direct", from: "carol", origin: "alpha-1", at: message(1).at, data: "lunch?" });
  const next = new State();
  next.restore(JSON.parse(JSON.stringify(state.save())));
  assert.deepEqual(texts(next.talk("@carol")), ["lunch?"]);
  assert.equal(next.talk("@carol").unread, 1);
});

test("a notification takes the place of the one before it, or takes it away", () => {
  const { state, talk, hear } = start("ops");
  const headers = { sequence: "backup" };
  hear(message(1, { headers }), message(2), message(3, { headers }));
  assert.deepEqual([texts(talk), talk.unread], [["text 2", "text 3"], 2]);
  state.history(talk, [message(1, { headers })]);
  hear(message(4, { headers: { ...headers, event: "message_delete" } }));
  assert.deepEqual([texts(talk), talk.unread], [["text 2"], 1]);
});

test("a conversation keeps so many messages", () => {
  const { talk, hear } = start("ops");
  for (let n = 1; n <= KEPT + 5; n++) hear(message(n));
  assert.equal(talk.items.length, KEPT);
  assert.equal(talk.items[0].data, "text 6");
  assert.equal(place(talk.items, id(10)), 5);
});

test("rules divide days and what is new, and names, times and headings are not repeated", () => {
  const { state, talk, hear } = start("ops");
  const day = 86_400;
  const at = (n, more) => message(n, { seq: 1, ...more });
  hear(at(1), at(2), at(day), at(day + 1, { data: { a: 1 } }), at(day + 2, { data: { a: 2 } }), at(day + 900, { from: "carol" }));
  state.markRead(talk);
  talk.mark = id(day);
  const rows = layout(talk, 0, talk.items.length).map(({ rule, time, name, same }) => rule ?? [time && "time", name && "name", same && "same"].filter(Boolean).join(" "));
  assert.deepEqual(rows, ["day", "time name", "", "day", "time name", "new", "time name", "same", "time name"]);
});

test("flat objects of short values are rows", () => {
  assert.deepEqual([{ a: 1, b: "x" }, { a: {} }, [1], "x", {}, { a: "y".repeat(40) }].map(columns), [["a", "b"], null, null, null, null, null]);
});

test("only the sender can replace or delete a notification", () => {
  const { talk, hear } = start("ops");
  const [update, removal] = [{ sequence: "fire" }, { sequence: "fire", event: "message_delete" }];
  hear(message(1, { headers: update }), message(2, { from: "eve", headers: removal }), message(3, { from: "eve", headers: update }));
  hear(message(4, { from: "anon-1", headers: update }), message(5, { from: "anon-2", headers: update }));
  assert.deepEqual(texts(talk), ["text 1", "text 3", "text 5"]);
});

test("replaced notifications do not count towards the size limit", () => {
  const { state, talk, hear } = start("ops");
  hear(message(1));
  for (let n = 2; n <= 50; n++) state.receive(message(n, { headers: { sequence: "a" } }), 1 << 20, NOW);
  assert.deepEqual(texts(talk), ["text 1", "text 50"]);
});

test("direct messages from many names fill neither the list nor the storage", () => {
  const { state, hear } = start("@zoe");
  const direct = (from, data) => message(1, { event: "direct", id: undefined, from, data });
  hear(direct("zoe", "lunch?"));
  for (let n = 0; n < 3000; n++) hear(direct(`eve${Math.floor(n / 10)}`, "x".repeat(9000)));
  assert.equal(state.talks.size, MAX_UNOPENED + 1);
  assert.ok(JSON.stringify(state.save()).length < 2e6);
  assert.equal(state.save().find(({ key }) => key === "@zoe").items[0].data, "lunch?");
});

test("names of prototype properties are ordinary names", () => {
  for (const name of ["__proto__", "constructor"]) {
    const { talk, hear } = start(name);
    hear(message(1, { channel: name, from: name, headers: { priority: name, tags: name, sequence: name } }));
    assert.deepEqual([texts(talk), talk.urgent], [["text 1"], 3]);
  }
});
