import assert from "node:assert/strict";
import { test } from "node:test";
import { setImmediate } from "node:timers/promises";
import { Changes } from "../../server/web/core/changes.js";

/** Returns a watcher of alerts, the requests that it has sent, and the times of its reloads. */
function setUp(t) {
  t.mock.timers.enable({ apis: ["setTimeout", "Date"] });
  t.mock.method(performance, "now", () => Date.now());
  globalThis.document = { hidden: false };
  const requests = [];
  const reloads = [];
  const changes = new Changes({
    status: { isOnline: true },
    request: async (_, { kinds }) => requests.push(kinds),
  });
  const reload = () => reloads.push(Math.floor(Date.now() / 1000));
  changes.watch({ kinds: ["alerts"], intervalMs: 10_000, reload });
  changes.handleReady();
  const advance = async (seconds, message) => {
    for (let step = 0; step < seconds * 10; step++) {
      if (message && step % 10 === 0) {
        changes.handleEvent({ event: "notice", code: "changed", message });
      }
      t.mock.timers.tick(100);
      await setImmediate();
    }
  };
  return { changes, requests, reloads, advance };
}

test("nothing is reloaded until it changes, and then at a limited rate", async (t) => {
  const { requests, reloads, advance } = setUp(t);
  await advance(100, "clients");
  assert.deepEqual(reloads, []);
  await advance(15, "clients alerts");
  await advance(60);
  assert.deepEqual(reloads, [100, 101, 102, 110, 120]);
  assert.deepEqual(requests, [["alerts"]]);
});

test("a hidden tab watches nothing, and catches up when it is shown", async (t) => {
  const { changes, requests, reloads, advance } = setUp(t);
  for (const hidden of [true, false]) {
    document.hidden = hidden;
    changes.update();
    await advance(20);
  }
  assert.deepEqual(requests, [["alerts"], [], ["alerts"]]);
  assert.deepEqual(reloads, [20]);
});
