import assert from "node:assert/strict";
import { test } from "node:test";
import { Attention, IDLE_AFTER_MS } from "../../server/web/core/attention.js";

/** Starts on a visible, focused page that was loaded in the given way. */
function load(t, type) {
  t.mock.timers.enable({ apis: ["Date"], now: 1e9 });
  t.mock.method(performance, "getEntriesByType", () => [{ type }]);
  const window = new EventTarget();
  globalThis.addEventListener = window.addEventListener.bind(window);
  globalThis.document = Object.assign(new EventTarget(), {
    hasFocus: () => true,
    querySelector: () => null,
  });
  const onReturn = t.mock.fn();
  const attention = new Attention(onReturn);
  attention.start();
  const fire = (name, fields) => window.dispatchEvent(Object.assign(new Event(name), fields));
  return { attention, fire, returns: () => onReturn.mock.callCount() };
}

test("only input keeps a person present", (t) => {
  const { attention, fire, returns } = load(t, "navigate");
  assert.ok(attention.isPresent);
  t.mock.timers.tick(IDLE_AFTER_MS - 1);
  fire("mousemove", { screenX: 5, screenY: 5 });
  t.mock.timers.tick(IDLE_AFTER_MS - 1);
  assert.deepEqual([attention.isPresent, returns()], [true, 0]);

  t.mock.timers.tick(1);
  fire("scroll");
  fire("mousemove", { screenX: 5, screenY: 5 });
  assert.ok(!attention.isPresent);
  fire("keydown");
  assert.deepEqual([attention.isPresent, returns()], [true, 1]);

  t.mock.timers.setTime(0);
  assert.ok(!attention.isPresent, "the clock was set back");
});

test("nobody is present after a reload, until there is input", (t) => {
  const { attention, fire } = load(t, "reload");
  assert.ok(!attention.isPresent);
  fire("touchmove");
  assert.ok(attention.isPresent);
});

for (const [name, change] of Object.entries({
  hidden: { hidden: true },
  unfocused: { hasFocus: () => false },
  "behind a dialog": { querySelector: () => ({}) },
})) {
  test(`nobody sees a page that is ${name}`, (t) => {
    const { attention } = load(t, "navigate");
    Object.assign(document, change);
    assert.ok(!attention.isPresent);
  });
}
