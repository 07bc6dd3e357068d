// Tests for the logic behind alerts, on-call duty and devices.

import assert from "node:assert/strict";
import { test } from "node:test";
import { DISCONNECTED, ProtocolError } from "../../server/web/core/connection.js";
import {
  createDeliveryData,
  DeliveryController,
} from "../../server/web/core/controllers/delivery.js";
import { Conversations } from "../../server/web/core/conversations.js";
import { pageFromQuery } from "../../server/web/core/names.js";
import { isSilent, pushTag } from "../../server/web/core/notifications.js";
import { deviceName, deviceTarget } from "../../server/web/core/push.js";
import {
  restoreConversations,
  serializeConversations,
} from "../../server/web/core/saved-conversations.js";
import {
  groupChannels,
  hoursArguments,
  parseHours,
  parseSimpleCron,
  simpleCron,
} from "../../server/web/core/schedules.js";
import { formatInterval, formatRelative } from "../../server/web/lib/format.js";
import { sanitize } from "../../server/web/lib/sanitize.js";
import {
  awaitedStep,
  configuredSteps,
  describeConditions,
  describeEdits,
  describeRecipient,
  timelineOf,
} from "../../server/web/views/delivery/descriptions.js";
import { troubleOf } from "../../server/web/views/delivery/shifts.js";

const message = (headers) => ({ id: "m1", channel: "ops", ...sanitize({ headers }) });
const state = { people: new Map([["dan", { name: "dan", display_name: "Dan Ito" }]]) };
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

test("the hub's daily reminder does not ring", () => {
  const receive = (from, fields) => {
    const event = { event: "direct", from, origin: "a-1", at: at(5), data: "Hello", ...fields };
    return new Conversations({ name: "dave" }).receive(event, 10, 6000)[0].message;
  };
  assert.equal(isSilent(receive("$hub", { quiet: true })), true);
  assert.equal(isSilent(receive("eve", {})), false);
  assert.equal(isSilent(receive("$hub", {})), false);
});

