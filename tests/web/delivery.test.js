// Tests for the logic behind alerts, routes and devices.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Conversations } from "../../server/web/core/conversations.js";
import { pageFromQuery } from "../../server/web/core/names.js";
import { isSilent, levelOf, personalRoutes, pushTag } from "../../server/web/core/notifications.js";
import { deviceName, deviceTarget } from "../../server/web/core/push.js";
import { formatInterval, formatRelative } from "../../server/web/lib/format.js";
import { sanitize } from "../../server/web/lib/sanitize.js";
import { describeConditions, timelineOf } from "../../server/web/views/delivery/descriptions.js";

const message = (headers) => ({ id: "m1", channel: "ops", ...sanitize({ headers }) });
const at = (second) => new Date(second * 1000).toISOString();

test("only messages that open an alert ring", () => {
  for (const headers of [{}, { alert: "open" }, { alert: "open", heartbeat: "fail" }]) {
    assert.equal(isSilent(message(headers)), false);
  }
  for (const headers of [
    { alert: "open", "alert-duplicate": "true" },
    { alert: "acked" },
    { alert: "resolved" },
    { heartbeat: "success" },
  ]) {
    assert.equal(isSilent(message(headers)), true);
  }
});

test("tags match those of pushes", () => {
  const headers = [{ alert: "open", "alert-id": "7", sequence: "db" }, { sequence: "db" }, {}];
  assert.deepEqual(headers.map(message).map(pushTag), ["alert-7", "ops/db", "m1"]);
});

test("any sender's message replaces the same occurrence of an alert", () => {
  const model = new Conversations({ name: "bob" });
  const conversation = model.getOrCreate("ops");
  const history = [
    ["cron", { alert: "open", "alert-id": "1" }],
    ["ann", { alert: "resolved", "alert-id": "1" }],
    ["cron", { alert: "open", "alert-id": "2" }],
    ["eve", { "alert-id": "2", event: "message_delete" }],
  ].map(([from, headers], index) => ({
    id: `m${index}`,
    from,
    channel: "ops",
    headers: { sequence: "db", ...headers },
  }));
  model.addPage(conversation, history, {});
  assert.deepEqual(
    conversation.items.map(({ id }) => id),
    ["m1", "m2"],
  );
});

test("level ignores escalations and other people's routes", () => {
  const routes = [
    { source: "ops", target: "person:Ann", after_s: 0 },
    { source: "ops", target: "person:bob" },
    { source: "db", target: "person:ann", after_s: 900 },
    { source: "dev", target: "person:ann" },
  ];
  const levels = ["ops", "db", "dev"].map((name) => levelOf(personalRoutes(routes, name, "ann")));
  assert.deepEqual(levels, ["alerts", "mentions", "all"]);
});

test("query selects page and alert", () => {
  assert.deepEqual(pageFromQuery("?alerts=12"), {
    page: "alerts",
    alertsView: { id: 12, showsResolved: false },
  });
  assert.deepEqual(pageFromQuery("?alerts=x&resolved").alertsView, {
    id: null,
    showsResolved: true,
  });
  assert.equal(pageFromQuery("?constructor").page, "conversation");
});

test("device is named after browser and system", () => {
  for (const [userAgent, maxTouchPoints, name] of [
    ["(X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0", 0, "Firefox on Linux"],
    [
      "(Linux; Android 10; K) AppleWebKit/537.36 Chrome/140.0 Safari/537.36",
      5,
      "Chrome on Android",
    ],
    ["(Windows NT 10.0) AppleWebKit/537.36 Chrome/140.0 Edg/140.0", 0, "Edge on Windows"],
    ["(Macintosh; Intel Mac OS X 10_15_7) AppleWebKit/605.1.15", 5, "Safari on iPad"],
    ["", 0, "Browser"],
  ]) {
    assert.equal(deviceName({ userAgent, maxTouchPoints }), name);
  }
});

test("device target escapes its fields", () => {
  const subscription = {
    endpoint: "https://push.example/a?b=c",
    keys: { p256dh: "B-_", auth: "x" },
  };
  assert.equal(
    deviceTarget(subscription, "https://hub:8", "A & B"),
    "webpush:https://push.example/a?b=c#p256dh=B-_&auth=x&origin=https%3A%2F%2Fhub%3A8&name=A%20%26%20B",
  );
});

test("timeline puts each change before its notifications", () => {
  const delivery = (reason, state, second) => ({
    route: 1,
    kind: "mail",
    person: "bob",
    reason,
    state,
    queued_at: at(second),
    attempts: 1,
  });
  const steps = timelineOf({
    opened_at: at(0),
    opened_by: "cron",
    acked_at: at(9),
    acked_by: "bob",
    deliveries: [delivery("escalated", "accepted", 5), delivery("acked", "queued", 9)],
  });
  assert.deepEqual(
    steps.map(({ text, badge }) => [text, badge?.label]),
    [
      ["Opened by cron", undefined],
      ["Escalation to bob by e-mail", "Accepted by the service"],
      ["Acknowledged by bob", undefined],
      ["Notice of the acknowledgment to bob by e-mail", "Queued"],
    ],
  );
});

test("conditions and times are readable", () => {
  assert.equal(describeConditions({}), "All messages");
  assert.equal(
    describeConditions({ after_s: 0, priority: 4 }),
    "Only alerts, priority 4 or higher",
  );
  assert.equal(
    describeConditions({ after_s: 900, repeat_s: 90, until_s: 10_800 }),
    "Alerts unacknowledged for 15 min, repeated every 1 min 30 s for 3 h",
  );
  assert.deepEqual([0, 90_000].map(formatInterval), ["0 s", "1 d 1 h"]);
  assert.deepEqual(
    [0, 179, 300].map((second) => formatRelative(at(second), 180_000)),
    ["3 min ago", "just now", "in 2 min"],
  );
});
