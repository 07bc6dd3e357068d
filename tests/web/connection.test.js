import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Connection, isUnsaved } from "../../server/web/core/connection.js";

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

test("a cause is named once two attempts have failed alike, until a socket opens", async (t) => {
  t.mock.timers.enable({ apis: ["setInterval", "setTimeout"] });
  let socket;
  Object.assign(globalThis, {
    addEventListener() {},
    document: new EventTarget(),
    location: new URL("https://hub.example.org"),
    WebSocket: class {
      constructor() {
        socket = this;
      }
      close() {}
    },
  });
  const navigator = { onLine: true };
  Object.defineProperty(globalThis, "navigator", { value: navigator });
  const connection = new Connection("", {
    async handshake() {},
    onReady() {},
    onStatusChange() {},
  });
  const fetch = t.mock.method(globalThis, "fetch");
  const failAttempt = async () => {
    connection.connect();
    socket.onclose();
    await setImmediate();
    return connection.status.failure;
  };

  const answer = (status, body) => async () => ({ status, json: async () => JSON.parse(body) });
  const refuse = (http, error) => answer(http, JSON.stringify({ http, error }));
  const noAnswer = () => Promise.reject(new TypeError());
  for (const [respond, expected, onLine = true] of [
    [answer(200, '{"pong":true}'), /proxy .* does not forward WebSockets.*Upgrade/],
    [answer(502, "<html>"), /hub is down, or its proxy/],
    [refuse(421, "unrecognized host"), /--base-url https:\/\/hub.example.org .*second/],
    [refuse(403, "you are banned"), /refuses the connection: you are banned/],
    [answer(200, "<html>"), /in place of the hub/],
    [noAnswer, /down or unreachable.*certificate/],
    [noAnswer, /not connected to a network/, false],
  ]) {
    navigator.onLine = onLine;
    fetch.mock.mockImplementation(respond);
    assert.equal(await failAttempt(), null);
    assert.match(await failAttempt(), expected);
  }
  connection.connect();
  socket.onopen();
  assert.equal(connection.status.failure, null);
});

test("an unsaved message is retried under its key, and then reported as sent", async (t) => {
  t.mock.timers.enable({ apis: ["setInterval", "setTimeout", "Date"], now: 1 });
  const error = { code: "storage", message: "the message has reached live subscribers, but …" };
  const keys = [];
  let socket;
  let isDown = true;
  Object.assign(globalThis, {
    addEventListener() {},
    document: new EventTarget(),
    WebSocket: class {
      constructor() {
        socket = this;
      }
      async send(text) {
        const { id, once } = JSON.parse(text);
        if (once) keys.push(once);
        await null;
        const reply = once && isDown ? { error } : { ok: {} };
        this.onmessage({ data: JSON.stringify({ re: id, ...reply }) });
      }
    },
  });
  const connection = new Connection("", {
    async handshake() {},
    onReady() {},
    onStatusChange() {},
  });
  connection.connect();
  await socket.onopen();
  const publish = () => connection.requestIdempotent("publish", { channel: "ops", data: "x" });
  const wait = async (seconds) => {
    for (let second = 0; second < seconds; second++) {
      await setImmediate();
      t.mock.timers.tick(1000);
    }
  };

  const saved = publish();
  await wait(4);
  isDown = false;
  await wait(4);
  assert.deepEqual(await saved, {});
  assert.deepEqual(keys, Array(3).fill(keys[0]));

  isDown = true;
  const unsaved = publish().catch(isUnsaved);
  await wait(120);
  assert.equal(await unsaved, true);
});
