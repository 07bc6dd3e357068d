// Tests the format in local storage.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Conversations } from "../../server/web/core/conversations.js";
import { idAt } from "../../server/web/core/ids.js";
import {
  restoreConversations,
  serializeConversations,
} from "../../server/web/core/saved-conversations.js";
import {
  loadSnapshot,
  saveChanges,
  savedDrafts,
  savedOutbox,
  saveSnapshot,
} from "../../server/web/core/storage.js";
import { fakeLocalStorage } from "./fake-storage.js";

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
  session: { name: "ann", currentKey: "ops", author: "ann" },
  conversations: [
    { key: "ops", read: "Ve5p00000001", muted: true, items: [] },
    { key: "@bob", read: "", isUnopened: true, items: [DIRECT_MESSAGE] },
  ],
};

test("stored snapshot round-trips", () => {
  const storage = fakeLocalStorage();
  storage.hubbub = JSON.stringify(STORED);

  const snapshot = loadSnapshot();
  const model = new Conversations({ name: "ann" });
  restoreConversations(model, snapshot.conversations);
  storage.removeItem("hubbub");
  saveSnapshot({ ...snapshot, conversations: serializeConversations(model) });
  assert.deepEqual(JSON.parse(storage.hubbub), STORED);
  assert.equal(model.byKey.get("@bob").unreadCount, 1);
});

test("the drafts and the queue of version 0.5.0 open whole, and only once", () => {
  const storage = fakeLocalStorage();
  const unsent = [
    { channel: "#ops", data: "queued", headers: { title: "T" }, once: "1-2-1", at: 1777627800000 },
    { to: "bob", data: "next", once: "1-2-2" },
  ];
  const conversations = STORED.conversations.map((entry) => ({ ...entry, draft: entry.key }));
  storage.hubbub = JSON.stringify({ ...STORED, conversations, unsent });

  loadSnapshot();
  assert.deepEqual(JSON.parse(storage.hubbub), STORED);
  assert.deepEqual(savedDrafts.entries(), [
    ["ops", { text: "ops", author: "ann" }],
    ["@bob", { text: "@bob", author: "ann" }],
  ]);
  assert.deepEqual(
    savedOutbox.entries(),
    unsent.map((message, queuedAt) => [message.once, { ...message, author: "ann", queuedAt }]),
  );
});

test("a tab keeps the conversations and preferences that only another tab has changed", () => {
  const storage = fakeLocalStorage();
  saveSnapshot(STORED);
  const [ops, bob] = STORED.conversations;
  const answered = { ...bob, items: [DIRECT_MESSAGE, { ...DIRECT_MESSAGE, data: "typed" }] };
  const joined = { key: "news", read: "", items: [] };
  const preferences = { ...STORED.preferences, theme: "light" };
  saveChanges({ ...STORED, preferences, conversations: [ops, answered, joined] }, STORED);

  // The second tab leaves ops.
  saveChanges({ ...STORED, conversations: [bob] }, STORED);
  const expected = { ...STORED, preferences, conversations: [answered, joined] };
  assert.deepEqual(JSON.parse(storage.hubbub), expected);

  const otherAccount = { ...STORED, session: { owner: "eve" }, conversations: [] };
  saveChanges(otherAccount, STORED);
  assert.deepEqual(JSON.parse(storage.hubbub), otherAccount);
});
