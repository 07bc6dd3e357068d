import assert from "node:assert/strict";
import { test } from "node:test";
import { Connection } from "../../server/web/core/connection.js";

test("a request reports the warning in its reply", async (t) => {
  t.mock.method(globalThis, "setInterval", () => 0);
  Object.assign(globalThis, { addEventListener() {}, document: new EventTarget() });
  /** @type {string[]} */
  const warnings = [];
  const connection = new Connection("", {
    async handshake() {},
    onReady() {},
    onEvent() {},
    onWarning: (text) => warnings.push(text),
    onStatusChange() {},
  });

  for (const reply of [{}, { warning: "a route has stopped" }]) {
    connection.requestUntyped = async () => reply;
    assert.equal(await connection.request("account", { action: "delete", name: "bob" }), reply);
  }
  assert.deepEqual(warnings, ["a route has stopped"]);
});
