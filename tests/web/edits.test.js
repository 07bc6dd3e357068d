// Tests for the rule by which forms save.

import assert from "node:assert/strict";
import { test } from "node:test";
import { changesToSave } from "../../server/web/core/edits.js";

const opened = { priority: "4", steps: ["ann"], hours: "8-22" };
const save = (mine, theirs) =>
  changesToSave("policy", {
    opened,
    wanted: { ...opened, ...mine },
    current: { ...opened, ...theirs },
  });

test("only the user's own changes are sent", () => {
  assert.deepEqual(save({}, { priority: "5" }), {});
  assert.deepEqual(save({ steps: ["bob"] }, { priority: "5" }), { steps: ["bob"] });
  assert.deepEqual(save({ hours: undefined }, {}), { hours: undefined });
});

test("a setting that both have changed is refused, unless they agree", () => {
  assert.throws(() => save({ steps: ["ann", "bob"] }, { steps: ["ann", "cy"] }), /Somebody else/);
  assert.throws(() => save({ hours: "9-17" }, { hours: undefined }), /Somebody else/);
  assert.deepEqual(save({ priority: "5" }, { priority: "5" }), { priority: "5" });
});

test("a deleted thing is not recreated, and a new one replaces nothing", () => {
  assert.throws(() => changesToSave("policy", { opened, wanted: opened }), /deleted/);
  assert.throws(() => changesToSave("policy", { wanted: opened, current: opened }), /exists/);
  assert.deepEqual(changesToSave("policy", { wanted: opened }), opened);
});
