// Tests which subscriptions the client starts by itself, and what it says about their end.

import assert from "node:assert/strict";
import { test } from "node:test";
import { NavigationController } from "../../server/web/core/controllers/navigation.js";
import { SubscriptionController } from "../../server/web/core/controllers/subscriptions.js";
import { SyncController } from "../../server/web/core/controllers/sync.js";
import { loadSnapshot } from "../../server/web/core/storage.js";
import { Store } from "../../server/web/core/store.js";
import { fakeLocalStorage } from "./fake-storage.js";

/** Opens a tab on a hub without channels that accepts everything. */
function openTab(t) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  fakeLocalStorage();
  globalThis.document = { cookie: "" };
  const request = async () => ({ id: "VfcvmAI00000", channels: [], conversations: [] });
  const connection = { status: {}, request };
  const store = new Store(loadSnapshot(), connection);
  const subscriptions = new SubscriptionController(store, connection);
  const sync = new SyncController(store, connection, subscriptions);
  const loaders = { subscriptions, sync, history: { open() {} } };
  return { store, sync, navigation: new NavigationController(store, connection, loaders, {}) };
}

test("the default channel is not joined behind the form of the first admin", async (t) => {
  const { store, navigation } = openTab(t);
  Object.assign(store.state, { needsSetup: true, invitation: { status: "valid" } });
  assert.equal(await navigation.loadStartPage(), "accepted");
  assert.equal(store.state.conversations.size, 0);

  store.state.invitation = null;
  await navigation.loadStartPage();
  assert.equal(store.state.current.key, "hello");
});

test("a subscription is called revoked only until it is accepted again", async (t) => {
  const { store, sync } = openTab(t);
  const hello = store.conversations.getOrCreate("hello");
  const notice = { event: "notice", code: "access", channel: "hello", message: "revoked" };
  assert.deepEqual([sync.handleEvent(notice), hello.error], [true, "revoked"]);
  await sync.rejoin(hello);
  assert.deepEqual([hello.error, hello.items], [undefined, []]);
});
