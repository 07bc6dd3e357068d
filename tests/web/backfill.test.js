// Tests that missed messages are fetched from the history.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate as settle } from "node:timers/promises";
import { Backfill } from "../../server/web/core/backfill.js";
import { ProtocolError } from "../../server/web/core/connection.js";
import { Conversations } from "../../server/web/core/conversations.js";
import { idAt } from "../../server/web/core/ids.js";
import { Received } from "../../server/web/core/received.js";

const NOTICE = {
  event: "notice",
  code: "gap",
  message: "messages from beta may be missing: the server was unreachable",
};

const id = (n) => `Ve5p${String(n).padStart(7, "0")}1`;
const message = (n, overrides) => ({
  channel: "ops",
  from: "ann",
  seq: n,
  origin: "beta-1",
  at: "2026-05-01T09:30:00Z",
  id: id(n),
  data: n,
  ...overrides,
});

/** Subscribes to `keys` on a hub that returns `hub.stored` in pages of two, or else `hub.error`. */
function setUp(...keys) {
  const model = new Conversations({ name: "bob" });
  for (const key of keys) {
    const conversation = model.getOrCreate(key);
    conversation.isJoined = true;
    model.setSubscribed(conversation, { id: id(0) });
  }
  const hub = { stored: [], error: undefined, isOnline: true, delivered: [], fetched: 0 };
  const request = async (_, { channel, after }) => {
    if (hub.error) throw hub.error;
    const matches = (stored) => channel === "#*" || channel === `#${stored.channel}`;
    const rest = hub.stored.filter((stored) => matches(stored) && stored.id > after);
    hub.fetched += Math.min(rest.length, 2);
    return {
      messages: rest.slice(0, 2),
      until: rest.length > 2 ? rest[1].id : undefined,
      partition_start: hub.partitionStart < after ? hub.partitionStart : undefined,
    };
  };
  const deliver = (event) => {
    hub.delivered.push(event.id);
    model.receive({ event: "message", ...event }, 100, 0);
    backfill.handleMessage({ event: "message", ...event });
  };
  const hooks = { isOnline: () => hub.isOnline, deliver };
  const backfill = new Backfill(model, { request }, hooks);
  const shown = (key = keys[0]) =>
    model.get(key).items.map(({ data, content }) => data ?? `${content.lost} lost`);
  return { model, hub, backfill, deliver, shown };
}

test("gap notice fetches the missed messages once, for channels and patterns", async () => {
  const { model, hub, backfill, deliver, shown } = setUp("*", "ops");
  const local = message(4, { origin: "alpha-1", seq: 1 });
  hub.stored = [message(1), message(2), message(3, { channel: "dev" }), local];
  deliver(local);
  assert.ok(backfill.handleNotice(NOTICE) && backfill.handleNotice(NOTICE));
  await settle();
  assert.deepEqual(shown("ops"), [1, 2, 4]);
  assert.deepEqual(shown("*"), [1, 2, 3, 4]);
  assert.equal(model.get("ops").unreadCount, 3);
});

test("only the messages that the history lacks are reported", async () => {
  const { hub, deliver, shown } = setUp("ops");
  hub.stored = [1, 2, 3, 4, 6, 7].map((n) => message(n));
  for (const n of [1, 4, 7]) deliver(message(n));
  await settle();
  assert.deepEqual(shown(), [1, 2, 3, 4, "1 lost", 6, 7]);
});

test("hole is filled once the history can be read again", async ({ mock }) => {
  mock.timers.enable({ apis: ["setTimeout"] });
  const { hub, deliver, shown } = setUp("ops");
  hub.stored = [1, 2, 3].map((n) => message(n));
  hub.error = new ProtocolError({ code: "storage", message: "the database is down" });
  for (const n of [1, 3]) deliver(message(n));
  await settle();
  assert.deepEqual(shown(), [1, "1 lost", 3]);

  hub.error = undefined;
  mock.timers.runAll();
  await settle();
  assert.deepEqual(shown(), [1, 2, 3]);
});

test("group is warned instead of receiving the messages of other members", async () => {
  const { model, hub, backfill, shown } = setUp("ops");
  model.get("ops").group = { group: "workers" };
  hub.stored = [message(1)];
  assert.ok(!backfill.handleNotice(NOTICE));
  await settle();
  assert.deepEqual(shown(), []);
});

test("notice about expired messages is displayed", () => {
  const text = "messages of ops may be missing: they are outside the retention limits";
  assert.ok(!setUp("ops").backfill.handleNotice({ ...NOTICE, message: text }));
});

const at = (second) => new Date(Date.UTC(2026, 4, 1, 9, 30, second)).toISOString();
const idOf = (second) => `${idAt(at(second)).slice(0, -1)}1`;

test("a reconnect does not read again what a replay has delivered", async () => {
  const { model, hub, backfill, deliver } = setUp("ops");
  const conversation = model.get("ops");
  conversation.startId = conversation.lastId = idOf(0);
  backfill.handleReady([]);
  for (const count of [1, 2000, 1, 1]) {
    hub.isOnline = false;
    model.beginReplay(conversation, 0);
    for (let index = 0; index < count; index++) {
      const n = hub.stored.length + 1;
      hub.stored.push(message(n, { id: idOf(n), at: at(n) }));
      deliver(hub.stored.at(-1));
    }
    hub.isOnline = true;
    backfill.handleReady([]);
    await settle();
  }
  assert.ok(hub.fetched > 0 && hub.fetched < 100, `${hub.fetched} messages were fetched`);
});

for (const [when, end] of Object.entries({
  "while it is connected": (backfill) => assert.ok(backfill.handleNotice(NOTICE)),
  "during a disconnect": (backfill, model) => {
    model.beginReplay(model.get("*"), 0);
    backfill.handleReady(["alpha", "beta"]);
  },
})) {
  test(`a long partition that ends ${when} is covered`, async () => {
    const { model, hub, backfill, deliver } = setUp("*");
    backfill.handleReady(["alpha"]);
    model.get("*").startId = model.get("*").lastId = idOf(0);
    const missed = message(1, { channel: "door", id: idOf(1500), at: at(1500) });
    for (let n = 1; n <= 3000; n++) {
      const local = message(n, { origin: "alpha-1", id: idOf(n).replace(/1$/, "2"), at: at(n) });
      if (n === 1500) hub.stored.push(missed);
      hub.stored.push(local);
      deliver({ ...local, via: "*" });
    }
    hub.partitionStart = idOf(1499);
    hub.delivered = [];

    end(backfill, model);
    await settle();
    assert.deepEqual(hub.delivered, [missed.id]);
    assert.ok(hub.fetched < 1600, `${hub.fetched} messages were fetched`);
  });
}

test("received messages are recorded in any order", () => {
  const received = new Received();
  const has = () => [1, 2, 3, 4, 5, 6, 7].filter((seq) => received.has(message(seq)));
  for (const seq of [5, 2, 6, 5]) received.add(message(seq));
  assert.deepEqual([has(), received.size], [[2, 5, 6], 2]);
  for (const seq of [4, 3]) received.add(message(seq));
  assert.deepEqual([has(), received.size], [[2, 3, 4, 5, 6], 1]);
  assert.ok(!received.has(message(2, { origin: "alpha-1" })));
});
