// Tests for the commands that the composer offers.

import assert from "node:assert/strict";
import { test } from "node:test";
import { chooseAlert } from "../../server/web/core/chat-commands.js";

const ALERTS = [
  { id: 1, channel: "ops", key: "db1", text: "disk full", state: "open" },
  { id: 2, channel: "ops", key: "db2", text: "slow", state: "acked" },
  { id: 3, channel: "plant", key: "1", text: "pump", state: "open" },
  { id: 4, channel: "plant", key: "fan", text: "fan", state: "open" },
];
const choose = (name, channel, ...pagedIds) => chooseAlert(ALERTS, name, { channel, pagedIds }).id;

test("/ack means the open alert of the channel, or else the one that pages", () => {
  assert.equal(choose("", "ops", 3), 1);
  assert.equal(choose("", "general", 3), 3);
});

test("/ack takes a number, a key or a channel", () => {
  assert.deepEqual(
    ["1", "fan", "#ops"].map((name) => choose(name, "plant")),
    [1, 4, 1],
  );
});

test("/ack never guesses", () => {
  assert.throws(() => choose("", "plant", 3), /Which one\?\n\/ack 3 for “pump” in plant\n\/ack 4/);
  assert.throws(() => choose("", "general"), /No alert is open here.*\n\/ack 1 /);
  assert.throws(() => choose("db2", "ops"), /No open alert matches “db2”/);
  assert.throws(() => chooseAlert([], "", { pagedIds: [] }), /No alert needs/);
});
