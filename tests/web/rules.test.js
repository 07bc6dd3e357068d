// The form and the descriptions of access rules.

import assert from "node:assert/strict";
import { test } from "node:test";
import { describePermission, PermissionFields } from "../../server/web/views/admin/rules.js";

test("a rule for > is not described as one for channels only", () => {
  assert.match(describePermission("read", ">"), /offer services/);
  assert.equal(describePermission("read", "ops.>"), "Read: The channels below ops");
});

test("a channel that is named like a service stays a channel", () => {
  // The constructor needs a document.
  const fields = { kind: "channel", channel: "service:deploy" };
  const subject = PermissionFields.prototype.readSubject.call(fields);
  assert.equal(subject, "#service:deploy");
  assert.equal(describePermission("read", subject), "Read: service:deploy");
});