test("a notice that the hub sends again after a reload appears once", () => {
  const notice = { event: "direct", from: "$hub", origin: "a-1", at: at(5), data: "Hello" };
  const before = new Conversations({ name: "dave" });
  before.receive(notice, 10, 6000);
  const after = new Conversations({ name: "dave" });
  restoreConversations(after, JSON.parse(JSON.stringify(serializeConversations(before))));
  assert.deepEqual(after.receive({ ...notice, origin: "b-1" }, 10, 7000), []);
  assert.equal(after.get("@$hub").unreadCount, 1);

  after.receive({ ...notice, data: "Another" }, 10, 7000);
  after.receive({ ...notice, at: at(6) }, 10, 7000);
  assert.equal(after.get("@$hub").unreadCount, 3);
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

test("query selects page and alert", () => {
  assert.deepEqual(pageFromQuery("?alerts=12"), {
    page: "alerts",
    alertsView: { id: 12, showsResolved: false },
    query: { alerts: "12" },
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
    deviceTarget(subscription, "https://hub:8"),
    "webpush:https://push.example/a?b=c#p256dh=B-_&auth=x&origin=https%3A%2F%2Fhub%3A8",
  );
});

test("timeline puts each change before its notifications", () => {
  const delivery = (reason, state, second) => ({
    policy: "ops",
    kind: "mail",
    person: "bob",
    reason,
    state,
    queued_at: at(second),
    attempts: 1,
  });
  const steps = timelineOf(state, {
    events: [
      { kind: "opened", by: "cron", at: at(0) },
      { kind: "acked", by: "bob", at: at(9) },
      { kind: "note", by: "dan", at: at(10), note: "It is the cache." },
      { kind: "reopened", by: "cron", at: at(11) },
    ],
    skipped: [
      { recipient: "dan", obstacle: "no-contact-method", at: at(0) },
      { recipient: "rotation:db", obstacle: "off-hours", at: at(0) },
      { recipient: "dan", obstacle: "silenced", at: at(1) },
    ],
    deliveries: [delivery("escalated", "accepted", 5), delivery("acked", "queued", 9)],
  });
  assert.deepEqual(
    steps.map(({ text, badge, note }) => [text, badge?.label ?? note]),
    [
      ["Opened by cron", undefined],
      ["Dan Ito has no contact method", "Skipped"],
      ["The rotation db is outside its hours", "Skipped"],
      ["Silenced by Dan Ito", undefined],
      ["Escalation to bob by e-mail", "Accepted by the service"],
      ["Acknowledged by bob", undefined],
      ["Notice of the acknowledgment to bob by e-mail", "Queued"],
      ["Note from Dan Ito", "It is the cache."],
      ["Reopened by cron", undefined],
    ],
  );
});

test("an alert waits for quiet hours only if no earlier step reaches somebody", () => {
  const reaches = { recipients: [{}] };
  const skipped = { recipients: [{ obstacle: "no-contact-method" }] };
  const waits = { waits_until: at(9), recipients: [{ obstacle: "quiet-hours" }] };
  assert.equal(awaitedStep([skipped, waits, reaches]), waits);
  assert.equal(awaitedStep([reaches, waits]), undefined);
  assert.equal(awaitedStep([skipped]), undefined);
});

test("conditions and times are readable", () => {
  assert.equal(describeConditions({}), "Any priority, at all hours");
  assert.equal(
    describeConditions({ priority: 4, hours: "Mon-Fri,Sun 08:00-20:00", tz: "Pacific/Apia" }),
    "High priority and above, Mon to Fri, Sun 08:00 to 20:00 (Pacific/Apia)",
  );
  assert.deepEqual([0, 90_000].map(formatInterval), ["0 s", "1 d 1 h"]);
  assert.deepEqual(
    [0, 179, 300].map((second) => formatRelative(at(second), 180_000)),
    ["3 min ago", "just now", "in 2 min"],
  );
});

test("weekly hours survive a form", () => {
  for (const [hours, sent] of [
    ["22:30-06:00", "Mon,Tue,Wed,Thu,Fri,Sat,Sun 22:30-06:00"],
    ["Mon-Wed,Sun 00:00-24:00", "Mon,Tue,Wed,Sun 00:00-24:00"],
    ["Sat-Mon 08:00-20:00", "Mon,Sat,Sun 08:00-20:00"],
  ]) {
    assert.deepEqual(hoursArguments(parseHours({ hours, tz: "Asia/Tokyo" })), {
      hours: sent,
      tz: "Asia/Tokyo",
    });
  }
  assert.deepEqual(hoursArguments(parseHours({})), { hours: "off" });
  assert.throws(
    () => hoursArguments({ ...parseHours({ hours: "08:00-20:00" }), days: [] }),
    /one day/,
  );
});

test("only daily and weekly cron expressions become form fields", () => {
  for (const cron of ["5 2 * * *", "30 16 * * 0"]) {
    const { time, day } = parseSimpleCron(cron);
    assert.equal(simpleCron(time, day), cron);
  }
  assert.deepEqual(["*/5 2 * * *", "0 2 1 * *", "0 2 * * 1-5"].map(parseSimpleCron), [
    null,
    null,
    null,
  ]);
});

test("channel is grouped with the channels below it", () => {
  assert.deepEqual(groupChannels(["ops.>", "db.>", "ops", "web"]), ["db.>", "ops,ops.>", "web"]);
});

test("name of outside target omits its secrets", () => {
  const names = [
    "slack:https://hooks.slack.com/secret",
    "https://me:secret@example.org?secret",
    "telegram:1:secret/2",
  ].map((recipient) => describeRecipient(state, { recipient }));
  assert.deepEqual(names, ["Slack at hooks.slack.com", "Webhook at example.org", "Telegram"]);
});

test("edits of policy are told in words", () => {
  const step = (after_s, ...names) => ({
    after_s,
    recipients: names.map((recipient) => ({ recipient })),
  });
  const before = { channels: ["ops"], steps: [step(0, "rotation:ops"), step(600, "admins")] };
  assert.deepEqual(describeEdits(state, before, before), []);
  assert.deepEqual(
    describeEdits(state, before, { ...before, steps: [step(0, "rotation:ops+1", "person:dan")] }),
    ["Step 1 will page, at once: Backup for ops and Dan Ito.", "It will have 1 step less."],
  );
});

test("the step that the hub appends for its own alerts is not a configured one", () => {
  const steps = [{ after_s: 0 }, { after_s: 600 }, { after_s: 0 }];
  assert.deepEqual(configuredSteps({ steps }), steps.slice(0, 2));
});

test("quiet hours trouble only the shifts that they overlap", () => {
  const at = (hours) => new Date(Date.now() + hours * 3_600_000).toISOString();
  const problem = {
    person: "ann",
    recipient: "rotation:ops",
    obstacle: "quiet-hours",
    from: at(2),
    until: at(4),
  };
  const state = { delivery: { problems: { items: [problem] } } };
  const trouble = (start, end, when) =>
    troubleOf(
      state,
      "ops",
      { person: "ann", methods: ["mail"], start: at(start), end: at(end) },
      when,
    );
  assert.equal(trouble(-1, 3, "during-shift"), "has quiet hours");
  assert.equal(trouble(-1, 3, "now"), undefined);
  assert.equal(trouble(-1, 1, "during-shift"), undefined);
  assert.equal(trouble(5, 6, "during-shift"), undefined);
});

test("the alerts that came with a page outlast it until none is open", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  globalThis.document = { hidden: false };
  t.after(() => delete globalThis.document);
  const alerts = [1, 2, 3, 4].map((id) => ({ id, channel: "ops", text: `db${id}`, state: "open" }));
  const delivery = createDeliveryData();
  const state = { delivery, connection: { isOnline: true }, user: {}, query: {} };
  const listeners = {};
  const controller = new DeliveryController(
    { state, on: (name, listener) => Object.assign(listeners, { [name]: listener }), emit() {} },
    {
      request: async (_, args) => ({
        alerts: alerts.filter(({ id }) => id === (args?.alert_id ?? id)),
      }),
    },
  );

  listeners.paged({ alert_id: 1, channel: "ops", summary: "db1", priority: 4, more_ids: [2, 3] });
  alerts[0].state = "acked";
  await controller.refresh();
  assert.deepEqual(
    delivery.pages.map(({ summary }) => summary),
    ["db2", "db3"],
  );
  alerts.length = 1;
  await controller.refresh();
  assert.deepEqual(delivery.pages, []);
});

test("a storm of pages is followed with a bounded number of requests", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  globalThis.document = { hidden: false };
  t.after(() => delete globalThis.document);
  const alerts = Array.from({ length: 50 }, (_, id) => ({ id, state: id < 30 ? "open" : "acked" }));
  const pages = alerts.map(({ id }) => ({ alert_id: id }));
  const delivery = { ...createDeliveryData(), pages };
  const state = { delivery, connection: { isOnline: true }, user: {}, query: {} };
  const request = t.mock.fn(async () => ({ alerts }));

  await new DeliveryController({ state, on() {}, emit() {} }, { request }).refresh();
  assert.deepEqual(delivery.pages, pages.slice(0, 30));
  assert.ok(request.mock.callCount() < 30);
});

test("a lost connection ends no page", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  globalThis.document = { hidden: false };
  t.after(() => delete globalThis.document);
  const pages = Array.from({ length: 50 }, (_, id) => ({ alert_id: id }));
  const delivery = { ...createDeliveryData(), pages };
  delivery.unresolved.isLoaded = true;
  const state = { delivery, connection: { isOnline: true }, user: {}, query: {} };
  const request = () => Promise.reject(new ProtocolError({ code: DISCONNECTED, message: "lost" }));

  await new DeliveryController({ state, on() {}, emit() {} }, { request }).refresh();
  assert.deepEqual(delivery.pages, pages);
});

