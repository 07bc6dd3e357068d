// Tests for the conditions of monitors, in words and in the hub's syntax.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  comparisonsFor,
  describeCondition,
  FAULTS,
  formatCondition,
  hasBadLimit,
  suggestCondition,
} from "../../server/web/core/conditions.js";
import {
  conditionDrafts,
  conditionText,
  mistakeIn,
} from "../../server/web/views/delivery/conditions.js";

const condition = (field, comparison, limit = "") => ({ field, comparison, limit });
const format = (...parts) => formatCondition(condition(...parts));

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
    if (!(operator in outcomes)) continue;
    assert.ok(
      [0, 1, 2].every((index) => outcomes[operator][index] !== outcomes[words][index]),
      words,
    );
  }
  const battery = { field: "battery", operator: ">=", limit: "15", is_warning: true };
  assert.equal(describeCondition(battery, false), "Warns when battery is below 15");
});

test("functions, sets and absent texts have words", () => {
  const cases = [
    [{ field: "body", operator: "not contains", limit: "Error" }, "response text contains Error"],
    [
      { field: "status", operator: "==", limit: "200-299,401" },
      "HTTP status is not 200 to 299 or 401",
    ],
    [{ field: "a", function: "length", operator: ">=", limit: "2" }, "a has a length below 2"],
    [{ function: "age", operator: "<", limit: "1h" }, "the value is older than 1h"],
  ];
  for (const [info, words] of cases)
    assert.equal(describeCondition(info, true), `Alerts when ${words}`);
});

test("fields and values are quoted where the syntax needs it", () => {
  assert.equal(format("", "==", "-15"), "== -15");
  assert.equal(format("a b", "==", 'say "x"'), `"a b" == 'say "x"'`);
  assert.equal(format("contains", "==", "a>b"), '"contains" == "a>b"');
  assert.equal(format("not", "contains", " a"), '"not" contains " a"');
  assert.equal(format("status", "!=", " 5xx, 429"), "status != 5xx,429");
  assert.equal(format("a b", "length <=", "0"), 'length("a b") <= 0');
  assert.equal(format("", "age <", "1h 30m"), "age() < 1h30m");
});

test("saved condition keeps its spelling until it is changed", () => {
  const info = {
    condition: "state == 'not ready'",
    field: "state",
    operator: "==",
    limit: "not ready",
  };
  const [draft] = conditionDrafts({ conditions: [info] });
  assert.equal(conditionText(draft), info.condition);
  assert.equal(conditionText({ ...draft, limit: "ready" }), "state == ready");
  assert.match(mistakeIn({ ...draft, comparison: "<" }, false), /needs a number/);
});

test("comparisons suit the field, have distinct words, and include the condition's own", () => {
  for (const own of FAULTS.keys()) {
    const offered = new Map(comparisonsFor(condition("ms", own), true));
    assert.ok(offered.has(own), own);
    assert.equal(new Set(offered.values()).size, offered.size, own);
  }
  const offersIs = (isProbe) =>
    new Map(comparisonsFor(condition("body", "contains"), isProbe)).has("!=");
  assert.deepEqual([offersIs(true), offersIs(false)], [false, true]);
});

test("value suggests its comparison", () => {
  const suggest = (value) => suggestCondition("a", value, false).comparison;
  assert.deepEqual(["21,5 °C", "[]", "2026-05-04T03:02:01Z", "online"].map(suggest), [
    "<=",
    "length <=",
    "age <",
    "==",
  ]);
});

test("limit must suit its comparison", () => {
  const cases = [
    ["ms", "<", ["-1.5", ""], ["5 ms", "1,5"]],
    ["status", "==", ["200", "2xx, 401", "200-299"], ["OK", "20", "2xx,"]],
    ["body", "length >=", ["0"], ["-1", "many"]],
    ["body.at", "age <", ["90s", "1h 30m"], ["90", "soon"]],
    ["body.errors", "==", ["none"], ["[]"]],
  ];
  for (const [field, comparison, good, bad] of cases) {
    const isBad = (limit) => hasBadLimit(condition(field, comparison, limit), true);
    assert.deepEqual([...good, ...bad].filter(isBad), bad);
  }
});
