// Tests which messages the inbox lists, which pages it needs, and how far it moves read markers.

import assert from "node:assert/strict";
import test from "node:test";

import { Conversations } from "../../server/web/core/conversations.js";
import {
  channelsWithEarlierChat,
  listInbox,
  markerThatEmpties,
} from "../../server/web/core/inbox.js";

const id = (n) => `Ve5p${String(n).padStart(8, "0")}`;
const message = (n, channel, overrides) => ({
  id: id(n),
  channel,
  from: "ci",
  at: "2026-05-01T09:30:00.000Z",
  data: `${n}`,
  ...overrides,
});
const chat = (n, channel, data = "hi") =>
  message(n, channel, { from: "ann", data, headers: { typed: "true" } });

/** Creates a model in which each conversation has these messages, all of them unread. */
function setUp(pages) {
  const model = new Conversations({ name: "bob", account: "bob" });
  for (const [key, page] of Object.entries(pages)) {
    const conversation = model.getOrCreate(key);
    Object.assign(conversation, { lastReadId: id(0), channel: page[0].channel });
    model.addPage(conversation, page, {});
  }
  return model;
}

function list({ byKey }, options) {
  const { entries, missing } = listInbox(byKey, { limit: 10, includesRead: false, ...options });
  return { texts: entries.map((entry) => entry.message.data), missing };
}

test("inbox has notifications and mentions once, newest first", () => {
  const model = setUp({
    ops: [message(1, "ops"), chat(2, "ops"), chat(5, "ops", "@bob")],
    noisy: [message(3, "noisy")],
    "*": [message(1, "ops"), message(3, "noisy"), message(4, "dev")],
    ">": [message(4, "dev")],
    "@ann": [message(6, "$dm.ann~1.bob~2")],
  });
  model.get("noisy").notify = "muted";
  assert.deepEqual(list(model).texts, ["@bob", "4", "1"]);

  model.get("ops").lastReadId = id(1);
  assert.deepEqual(list(model).texts, ["@bob", "4"]);
  assert.deepEqual(list(model, { includesRead: true }).texts, ["@bob", "4", "1"]);
});

test("inbox needs only the pages that may belong among its entries", () => {
  const model = setUp({ ops: [message(8, "ops"), message(9, "ops")], dev: [message(4, "dev")] });
  model.get("dev").older = id(4);
  Object.assign(model.getOrCreate("new"), { newestId: id(6), unreadCount: 1 });
  assert.deepEqual(list(model, { limit: 1 }).missing, []);
  assert.deepEqual(list(model, { limit: 2 }).missing, ["new"]);
  assert.deepEqual(list(model).missing, ["new", "dev"]);
});

test("emptying the inbox leaves later chat unread, and names channels with earlier chat", () => {
  const model = setUp({
    before: [chat(1, "before"), message(2, "before")],
    after: [message(3, "after"), chat(4, "after")],
    only: [chat(5, "only")],
  });
  assert.deepEqual([...model.byKey.values()].map(markerThatEmpties), [id(2), id(3), undefined]);
  assert.deepEqual(channelsWithEarlierChat(model.byKey), ["before"]);
});
