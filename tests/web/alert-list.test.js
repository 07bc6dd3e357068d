// Tests for loading the list of alerts, and for bulk actions on it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { DISCONNECTED, ProtocolError } from "../../server/web/core/connection.js";
import { fetchAlertPages } from "../../server/web/core/controllers/alert-list.js";
import {
  createDeliveryData,
  DeliveryController,
} from "../../server/web/core/controllers/delivery.js";

const ALERTS = [1, 2, 3].map((id) => ({ id, channel: "ops", mine: true }));

/** Returns the state and the controller of a hidden tab, whose commands `request` answers. */
function connect(t, request) {
  t.mock.timers.enable({ apis: ["setTimeout"] });
  globalThis.document = { hidden: true };
  t.after(() => delete globalThis.document);
  const state = { delivery: createDeliveryData(), connection: {}, alertsView: {} };
  return [state.delivery, new DeliveryController({ state, on() {}, emit() {} }, { request })];
}

test("an alert that moves to a later page is listed once", async () => {
  const request = async (_, { after }) =>
    after ? { alerts: ALERTS.slice(1) } : { alerts: ALERTS.slice(0, 2), next: "2" };
  assert.deepEqual((await fetchAlertPages({ request }, {})).alerts, ALERTS);
});

test("the empty result of a filter does not pass for that of the next", async (t) => {
  const [delivery, { list }] = connect(t, async () => ({ alerts: [], total: 0 }));
  list.setSearch("nothing");
  await list.load();
  assert.equal(delivery.own.isLoaded, true);

  const late = list.load();
  list.setSearch("");
  await late;
  assert.equal(delivery.own.isLoaded, false);
});

test("a bulk action waits for the rate limit", async (t) => {
  let attempts = 0;
  const [delivery, controller] = connect(t, async (op, { alert_id }) => {
    if (op === "alerts") return { total: 0 };
    if (++attempts === 2) throw new ProtocolError({ code: "rate-limited", retry_ms: 500 });
    return { alert: ALERTS[alert_id - 1] };
  });
  const response = controller.respond("ack", ALERTS);
  await new Promise(setImmediate);
  t.mock.timers.tick(500);
  await response;
  assert.equal(delivery.outcome.text, "You acknowledged 3 alerts.");
});

test("a bulk action goes on after the alerts that a reply covers", async (t) => {
  const sent = [];
  const [delivery, controller] = connect(t, async (op, { alert_id, more_ids }) => {
    if (op === "alerts") return { total: 0 };
    sent.push([alert_id, more_ids]);
    return { alert: ALERTS[alert_id - 1], more: more_ids && [{ alert: ALERTS[1] }] };
  });
  await controller.respond("ack", ALERTS);
  assert.deepEqual(sent, [
    [1, [2, 3]],
    [3, undefined],
  ]);
  assert.equal(delivery.outcome.text, "You acknowledged 3 alerts.");
});

test("a bulk action counts what a lost connection has left", async (t) => {
  const [delivery, controller] = connect(t, async (_, { alert_id }) => {
    if (alert_id === 1) return { alert: ALERTS[0] };
    throw new ProtocolError({ code: DISCONNECTED, message: "lost" });
  });
  await controller.respond("ack", ALERTS);
  assert.equal(delivery.outcome.text, "You acknowledged 1 of 3 alerts. 2 failed: lost");
  assert.equal(delivery.outcome.isExpected, false);
});
