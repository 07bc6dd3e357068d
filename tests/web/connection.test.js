import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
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

  for (const reply of [
    {},
    { warnings: [{ message: "a route has stopped" }, { message: "so has another" }] },
  ]) {
    connection.requestUntyped = async () => reply;
    assert.equal(await connection.request("account", { action: "delete", name: "bob" }), reply);
  }
  await connection.request("report");
  await connection.request("account", { action: "delete", name: "bob", dry_run: true });
  await connection.request("account", { action: "delete", name: "bob", dry_run: false });
  assert.deepEqual(
    warnings,
    Array(2).fill("Warning: a route has stopped\nWarning: so has another"),
  );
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
    socket.onclose({ code: 1006 });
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

test("a command that is too large fails, and the others do not fail for it", async (t) => {
  t.mock.timers.enable({ apis: ["setInterval", "setTimeout"] });
  const sent = [];
  let socket;
  Object.assign(globalThis, {
    addEventListener() {},
    document: new EventTarget(),
    WebSocket: class {
      constructor() {
        socket = this;
      }
      send(text) {
        sent.push(JSON.parse(text).data);
      }
      close() {}
    },
  });
  const handlers = { async handshake() {}, onReady() {}, onEvent() {}, onStatusChange() {} };
  const connection = new Connection("", handlers);
  connection.maxFrameSize = 1000;
  const edit = (data) => connection.request("edit", { data }).catch(({ code }) => code);

  // The hub has a lower limit before a login, and a proxy may have its own.
  for (const close of [
    () => socket.onmessage({ data: JSON.stringify({ event: "closing", code: "too-large" }) }),
    () => socket.onclose({ code: 1009 }),
  ]) {
    connection.connect();
    await socket.onopen();
    assert.equal(await edit("é".repeat(600)), "too-large");
    const results = [edit("short"), edit("x".repeat(600))];
    close();
    assert.deepEqual(await Promise.all(results), ["disconnected", "too-large"]);
  }
  assert.ok(!sent.some((data) => data?.includes("é")));
});
