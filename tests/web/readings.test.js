// Tests for the readings of a channel, and the geometry of their chart.

import assert from "node:assert/strict";
import { test } from "node:test";
import { COLUMNS, linesOf, valueTicks } from "../../server/web/core/plot.js";
import {
  fieldsOf,
  latestValues,
  MAX_MESSAGES,
  mainField,
  Readings,
  toNumber,
} from "../../server/web/core/readings.js";

const MINUTE = 60_000;
const id = (n) => String(n).padStart(12, "0");
const message = (n, data, more) => ({
  id: id(n),
  from: "sensor",
  at: new Date(n * MINUTE).toISOString(),
  data,
  ...more,
});
const sequence = (length, create) => Array.from({ length }, (_, index) => create(index));
const points = (...pairs) => pairs.map(([minute, value]) => ({ at: minute * MINUTE, value }));
const period = (start, end) => ({ start: start * MINUTE, end: end * MINUTE });

/** Returns readings that are loaded from an array, as the hub would page through it. */
const readingsOf = (history) =>
  new Readings(async ({ limit, since = "", before = "z" }) => {
    const matching = history.filter((it) => it.id > since && it.id < before);
    const messages = matching.slice(-limit);
    return { messages, older: matching.length > limit ? messages[0].id : undefined };
  });

test("fields are found in plain values, and in nested JSON that may be text", () => {
  assert.deepEqual([...fieldsOf("-17.9")], [["", "-17.9"]]);
  assert.deepEqual([...fieldsOf("{broken")], [["", "{broken"]]);
  const tasmota = '{"ENERGY":{"Power":[4,"7"]},"on":true,"none":null}';
  assert.deepEqual(Object.fromEntries(fieldsOf(tasmota)), {
    "ENERGY.Power.0": "4",
    "ENERGY.Power.1": "7",
    "ENERGY.Power": "[…]",
    on: "true",
  });
  assert.equal(mainField(["battery", "linkquality", "humidity"]), "humidity");
});

test("numbers are read as devices write them", () => {
  const cases = {
    "21.5 °C": 21.5,
    "87%": 87,
    "-3,5": -3.5,
    "0,125": 0.125,
    "12 µg/m³": 12,
    "1e3": 1000,
  };
  for (const [text, number] of Object.entries(cases)) assert.equal(toNumber(text), number, text);
  for (const text of [
    "1,234",
    "1,234 W",
    "1,234.5",
    "12:30",
    "2026-05-04",
    "3 files were copied",
  ]) {
    assert.ok(Number.isNaN(toNumber(text)), text);
  }
  assert.deepEqual([...fieldsOf("21.5\0")], [["", "21.5"]]);
  const broken = '{"a":nan,"b":,"c":21,5,"d":"x:1,","e":[nan,4],"f": {"g": 5}}\0';
  assert.deepEqual(
    [...fieldsOf(broken).values()],
    ["nan", "", "21,5", "x:1,", "nan", "4", "[…]", "5"],
  );
});

test("placeholder does not hide the latest usable value", () => {
  const history = [message(1, { a: 20 }), message(2, { a: "unavailable", b: "nan" })];
  assert.deepEqual(Object.fromEntries(latestValues(history)), { a: "20", b: "" });
});

test("hostile payloads have few fields and no odd numbers", () => {
  assert.equal(fieldsOf(sequence(10_000, Number)).size, 64);
  assert.equal(fieldsOf(`${"[".repeat(5000)}1${"]".repeat(5000)}`).size, 7);
  for (const text of ["", " ", "0x10", "Infinity", "1e999", "1.2.3", "unavailable"]) {
    assert.ok(Number.isNaN(toNumber(text)), text);
  }
});

test("chat and alerts are no readings, and a failed check has no response time", async () => {
  const history = [
    message(1, "20"),
    message(2, "21", { headers: { typed: "true" } }),
    message(3, "22", { headers: { alert: "open" } }),
    message(4, { ok: false, ms: 1 }, { from: "$hub", headers: { heartbeat: "probe" } }),
  ];
  const readings = readingsOf(history);
  await readings.load(0);
  assert.deepEqual(Object.fromEntries(readings.series), {
    "": points([1, 20]),
    ms: points([4, Number.NaN]),
  });
  assert.ok(readings.isProbe);
  assert.equal(latestValues(history).get(""), "20");
});

test("history is read back only as far as needed, and up to a limit", async () => {
  const history = sequence(15_000, (n) => message(n, n));
  const readings = readingsOf(history);
  await readings.load(13_500 * MINUTE);
  assert.equal(readings.oldestAt, 13_000 * MINUTE);

  history.push(message(15_000, 15_000));
  await readings.load(0);
  const values = readings.series.get("").map(({ value }) => value);
  assert.deepEqual(
    values,
    sequence(MAX_MESSAGES, (n) => 15_001 - MAX_MESSAGES + n),
  );
  assert.ok(readings.hasOlder && readings.isFull);
});

test("messages that an update has skipped leave no hole", async () => {
  const history = sequence(10, (n) => message(n, n));
  const readings = readingsOf(history);
  await readings.load(0);
  history.push(...sequence(2500, (n) => message(10 + n, n)));
  await readings.load(0);
  assert.equal(readings.series.get("").length, history.length);
});

test("line breaks at a long pause and at a failure", () => {
  const minutes = [...sequence(20, Number), 40, 41, 42, 43];
  const series = points(...minutes.map((minute) => [minute, minute === 42 ? Number.NaN : 1]));
  assert.deepEqual(
    linesOf(series, period(0, 60)).map(({ length }) => length),
    [20, 2, 1],
  );
});

test("single reading is a line of one point", () => {
  assert.deepEqual(linesOf(points([5, 1]), period(0, 60)), [points([5, 1])]);
});

test("dense line keeps its spikes and its newest point", () => {
  const series = points(...sequence(10_000, (n) => [n, n === 4321 ? 99 : n % 3]));
  const [line, ...others] = linesOf(series, period(0, 10_000));
  assert.ok(!others.length && line.length <= 2 * COLUMNS + 3);
  assert.ok(line.includes(series[4321]) && line.at(-1) === series.at(-1));
});

test("ticks are round, and enclose the values", () => {
  assert.deepEqual(valueTicks([-19.5, -4]), [-20, -15, -10, -5, 0]);
  assert.deepEqual(valueTicks([0.1, 0.32]), [0.1, 0.15, 0.2, 0.25, 0.3, 0.35]);
  assert.deepEqual(valueTicks([0]), [-1, -0.5, 0, 0.5, 1]);
});
