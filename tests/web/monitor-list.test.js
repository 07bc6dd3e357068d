import assert from "node:assert/strict";
import test from "node:test";

import { groupMonitors } from "../../server/web/core/monitor-list.js";
import { describeBars, formatPercent, kindOfBar, spanOf } from "../../server/web/core/uptime.js";

const monitor = (channel, state = "up", fields = {}) => ({ channel, state, ...fields });
const held = (channel, cause) => monitor(channel, "down", { held_by: cause });
const outline = (monitors) =>
  groupMonitors(monitors).map((group) => [
    group.title,
    ...group.monitors.map(({ channel }) => channel),
  ]);

test("faults come first, and the others are grouped by their first token", () => {
  const monitors = [
    monitor("web.node10"),
    monitor("web.node2", "new"),
    monitor("web-old.shop"),
    monitor("backups.db", "late"),
    monitor("backups"),
    monitor("mail", "down"),
    monitor("web.wiki", "down", { maintenance_until: "2030-01-01T00:00:00Z" }),
  ];
  assert.deepEqual(outline(monitors), [
    ["Faults", "mail", "backups.db"],
    ["backups", "backups"],
    ["web", "web.node2", "web.node10", "web.wiki"],
    ["Others", "web-old.shop"],
  ]);
});

test("a cause is on top, followed by what it holds", () => {
  const monitors = [
    held("app", "host"),
    monitor("backup", "down"),
    held("host", "uplink"),
    held("site", "uplink"),
    held("unlisted", "hidden"),
    monitor("uplink", "pending"),
  ];
  assert.deepEqual(outline(monitors), [
    ["Faults", "uplink", "host", "app", "site", "backup", "unlisted"],
  ]);
});

test("faults that hold each other are still listed", () => {
  assert.deepEqual(outline([held("a", "b"), held("b", "a")]), [["Faults", "a", "b"]]);
});

test("a failure is long from a 24th of a bar's time, and outranks maintenance", () => {
  assert.equal(kindOfBar({ up_s: 82_800, down_s: 3600 }), "long");
  assert.equal(kindOfBar({ up_s: 82_801, down_s: 3599, maintenance_s: 1 }), "short");
  assert.equal(kindOfBar({ up_s: 1, maintenance_s: 1 }), "maintenance");
  assert.equal(kindOfBar({ up_s: 1 }), "up");
  assert.equal(kindOfBar({}), "none");
});

test("bars and uptimes are described in words", () => {
  const bars = [{ down_s: 120 }, { down_s: 180, maintenance_s: 7200 }, {}];
  assert.equal(describeBars(bars), "Failed for 5 min, maintenance for 2 h");
  assert.equal(describeBars([{ up_s: 1 }, {}]), "No failure");
  assert.equal(describeBars([{}]), "No data");
  const texts = [100, 99.9, 0, undefined].map((percent) => formatPercent({ percent }));
  assert.deepEqual(texts, ["100 %", "99.90 %", "0.00 %", ""]);
});

test("an unknown span in the URL is the default", () => {
  assert.deepEqual([{ span: "24h" }, { span: "1y" }, {}].map(spanOf), ["24h", "30d", "30d"]);
});
