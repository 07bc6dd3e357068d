// Tests for the conditions and options of monitors.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  channelForAddress,
  channelOfTopic,
  describeCondition,
  FAULTS,
  formatCondition,
  groupsOf,
  withScheme,
} from "../../server/web/core/monitors.js";

test("words for a fault are true exactly when its condition is false", () => {
  const outcomes = {
    // For a value below, at and above the limit.
    "<": "+--",
    "<=": "++-",
    ">": "--+",
    ">=": "-++",
    "==": "-+-",
    "!=": "+-+",
    "is below": "+--",
    "is at most": "++-",
    "is above": "--+",
    "is at least": "-++",
    is: "-+-",
    "is not": "+-+",
  };
  for (const [operator, words] of FAULTS) {
    if (operator === "contains") continue;
    assert.ok(
      [0, 1, 2].every((index) => outcomes[operator][index] !== outcomes[words][index]),
      words,
    );
  }
  const battery = { field: "battery", operator: ">=", limit: "15", is_warning: true };
  assert.equal(describeCondition(battery, false), "Warns when battery is below 15");
});

test("fields and values are quoted where the syntax needs it", () => {
  const format = (field, limit) => formatCondition({ field, operator: "==", limit });
  assert.equal(format("", "-15"), "== -15");
  assert.equal(format("a b", 'say "x"'), `"a b" == 'say "x"'`);
  assert.equal(format("contains", "a>b"), '"contains" == "a>b"');
});

test("addresses, topics and groups get their names", () => {
  assert.equal(withScheme("nas:8080/health"), "https://nas:8080/health");
  assert.equal(channelForAddress("https://www.example.org/a"), "web.example-org");
  assert.equal(channelForAddress("tcp://10.0.0.2:22"), "hosts.10-0-0-2");
  assert.equal(channelOfTopic("v1.2/+/#"), "v1%2E2.*.>");
  assert.deepEqual(groupsOf(["tele.a.LWT", "tele.b.LWT", "ops"]), [
    { pattern: "tele.*.LWT", count: 2 },
  ]);
});
