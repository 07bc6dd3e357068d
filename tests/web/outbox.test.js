// Tests that each message is sent exactly once, and that its outcome is true.

import assert from "node:assert/strict";
import { beforeEach, test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { ProtocolError } from "../../server/web/core/connection.js";
import { idAt } from "../../server/web/core/ids.js";
import { createKey, KEY_HEADER, Outbox } from "../../server/web/core/outbox.js";
import { UNSAVED } from "../../server/web/lib/constants.js";
import { fakeLocalStorage } from "./fake-storage.js";

const failure = (code, message = code) => new ProtocolError({ code, message });

/** A hub that forgets a key after two minutes, and pages its history one message at a time. */
class Hub {
  messages = [];
  attempts = 0;
  /** Thrown in place of, or after, storing a message. */
  refusal;
  lostReply;

  async request(op, { after, once, data, headers }) {
    if (op === "history") {
      const [first, second] = this.messages.filter(({ id }) => id > after);
      return { messages: first ? [first] : [], until: second && first.id };
    }
    this.attempts++;
    if (this.refusal) throw this.refusal;
    const isKnown = (other) => other.once === once && Date.now() - other.time < 120_000;
    if (!this.messages.some(isKnown)) {
      const id = idAt(new Date(Date.now() + this.messages.length).toISOString());
      this.messages.push({ id, from: "ann", data, headers, once, time: Date.now() });
    }
    if (this.lostReply) throw this.lostReply;
    return {};
  }

  get texts() {
    return this.messages.map(({ data }) => data);
  }
}

let hub;
let storage;
let wait;

beforeEach((t) => {
  t.mock.timers.enable({ apis: ["setTimeout", "Date"], now: Date.parse("2026-05-01") });
  hub = new Hub();
  storage = fakeLocalStorage();
  wait = async (seconds = 1) => {
    for (let second = 0; second < seconds; second++) {
      await setImmediate();
      t.mock.timers.tick(1000);
    }
  };
});

function openTab({ isOnline = true, identity = "ann", isStalled = false } = {}) {
  const request = (op, args) => (isStalled ? new Promise(() => {}) : hub.request(op, args));
  const status = { isOnline };
  const adopted = [];
  const outbox = new Outbox(
    { status, request, requestUntyped: request },
    {
      user: () => ({ identity, name: identity }),
      directChannel() {},
      onDelay() {},
      onAdopt: (_, outcome) => adopted.push(outcome),
    },
  );
  return {
    send(data, fields = { channel: "#ops" }) {
      const once = createKey();
      return outbox.add({ data, once, author: "ann", headers: { [KEY_HEADER]: once }, ...fields });
    },
    connect() {
      status.isOnline = true;
      outbox.flush();
      return Promise.all(adopted);
    },
  };
}

/** Sends a message that the hub stores, but whose reply is lost for three minutes. */
async function stall(send) {
  hub.lostReply = failure("disconnected");
  const outcome = send();
  await wait(180);
  hub.lostReply = undefined;
  return { outcome };
}

test("tabs send each other's queued messages once, in the order of writing", async () => {
  const [first, second] = [openTab({ isOnline: false }), openTab({ isOnline: false })];
  first.send("one");
  await wait();
  const outcome = second.send("two");
  await wait();
  first.send("three");

  await first.connect();
  await wait(180);
  await second.connect();
  assert.deepEqual(await outcome, { status: "gone" });
  assert.deepEqual([hub.texts, Object.keys(storage)], [["one", "two", "three"], []]);
});

test("a message does not overtake one that is stuck in another tab's connection", async () => {
  const [stalled, other] = [openTab({ isStalled: true }), openTab()];
  stalled.send("one");
  await wait();
  await other.send("two");
  assert.deepEqual(hub.texts, ["one", "two"]);
});

test("a stored message is found after its key has expired, also after a reload", async () => {
  const tab = openTab();
  await tab.send("earlier");
  await stall(() => tab.send("stored"));
  const [outcome] = await openTab().connect();
  assert.deepEqual([outcome.status, outcome.id], ["sent", hub.messages[1].id]);
  assert.deepEqual(hub.texts, ["earlier", "stored"]);
});

test("a lost message is sent after its key has expired, though another has its text", async () => {
  const tab = openTab();
  await tab.send("ok");
  hub.refusal = failure("disconnected");
  const outcome = tab.send("ok");
  await wait(180);
  hub.refusal = undefined;
  tab.connect();
  await tab.send("later");
  assert.equal((await outcome).status, "sent");
  assert.deepEqual(hub.texts, ["ok", "ok", "later"]);
});

test("a message without the key's header is found by its sender and text", async () => {
  const tab = openTab();
  const { outcome } = await stall(() => tab.send("old", { channel: "#ops", headers: undefined }));
  tab.connect();
  assert.deepEqual([(await outcome).status, hub.texts], ["sent", ["old"]]);
});

test("a message that no history has is neither sent again nor called unsent", async () => {
  const tab = openTab();
  const { outcome } = await stall(() => tab.send("psst", { to: "guest" }));
  tab.connect();
  assert.deepEqual([(await outcome).status, hub.attempts], ["unknown", 1]);
});

test("a refused retry does not hide that the first attempt has arrived", async () => {
  const tab = openTab();
  hub.lostReply = failure("timeout");
  const outcome = tab.send("stored");
  await wait();
  hub.refusal = failure("rate-limited");
  await wait(4);
  assert.equal((await outcome).status, "sent");
  assert.deepEqual(await tab.send("new"), { status: "refused", reason: "rate-limited" });
});

test("an unsaved message is retried under its key, and then reported as sent", async () => {
  const tab = openTab();
  const unsaved = failure("storage", UNSAVED);
  hub.lostReply = unsaved;
  const saved = tab.send("saved");
  await wait(4);
  hub.lostReply = undefined;
  await wait(4);
  assert.deepEqual([(await saved).status, hub.attempts, hub.texts], ["sent", 3, ["saved"]]);

  hub.lostReply = unsaved;
  const outcome = tab.send("unsaved");
  await wait(120);
  assert.equal((await outcome).status, "unsaved");
});

test("only its author sends a message", async () => {
  openTab({ isOnline: false }).send("private");
  const [outcome] = await openTab({ identity: "" }).connect();
  assert.deepEqual([outcome.status, hub.texts], ["refused", []]);
});

test("a message is sent although the browser's storage is full", async () => {
  Object.getPrototypeOf(storage).setItem = () => {
    throw new DOMException("", "QuotaExceededError");
  };
  assert.equal((await openTab().send("large")).status, "sent");
});

test("a message that was deleted or edited before its reply arrived is not sent again", async () => {
  const tombstone = { data: "", headers: { "deleted-by": "bob" } };
  const edit = (headers) => ({ data: "new", headers: { ...headers, edited: "2026-05-01" } });
  for (const [fields, amend, status] of [
    [{}, () => tombstone, "unknown"],
    [{}, edit, "sent"],
    [{ headers: undefined }, edit, "unknown"],
  ]) {
    hub = new Hub();
    const tab = openTab();
    const { outcome } = await stall(() => tab.send("secret", { channel: "#ops", ...fields }));
    Object.assign(hub.messages[0], amend(hub.messages[0].headers));
    tab.connect();
    assert.deepEqual([(await outcome).status, hub.attempts], [status, 1]);
  }
});

test("an earlier tombstone, or somebody else's, does not hold back a lost message", async () => {
  const tab = openTab();
  await tab.send("typo");
  await tab.send("spam");
  for (const stored of hub.messages) stored.headers = { "deleted-by": "ann" };
  hub.messages[1].from = "bob";
  hub.refusal = failure("disconnected");
  const outcome = tab.send("lost", { channel: "#ops", after: hub.messages[0].id });
  await wait(180);
  hub.refusal = undefined;
  tab.connect();
  assert.deepEqual([(await outcome).status, hub.texts.at(-1)], ["sent", "lost"]);
});
