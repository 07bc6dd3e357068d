// What people read: durations, sizes, names, text of others, Markdown.

import assert from "node:assert/strict";
import { test } from "node:test";
import { signs } from "../../server/web/lib/emoji.js";
import { anywhere, isMarkdown, markdown, marked, plain, word } from "../../server/web/lib/markdown.js";
import { bytes, count, duration, fit, split, visible, hasNameCharacters } from "../../server/web/lib/text.js";

const link = (url, text = url) => ["a", { href: url, target: "_blank", rel: "noopener noreferrer" }, text];

test("durations have the largest unit that fits", () => {
  assert.deepEqual([0, 7, 59, 100, 2880, 10_800, 3_542_400].map(duration), ["0 s", "7 s", "59 s", "2 min", "48 min", "3 h", "41 d"]);
});

test("sizes and counts", () => {
  assert.deepEqual([0, 999, 2_400_000].map(bytes), ["0 B", "999 B", "2.4 MB"]);
  assert.equal(count(1, "person", "people"), "1 person");
  assert.equal(count(4030, "test"), "4,030 tests");
});

test("a name's last word stands out", () => {
  assert.deepEqual(split("alerts.disk"), ["alerts.", "disk"]);
  assert.deepEqual(split("ops"), ["", "ops"]);
});

test("a few letters in order find a name, the start of a word first", () => {
  assert.deepEqual(["disk", "isk", "adk", "xyz"].map((typed) => fit("alerts.disk", typed)), [0, 1, 2, -1]);
});

test("text of others cannot hide or turn what is around it", () => {
  assert.equal(visible("a\u202eb\x1b[31m\u0000\tc\r\nd"), "a\\u{202e}b\\u{1b}[31m\\u{0}\tc\nd");
});

test("addresses become links, without the full stop of their sentence", () => {
  assert.deepEqual(plain("see https://a.example/x?y=1."), ["see ", link("https://a.example/x?y=1"), "."]);
  assert.deepEqual(plain("(https://a.example/b)"), ["(", link("https://a.example/b"), ")"]);
  assert.deepEqual(plain("https://a.example/b_(c)"), [link("https://a.example/b_(c)")]);
  assert.deepEqual(plain("javascript:alert(1)"), ["javascript:alert(1)"]);
});

test("the reader's name is marked where it stands alone", () => {
  assert.deepEqual(marked("Bob: bobbin, bob", word("bob")), [["mark", {}, "Bob"], ": bobbin, ", ["mark", {}, "bob"]]);
  assert.deepEqual(marked("a [x] b", word("[x]")), ["a ", ["mark", {}, "[x]"], " b"]);
  assert.deepEqual(marked("bobbin", anywhere("BIN")), ["bob", ["mark", {}, "bin"]]);
});

test("Markdown becomes a tree of known elements", () => {
  assert.deepEqual(markdown("Then, in **this** order:\n1. `deploy`\n2. [more](https://a.example)"), [
    ["p", {}, "Then, in ", ["b", {}, "this"], " order:"],
    ["ol", { start: "1" }, ["li", {}, ["code", {}, "deploy"]], ["li", {}, link("https://a.example", "more")]],
  ]);
  assert.deepEqual(markdown("```\n<b>&\n```\n> so"), [["pre", {}, "<b>&"], ["blockquote", {}, "so"]]);
  assert.deepEqual(markdown("[x](javascript:alert(1))"), [["p", {}, "[x](javascript:alert(1))"]]);
});

test("only text that means something else as Markdown is sent as such", () => {
  assert.deepEqual(["2 * 3 * 4", "snake_case_name", "see https://a.example", "`x`", "- a", "[a](https://a.example)"].map(isMarkdown),
    [false, false, false, true, true, true]);
});

test("no text takes for ever", { timeout: 60_000 }, () => {
  for (const sign of ["*a ", "**a **a", "[a](", "`", "_a", "~~a", "https://a.example/).", "> ", "```\n", "1. x\n"]) markdown(sign.repeat(65_536 / sign.length));
});

test("tags that are names of emoji are shown as such, and others stay words", () => {
  assert.deepEqual(signs("warning, ci,+1"), ["⚠️ 👍 ", ["ci"]]);
  assert.deepEqual(signs("constructor, Warning"), ["", ["constructor", "Warning"]]);
  assert.deepEqual(signs(undefined), ["", []]);
});

test("a name is found as it is spelled and as it is decoded", () => {
  const name = "zigbee2mqtt.Датчик №2%2C спальня.%FF";
  assert.deepEqual(["датчик №2, сп", "датчик №2%2c", "датчик;"].map((typed) => fit(name, typed)), [0, 0, -1]);
  assert.deepEqual([name, "alerts.>", "a-b_c", "датчик №2, сп", "a?", ""].map(hasNameCharacters), [true, true, true, false, false, false]);
});