test("coverage is polled often only on the On call page", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
  globalThis.document = { hidden: false };
  t.after(() => delete globalThis.document);
  const state = {
    delivery: createDeliveryData(),
    connection: { isOnline: true },
    user: {},
    query: {},
  };
  const request = t.mock.fn(async () => ({ alerts: [] }));
  const controller = new DeliveryController({ state, on() {}, emit() {} }, { request });
  const countAfterPoll = async (page, seconds) => {
    state.page = page;
    t.mock.timers.setTime(seconds * 1000);
    await controller.refresh();
    return request.mock.calls.filter((call) => call.arguments[0] === "oncall").length;
  };

  assert.equal(await countAfterPoll("conversation", 0), 1);
  assert.equal(await countAfterPoll("contacts", 599), 1);
  assert.equal(await countAfterPoll("conversation", 600), 2);
  assert.equal(await countAfterPoll("oncall", 603), 3);
});

test("a new connection restores the pages of its account", async (t) => {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  globalThis.document = { hidden: true };
  t.after(() => delete globalThis.document);
  const alerts = Array.from({ length: 200 }, (_, id) => ({ id, priority: id === 150 ? 5 : 4 }));
  const request = async (_, { paged }) => ({ alerts: paged ? alerts : [] });
  const state = { connection: { isOnline: true }, user: { account: "dan" } };

  await new Promise((emit) =>
    new DeliveryController({ state, on() {}, emit }, { request }).handleReady(),
  );
  assert.equal(state.delivery.pages.length, 200);
  assert.equal(state.delivery.pages[0].alert_id, 150);
});
