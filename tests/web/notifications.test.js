// Tests the closing of pushed notifications against a fake service worker registration.

import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { createConversation } from "../../server/web/core/conversations.js";
import { installNotifications } from "../../server/web/views/notifications.js";

const id = (n) => `Ve5p${String(n).padStart(8, "0")}`;

function showPushes(pushes) {
  const registration = { getNotifications: async () => pushes };
  const serviceWorker = { getRegistration: async () => registration };
  Object.defineProperty(globalThis, "navigator", { value: { serviceWorker }, configurable: true });
}

test("reading closes only the pushes that were read, even during a slow handshake", async (t) => {
  const closed = [];
  const pushes = [
    ["/ops", id(1)],
    ["/ops", id(3)],
    ["/ops", "ops/backup"],
    ["/#%40Ann", id(2)],
    ["/dev", "dev/build"],
    ["/other", id(0)],
    ["/?alerts=1", "alert-1"],
  ].map(([path, tag]) => {
    const close = () => closed.push(tag);
    return { tag, data: { url: `https://hub.example${path}` }, close };
  });
  showPushes(pushes);

  const [ops, ann, dev] = ["ops", "@ann", "dev"].map(createConversation);
  const conversations = new Map([ops, ann, dev].map((entry) => [entry.key, entry]));
  const listeners = new Map();
  installNotifications({ state: { conversations }, on: (...pair) => listeners.set(...pair) });
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const read = async (conversation, lastReadId, unreadCount) => {
    Object.assign(conversation, { lastReadId, unreadCount, countedId: id(3) });
    listeners.get("read")(conversation);
    t.mock.timers.runAll();
    await setImmediate();
    return closed.splice(0);
  };

  assert.deepEqual(await read(ops, id(2), 1), [id(1)]);
  assert.deepEqual(await read(ann, id(3), 0), [id(1), id(2)]);
  assert.deepEqual(await read(ops, id(3), 0), [id(1), id(3), "ops/backup", id(2)]);
});

test("an acknowledgment closes the alert's page, but not a later one", async () => {
  const closed = [];
  showPushes(["alert-1", "alert-2"].map((tag) => ({ tag, close: () => closed.push(tag) })));
  const delivery = { pages: [], unresolved: { items: [] } };
  const listeners = [];
  const on = (event, listener) => event === "change" && listeners.push(listener);
  installNotifications({ state: { delivery }, on });
  const list = async (...states) => {
    delivery.unresolved.items = states.map((state, index) => ({ id: index + 1, state }));
    await Promise.all(listeners.map((listener) => listener()));
    return closed.splice(0);
  };

  assert.deepEqual(await list("open", "open"), []);
  assert.deepEqual(await list("acked", "open"), ["alert-1"]);
  // The list may be out of date when a snoozed alert pages again.
  assert.deepEqual(await list("acked", "open"), []);
  assert.deepEqual(await list("open", "open"), []);
  assert.deepEqual(await list("acked", "open"), ["alert-1"]);
});
