// Tests for the addresses, names and devices of monitors.

import assert from "node:assert/strict";
import { test } from "node:test";
import { channelForAddress, meaningsOf, schemeOf } from "../../server/web/core/addresses.js";
import { channelOfTopic, groupsOf, tallyDevices } from "../../server/web/core/monitors.js";
import { argumentsOf, draftOf } from "../../server/web/views/delivery/monitor-draft.js";

test("only a public name without a port is taken for HTTPS", () => {
  const cases = {
    "shop.example.org": "https",
    "bücher.example/a:1?b=http://c": "https",
    "example.org:8080": "http https tcp",
    "192.168.1.5:8080": "http https tcp",
    "192.168.1.5": "http https ping",
    "nas.local": "http https ping",
    "nas:8080/health": "http https",
    "db:5432": "http https tcp",
    "dns:53": "http https tcp",
    "[fd00::1]:22": "http https tcp",
    "dns:example.org": "dns",
    "TCP://db:5432": "tcp",
  };
  for (const [text, schemes] of Object.entries(cases)) {
    assert.equal(meaningsOf(text).map(schemeOf).join(" "), schemes, text);
  }
  assert.equal(meaningsOf("fd00::1").at(-1), "ping://[fd00::1]");
});

test("addresses, topics and groups get their names", () => {
  assert.equal(channelForAddress("https://www.example.org/a"), "web.example-org");
  assert.equal(channelForAddress("tcp://10.0.0.2:22"), "hosts.10-0-0-2");
  assert.equal(channelForAddress("dns:example.org"), "dns.example-org");
  assert.equal(channelForAddress("dns://10.0.0.1/example.org?type=MX"), "dns.example-org-mx");
  assert.equal(channelOfTopic("v1.2/+/#"), "v1%2E2.*.>");
  assert.deepEqual(groupsOf(["tele.a.LWT", "tele.b.LWT", "ops"]), [
    { pattern: "tele.*.LWT", count: 2 },
  ]);
});

test("options that the form hides for an address are not sent", () => {
  const draft = { ...draftOf("address"), headers: "Key: secret", isInsecure: true };
  const sent = (address) => {
    const { header, insecure } = argumentsOf({ ...draft, address });
    return [header, insecure];
  };
  assert.deepEqual(sent("example.org"), [["Key: secret"], true]);
  assert.deepEqual(sent("dns:example.org"), [[], false]);
});

test("count of devices is partial only where their list is cut off", () => {
  const bad = { conditions: [{ holds: false }] };
  const weak = { conditions: [{ holds: true }, { holds: false, is_warning: true }] };
  const tally = (devices, device_count) =>
    tallyDevices({ devices, device_count }).map(Object.values);
  assert.deepEqual(tally([bad, { conditions: [{}] }], 50), [
    ["bad", 1, false],
    ["unknown", 1, false],
  ]);
  const full = [bad, ...Array(19).fill(weak)];
  assert.deepEqual(tally(full, 50), [
    ["bad", 1, false],
    ["warn", 19, true],
  ]);
  assert.deepEqual(tally(full, 20).at(-1), ["warn", 19, false]);
});
