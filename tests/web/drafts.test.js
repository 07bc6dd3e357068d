// Tests that a draft stays whole, and in its conversation.

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { beforeEach, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { DraftController } from "../../server/web/core/controllers/drafts.js";
import { SlashCommandController } from "../../server/web/core/controllers/slash-commands.js";
import { EMPTY_DRAFT, toContent } from "../../server/web/core/drafts.js";
import { channelArgument } from "../../server/web/core/names.js";
import { loadFile } from "../../server/web/core/saved-files.js";
import { fakeLocalStorage } from "./fake-storage.js";

const OPTIONS = { title: "Layoffs", priority: "4", tags: "hr", time: "2030-01-01T09:30" };

let storage;

beforeEach(() => {
  storage = fakeLocalStorage();
  globalThis.addEventListener = () => {};
});

function openTab(key) {
  const state = { commands: [] };
  const store = Object.assign(new EventEmitter(), { state, savedSession: { author: "ann" } });
  Object.assign(store, { notify() {}, setError: (error) => Object.assign(state, { error }) });
  store.conversations = { get: (key) => (key === "lost" ? undefined : { key }) };
  state.current = { key };
  const drafts = new DraftController(store);
  const open = (key) => {
    state.current = { key };
    store.emit("conversationSwitched");
    return state.draft;
  };
  open(key);
  return { store, state, drafts, open };
}

test("a tab saves only the drafts that it changes", () => {
  const [first, second] = [openTab("staff"), openTab("@Bob")];
  first.drafts.update({ text: "one", ...OPTIONS });
  second.drafts.update({ text: "two" });
  second.open("staff");

  const { open } = openTab("ops");
  assert.deepEqual(open("staff"), { ...EMPTY_DRAFT, text: "one", ...OPTIONS });
  assert.deepEqual(open("@bob"), { ...EMPTY_DRAFT, text: "two" });
});

test("a refused message joins the draft of its own conversation", () => {
  const { state, drafts, open } = openTab("staff");
  drafts.update({ text: "new", title: "Budget" });
  open("general");
  drafts.add("staff", { text: "refused", ...OPTIONS, files: ["file"], error: "Not sent" });
  assert.deepEqual(state.draft, EMPTY_DRAFT);
  assert.match(state.error, /draft for staff\. Not sent/);

  const text = "new\nLayoffs\nrefused";
  const expected = { ...OPTIONS, text, title: "Budget", files: ["file"], error: "Not sent" };
  assert.deepEqual(open("staff"), expected);
});

test("a refused message is shown if its conversation is gone", () => {
  const { state, drafts } = openTab("general");
  drafts.add("lost", { text: "refused", error: "Not sent" });
  assert.equal(state.error, "Not sent. You wrote to lost: refused");
});

test("a failed command returns to the conversation in which it was typed", async () => {
  const { store, state, drafts, open } = openTab("staff");
  const outputs = [];
  store.conversations = { addOutput: ({ key }) => outputs.push(key) };
  const connection = { requestUntyped: () => Promise.reject(new Error("no")) };
  const running = new SlashCommandController(store, connection, { drafts }).run("away at HR");
  open("general");
  await running;
  assert.deepEqual([state.draft.text, outputs], ["", ["staff"]]);
  assert.equal(open("staff").text, "/away at HR");
});

test("the edit of a scheduled message keeps its other headers, and outlasts a reload", () => {
  const { drafts } = openTab("ops");
  const headers = { title: "Old", click: "https://example.org" };
  drafts.update({ text: "draft" });
  drafts.beginEdit({ id: "1", at: "2030-01-01T09:30:00Z", data: "/etc is full", headers });
  drafts.update({ title: "" });

  const tab = openTab("ops");
  const expected = { data: "/etc is full", headers: { click: headers.click } };
  assert.deepEqual(toContent(tab.state.draft), expected);
  tab.drafts.endEdit();
  assert.deepEqual(tab.state.draft, { ...EMPTY_DRAFT, text: "draft" });
});

test("the edit of a sent message is kept beside the draft, until the message is deleted", () => {
  const { drafts } = openTab("ops");
  drafts.update({ text: "draft" });
  drafts.setEditedText("m1", "better words");

  const tab = openTab("ops");
  assert.deepEqual([tab.state.draft.text, tab.drafts.editedText("m1")], ["draft", "better words"]);
  tab.store.emit("amended", { id: "m1", headers: { deletedBy: "bob" } });
  assert.doesNotMatch(JSON.stringify(storage), /better words/);
});

test("a file that the browser cannot save is reported, and stays available in its tab", async () => {
  const { state, drafts } = openTab("ops");
  const file = new File(["contents"], "a.txt");
  // Node.js has no IndexedDB.
  drafts.attach("ops", [file]);
  await setImmediate();
  assert.match(state.error, /could not save a\.txt/);
  assert.equal(await loadFile(state.draft.files[0]), file);
});

test("another account gets no drafts", () => {
  const { store, state, drafts } = openTab("ops");
  drafts.update({ text: "private", ...OPTIONS, files: [{ name: "a.txt", key: "1" }] });
  store.identity = "bob";
  store.emit("accountChanged");
  assert.deepEqual([state.draft, Object.keys(storage)], [EMPTY_DRAFT, []]);
});

test("a draft with a password is not saved", () => {
  openTab("ops").drafts.update({ text: "/login bob hunter2" });
  assert.deepEqual(Object.keys(storage), []);
});

test("a direct conversation cannot be addressed as a channel", () => {
  assert.throws(() => channelArgument("@bob"));
  assert.equal(channelArgument("#@bob"), "#@bob");
});
