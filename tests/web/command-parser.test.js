// Tests for what the composer does with slash commands before the hub parses them.

import assert from "node:assert/strict";
import { test } from "node:test";
import { containsSecret, withCurrentChannel } from "../../server/web/core/command-parser.js";

const SPECS = [
  { name: "who", aliases: ["names"] },
  { name: "topic", aliases: [] },
  { name: "history", aliases: [] },
  { name: "publish", aliases: [] },
];

test("channel defaults to current conversation", () => {
  for (const [line, expected] of [
    ["NAMES", "NAMES #ops "],
    ["who dev", "who dev"],
    ["topic Release day", "topic #ops Release day"],
    ["topic #dev late today", "topic #dev late today"],
    ["publish dev hi", "publish dev hi"],
  ]) {
    assert.equal(withCurrentChannel(line, SPECS, "#ops"), expected);
  }
  assert.equal(withCurrentChannel("history 5", SPECS, "#living room"), 'history "#living room" 5');
  assert.equal(withCurrentChannel("history ops", SPECS), "history ops");
});

test("headers and the ping key of a monitor are secret", () => {
  assert.ok(containsSecret('/monitor add shop header="Authorization: Bearer x"'));
  assert.ok(containsSecret("/monitor add db ping_key=x"));
  assert.ok(!containsSecret("/monitor add db every=1d"));
});
