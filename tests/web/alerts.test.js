// Tests for the state of alerts, and for the cards that show it.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  alertCard,
  hasAllOwnOpen,
  latestPerAlert,
  rememberAlert,
} from "../../server/web/core/alerts.js";
import { Conversations } from "../../server/web/core/conversations.js";
import { describeOutcome } from "../../server/web/core/responses.js";
import { advanceMarker, recount } from "../../server/web/core/unread.js";

const id = (n) => `Ve5p${String(n).padStart(8, "0")}`;
const event = (n, from, data, alert, headers) => ({
  event: "message",
  ...{ id: id(n), seq: n, origin: "db", at: "2026-05-01T09:30:00Z", channel: "ops", from, data },
  headers: alert && { alert, "alert-id": "7", sequence: "db1", ...headers },
});
const OPENED = event(1, "nagios", "disk full", "open", { priority: "5" });
const ACKED = event(2, "ann", "Acknowledged by ann: disk full", "acked", {
  priority: "2",
  "alert-change": "Acknowledged by ann",
});
const RESOLVED = event(3, "bob", "cleaned up", "resolved", {
  title: "Resolved by bob: disk full",
  "alert-change": "Resolved by bob",
});
const ALERT = { id: 7, channel: "ops", state: "open", text: "disk full", opened_by: "nagios" };

const toMessage = (wire) => new Conversations({ name: "eve" }).toMessage(wire);
const cardOf = (wire, now) => alertCard(new Map(now && [[7, now]]), toMessage(wire));

test("every message about an alert shows its current state and its reporter", () => {
  const now = { ...ALERT, state: "resolved", acked_by: "ann", resolved_by: "bob" };
  for (const wire of [OPENED, ACKED, RESOLVED]) {
    const { state, author, title, data, handledBy, comment } = cardOf(wire, now);
    assert.deepEqual(
      [state, author, title, data, handledBy],
      ["resolved", "nagios", "", "disk full", "bob"],
    );
    assert.equal(comment, wire === RESOLVED ? "cleaned up" : undefined);
  }
});

test("a card claims no state and no author that the hub has yet to confirm", () => {
  assert.equal(cardOf(OPENED).state, undefined);
  assert.equal(cardOf(ACKED).author, "");
  assert.equal(cardOf(RESOLVED).state, "resolved");
});

test("another report of an acknowledged alert keeps its own sender and text", () => {
  for (const change of [
    { title: "Acknowledged by ann: db1", "alert-change": "Acknowledged by ann" },
    { title: "Seen by ann: db1", "alert-change": "Seen by ann" },
  ]) {
    const headers = { ...change, "alert-duplicate": "true" };
    const card = cardOf(event(3, "eve", "still full", "acked", headers), ALERT);
    assert.deepEqual([card.author, card.title, card.data], ["eve", "db1", "still full"]);
  }
});

test("a late reply neither reopens an alert nor shortens its text", () => {
  const alerts = new Map();
  rememberAlert(alerts, ALERT);
  rememberAlert(alerts, { ...ALERT, text: "disk…" });
  rememberAlert(alerts, { id: 7, channel: "ops", state: "resolved" });
  rememberAlert(alerts, ALERT);
  assert.deepEqual(alerts.get(7), { ...ALERT, state: "resolved" });
});

test("a first page that is full of the user's open alerts may lack some", () => {
  const [open, acked] = ["open", "acked"].map((state) => ({ ...ALERT, mine: true, state }));
  assert.equal(hasAllOwnOpen({ alerts: [open, open], truncated: true }), false);
  assert.equal(hasAllOwnOpen({ alerts: [open, acked], truncated: true }), true);
  assert.equal(hasAllOwnOpen({ alerts: [open, open] }), true);
});

test("a response says whose pages it has stopped, and what it has left", () => {
  const [own, foreign] = [true, false].map((mine) => ({ ...ALERT, mine }));
  const outcome = (action, alerts, left) => {
    const replies = alerts.map((alert) => ({ alert }));
    const { text, isExpected } = describeOutcome({}, action, replies, [], left);
    return [text, isExpected];
  };
  assert.deepEqual(outcome("ack", [own, own], { own: 1, others: 2 }), [
    "You acknowledged 2 alerts. Still open: 1 of yours and 2 of other people's.",
    true,
  ]);
  assert.deepEqual(outcome("ack", [foreign]), [
    "You acknowledged “disk full” in ops. It is not yours, so whoever it was paging is told.",
    false,
  ]);
  assert.deepEqual(outcome("resolve", [own, foreign], { own: 0, others: 1 }), [
    "You resolved 2 alerts. Still unresolved: 1 of other people's.",
    true,
  ]);
});

test("search finds an alert once", () => {
  const found = [OPENED, event(2, "ann", "a"), RESOLVED, event(4, "ann", "b")].map(toMessage);
  assert.deepEqual(latestPerAlert(found), found.slice(1));
});

test("an alert is one unread message, and leaves no priority behind", () => {
  const model = new Conversations({ name: "eve" });
  const ops = model.getOrCreate("ops");
  for (const wire of [OPENED, ACKED, RESOLVED, event(4, "ann", "hi")]) model.receive(wire, 1, 0);
  assert.deepEqual([ops.unreadCount, ops.maxUnreadPriority], [2, 3]);

  recount(ops, { read: "", last: id(4), unread: 4, mentions: 0 });
  assert.equal(ops.unreadCount, 2);
  advanceMarker(ops, id(3));
  assert.equal(ops.unreadCount, 1);
});
