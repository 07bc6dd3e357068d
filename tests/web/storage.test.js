// Tests the format in local storage.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Conversations } from "../../server/web/core/conversations.js";
import { idAt } from "../../server/web/core/ids.js";
import {
  restoreConversations,
  serializeConversations,
} from "../../server/web/core/saved-conversations.js";
import { loadSnapshot, saveSnapshot } from "../../server/web/core/storage.js";

const DIRECT_MESSAGE = {
  id: `${idAt("2026-05-01T09:30:00.000Z")}~mok3y1c0000`,
  from: "bob",
  at: "2026-05-01T09:30:00.000Z",
  data: "hi",
};
const STORED = {
  preferences: {
    theme: "dark",
    notify: true,
    showMembers: false,
    hidesCharts: true,
    stayLoggedIn: true,
    lastAccount: "ann",
    hidesSetup: true,
    skippedSteps: ["mail"],
  },
  session: { name: "ann", currentKey: "ops" },
  conversations: [
    { key: "ops", read: "Ve5p00000001", muted: true, draft: "later", items: [] },
    { key: "@bob", read: "", draft: "", isUnopened: true, items: [DIRECT_MESSAGE] },
  ],
  unsent: [{ channel: "#ops", data: "queued", once: "1-2-1", at: 1777627800000 }],
};

test("stored snapshot round-trips", () => {
  const storage = new Map([["hubbub", JSON.stringify(STORED)]]);
  globalThis.localStorage = {
    getItem: (key) => storage.get(key),
    setItem: (key, value) => storage.set(key, value),
  };

  const snapshot = loadSnapshot();
  const model = new Conversations({ name: "ann" });
  restoreConversations(model, snapshot.conversations);
  storage.clear();
  saveSnapshot({ ...snapshot, conversations: serializeConversations(model) });
  assert.deepEqual(JSON.parse(storage.get("hubbub")), STORED);
  assert.equal(model.byKey.get("@bob").unreadCount, 1);
});
