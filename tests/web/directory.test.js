// Tests for display names, the channel tree and the quick switcher.

import assert from "node:assert/strict";
import { test } from "node:test";
import { describeRetention, partitionChannels, treeLevel } from "../../server/web/core/channels.js";
import { containsSecret } from "../../server/web/core/command-parser.js";
import { createConversation } from "../../server/web/core/conversations.js";
import { findDestinations } from "../../server/web/core/destinations.js";
import { displayName, fullName } from "../../server/web/core/people.js";

const SENSORS = Array.from({ length: 4000 }, (_, n) => `plant.hall.zone${n % 40}.probe${n}`);

const state = {
  user: { name: "ann", account: "ann" },
  people: new Map(
    [
      { name: "ann" },
      { name: "Bob" },
      { name: "ivan", display_name: "Иван Петров" },
      { name: "zm", display_name: "Zoë Müller" },
    ].map((person) => [person.name.toLowerCase(), { online: false, ...person }]),
  ),
  knownNames: { users: ["ann"] },
  conversations: new Map(["ops", "bob"].map((key) => [key, createConversation(key)])),
  availableChannels: [
    { name: "backups" },
    { name: "bob" },
    { name: "leads", private: true },
    { name: "ops" },
    { name: "planning", followers: 2 },
    ...SENSORS.map((name) => ({ name })),
  ],
};

const find = (input) =>
  findDestinations(state, input, []).map(({ type, key, isPrivate }) => {
    if (type === "create") return isPrivate ? "create private" : "create public";
    return key ?? type;
  });

test("connection name cannot pass for a display name", () => {
  assert.deepEqual(
    ["ZM", "Z0e_Muller", "Bob", "stranger"].map((name) => displayName(state, name)),
    ["Zoë Müller", "unverified: Z0e_Muller", "Bob", "stranger"],
  );
  assert.equal(fullName(state, "zm"), "Zoë Müller (zm)");
});

test("switcher prefers offline people to creating a channel", () => {
  assert.deepEqual(find("ivan"), ["@ivan", "create public", "create private"]);
  assert.deepEqual(
    ["zoe muller", "Zoë", "петров", "bob", "#bob", "@stranger"].map((input) => find(input)[0]),
    ["@zm", "@zm", "@ivan", "@Bob", "bob", "@stranger"],
  );
  assert.deepEqual(find("launch"), ["create public", "create private"]);
  assert.deepEqual(find("builds.*"), ["builds.*"]);
});

test("sensor topics do not flood the switcher", () => {
  assert.ok(!find("").some((key) => key.startsWith("plant.")));
  assert.deepEqual(find("plan").slice(0, 5), ["planning", ...SENSORS.slice(0, 3), "browse"]);
  assert.equal(find(SENSORS[3999])[0], SENSORS[3999]);
});

test("people's channels are told from machine traffic", () => {
  const team = (changes) =>
    partitionChannels({ ...state, ...changes }).team.map(({ name }) => name);
  assert.deepEqual(team({}), ["bob", "leads", "ops", "planning"]);
  assert.deepEqual(team({ people: new Map() }), ["backups", "bob", "leads", "ops", "planning"]);
});

test("tree merges single children and sorts numbers", () => {
  const summary = (nodes) => nodes.map(({ label, descendants }) => [label, descendants?.length]);
  assert.deepEqual(summary(treeLevel([...SENSORS, "a.b.c", "plant", "x.y", "x.y.z"], "")), [
    ["a.b.c", undefined],
    ["plant", undefined],
    ["plant.hall", 4000],
    ["x", 2],
  ]);
  assert.deepEqual(summary(treeLevel(SENSORS, "plant.hall")).slice(9, 11), [
    ["zone9", 100],
    ["zone10", 100],
  ]);
});

test("commands with secrets are recognized", () => {
  const secret = ["/route add ops https://a/key", "/LOGIN ann x", "hi\n/auth tk_1", "/signup t"];
  assert.ok([...secret, "/invite delete TOKEN"].every(containsSecret));
  assert.ok(!["/routes", "//route", "see /login"].some(containsSecret));
});

test("a retention is described in words, and compared by each limit", () => {
  for (const [retention, expected] of [
    ["forever/256.0MiB", "forever, up to 256 MiB"],
    ["30days/4.0MiB/10000msgs", "for 30 days, up to 4 MiB or 10,000 messages"],
    ["2months29days2h52m48s", "for 90 days"],
    ["6months/1.5GiB", "for 6 months, up to 1.5 GiB"],
  ]) {
    assert.equal(describeRetention(retention), expected);
  }
});
