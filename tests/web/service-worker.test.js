// Tests the service worker against a fake of its global scope.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { runInNewContext } from "node:vm";

const HUB = "https://hub.example";
const SOURCE = readFileSync(new URL("../../server/web/service-worker.js", import.meta.url), "utf8");
const ALERT = { title: "disk full", tag: "alert-1", data: { ack_url: `${HUB}/v1/ack/t` } };

/** Starts a worker. `respond` answers its requests, and `windows` are the URLs of the open tabs. */
function start({ respond = async () => new Response("Acknowledged."), windows = [] } = {}) {
  const listeners = {};
  const shown = [];
  const effects = [];
  const clients = windows.map((url) => ({
    url,
    focus: async () => clients.find((client) => client.url === url),
    postMessage: (message) => effects.push(Object.values(message).join(" ")),
  }));
  const self = {
    location: { origin: HUB },
    addEventListener: (type, listener) => Object.assign(listeners, { [type]: listener }),
    registration: { showNotification: async (title, options) => shown.push({ title, ...options }) },
    clients: {
      matchAll: async () => clients,
      openWindow: async (url) => effects.push(`open ${url}`),
    },
  };
  const fetch = (url, options) => {
    effects.push(`${options?.method} ${url}`);
    return respond();
  };
  runInNewContext(SOURCE, { self, fetch, URL, Response, AbortSignal });

  const dispatch = (type, event) => {
    let result;
    const keep = (promise) => {
      result = promise;
    };
    listeners[type]({ ...event, waitUntil: keep, respondWith: keep });
    return result;
  };
  const pushText = (text) => dispatch("push", { data: { json: () => JSON.parse(text) } });
  return {
    shown,
    effects,
    dispatch,
    pushText,
    push: (notification) => pushText(JSON.stringify({ web_push: 8030, notification })),
    click: (action) =>
      dispatch("notificationclick", { action, notification: { ...shown.at(-1), close() {} } }),
  };
}

test("malformed push still shows a notification", async () => {
  const worker = start();
  const payloads = ["", "{", "null", "7", '{"notification":7}', '{"notification":{"title":{}}}'];
  for (const text of payloads) await worker.pushText(text);
  await worker.dispatch("push", { data: null });
  assert.deepEqual(
    worker.shown.map(({ title }) => title),
    Array(payloads.length + 1).fill("Hubbub"),
  );
});

test("action acknowledges the alert", async () => {
  const worker = start();
  await worker.push(ALERT);
  await worker.click(worker.shown[0].actions[0].action);
  assert.deepEqual(worker.effects, [`POST ${HUB}/v1/ack/t`]);
  assert.equal(worker.shown.length, 1);
});

test("action shows any other outcome than one acknowledgment", async () => {
  const worker = start({ respond: async () => new Response("Acknowledged 3 of 5 alerts.") });
  await worker.push(ALERT);
  await worker.click("ack");
  assert.equal(worker.shown[1].body, "Acknowledged 3 of 5 alerts.");
});

test("button of a question gives its answer, and shows that it was too late", async () => {
  const worker = start({ respond: async () => new Response("Too late.", { status: 409 }) });
  await worker.push({ ...ALERT, data: { ...ALERT.data, choices: ["now", "R&D"] } });
  assert.equal(worker.shown[0].actions.map((action) => action.title).join(), "now,R&D");
  await worker.click(worker.shown[0].actions[1].action);
  assert.deepEqual(worker.effects, [`POST ${HUB}/v1/ack/t?answer=R%26D`]);
  assert.deepEqual([worker.shown[1].body, worker.shown[1].actions], ["Too late.", undefined]);
});

test("expired session at a login proxy asks for a login", async () => {
  for (const response of [{ type: "opaqueredirect", status: 0 }, { status: 401 }]) {
    const worker = start({ respond: async () => response });
    await worker.push(ALERT);
    await worker.click("ack");
    assert.equal(worker.shown[1].body, "Not acknowledged: tap here to log in.");
  }
});

test("failed acknowledgment is reported and can be repeated", async () => {
  for (const respond of [async () => new Response("", { status: 503 }), () => Promise.reject()]) {
    const worker = start({ respond });
    await worker.push(ALERT);
    await worker.click("ack");
    assert.match(worker.shown[1].body, /^Not acknowledged/);
    await worker.click(worker.shown[1].actions[0].action);
    assert.deepEqual(worker.effects, Array(2).fill(`POST ${HUB}/v1/ack/t`));
  }
});

test("tap and buttons open the publisher's links in a new window", async () => {
  const worker = start({ windows: [`${HUB}/dev`] });
  const [image, icon] = ["https://cam.example/a.jpg", "https://cam.example/icon.png"];
  const actions = [{ action: "ack", title: "Log (nas.example)", navigate: "https://nas.example/" }];
  await worker.push({ ...ALERT, navigate: "https://cam.example/live", image, icon, actions });
  const [shown] = worker.shown;
  assert.deepEqual([shown.image, shown.icon], [image, icon]);
  assert.equal(shown.actions.map((it) => it.title).join(), "Acknowledge,Log (nas.example)");
  await worker.click("");
  await worker.click(shown.actions[1].action);
  assert.deepEqual(worker.effects, ["open https://cam.example/live", "open https://nas.example/"]);
});

test("only the hub acknowledges, and only web links open", async () => {
  for (const ack_url of ["https://evil.example/v1/ack/t", `${HUB}/v1/ack/../../ops`]) {
    const worker = start();
    await worker.push({ title: "x", navigate: "javascript:alert(1)", data: { ack_url } });
    assert.equal(worker.shown[0].actions.length, 0);
    await worker.click("");
    assert.deepEqual(worker.effects, [`open ${HUB}/`]);
  }
});

test("click reuses an open tab only for pages of the client", async () => {
  const worker = start({ windows: [`${HUB}/file/a.png`, `${HUB}/dev`] });
  for (const navigate of [`${HUB}/ops`, `${HUB}/v1/ack/t`]) {
    await worker.push({ title: "x", navigate });
    await worker.click("");
  }
  assert.deepEqual(worker.effects, [`navigate ${HUB}/ops`, `open ${HUB}/v1/ack/t`]);
});

test("changed subscription is reported to a tab, or else to the user", async () => {
  const [withTab, withoutTab] = [start({ windows: [`${HUB}/`] }), start()];
  for (const worker of [withTab, withoutTab]) await worker.dispatch("pushsubscriptionchange");
  assert.deepEqual([withTab.effects, withTab.shown], [["subscriptionChanged"], []]);
  assert.equal(withoutTab.shown[0].title, "Notifications are paused");
});

test("only navigations to the client are intercepted", async () => {
  const worker = start({ respond: () => Promise.reject() });
  const request = (path, mode = "navigate", method = "GET") =>
    worker.dispatch("fetch", { request: { url: HUB + path, mode, method } });
  assert.match(await (await request("/ops")).text(), /unreachable/);
  assert.equal(request("/ops/publish?message=forged"), undefined);
  assert.equal(request("/ops", "navigate", "POST"), undefined);
  assert.equal(request("/ops", "cors"), undefined);
});
