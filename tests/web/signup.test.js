// Tests that a sign-up ends in a login exactly if its account exists.

import assert from "node:assert/strict";
import { test } from "node:test";
import { SignupController } from "../../server/web/core/controllers/signup.js";

test("a repeated sign-up logs in to the account that the first attempt has created", async (t) => {
  const bob = { name: "bob", password: "pässword" };
  const basic = `Basic ${Buffer.from("bob:pässword").toString("base64")}`;
  const accounts = [];
  t.mock.method(globalThis, "fetch", async (path, { headers }) => {
    if (path === "/v1/signup") return Response.json({ error: "bob is taken" }, { status: 409 });
    if (headers.get("X-Hubbub-Authorization") !== basic) return Response.json({}, { status: 401 });
    return Response.json({ accounts });
  });
  globalThis.history = { replaceState() {} };
  const logins = [];
  const session = { logIn: (credentials) => logins.push(credentials) };
  const signup = new SignupController({ state: {}, notify() {} }, session);

  await assert.rejects(signup.accept(bob), /bob is taken/);
  accounts.push({ name: "bob" });
  await assert.rejects(signup.accept({ ...bob, password: "another" }), /bob is taken/);
  await signup.accept(bob);
  assert.deepEqual(logins, [bob]);
});
