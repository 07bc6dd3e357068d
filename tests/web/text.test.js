// Tests for formatting, text matching, Markdown and emoji.

import assert from "node:assert/strict";
import { test } from "node:test";
import { parseTags } from "../../server/web/lib/emoji.js";
import { formatBytes, formatDuration, pluralize } from "../../server/web/lib/format.js";
import {
  containsMarkdown,
  hashNames,
  highlight,
  linkChannels,
  linkify,
  mentionPattern,
  parseMarkdown,
  plainText,
  substringPattern,
} from "../../server/web/lib/markdown.js";
import {
  applyCarriageReturns,
  escapeControls,
  hasOnlyNameCharacters,
  matchRank,
  singleLine,
  splitLastToken,
} from "../../server/web/lib/text.js";

const link = (url, text = url) => [
  "a",
  { href: url, target: "_blank", rel: "noopener noreferrer" },
  text,
];

const marker = (text) => ["span", { class: "marker" }, text];
const textOf = (node) => (typeof node === "string" ? node : node.slice(2).map(textOf).join(""));

test("durations use largest fitting unit", () => {
  assert.deepEqual([0, 7, 59, 100, 2880, 10_800, 3_542_400].map(formatDuration), [
    "0 s",
    "7 s",
    "59 s",
    "2 min",
    "48 min",
    "3 h",
    "41 d",
  ]);
});

test("sizes and counts are formatted", () => {
  assert.deepEqual([0, 999, 2_400_000].map(formatBytes), ["0 B", "999 B", "2.4 MB"]);
  assert.equal(pluralize(1, "person", "people"), "1 person");
  assert.equal(pluralize(4030, "test"), "4,030 tests");
});

test("names split before last token", () => {
  assert.deepEqual(splitLastToken("alerts.disk"), ["alerts.", "disk"]);
  assert.deepEqual(splitLastToken("ops"), ["", "ops"]);
});

test("fuzzy matching ranks word starts first", () => {
  assert.deepEqual(
    ["disk", "isk", "adk", "xyz"].map((query) => matchRank("alerts.disk", query)),
    [0, 1, 2, -1],
  );
});

test("control characters are escaped", () => {
  assert.equal(
    escapeControls("a\u202eb\x1b[31m\u0000\tc\r\nd"),
    "a\\u{202e}b\\u{1b}[31m\\u{0}\tc\nd",
  );
});

test("URLs become links without trailing punctuation", () => {
  assert.deepEqual(linkify("see https://a.example/x?y=1."), [
    "see ",
    link("https://a.example/x?y=1"),
    ".",
  ]);
  assert.deepEqual(linkify("(https://a.example/b)"), ["(", link("https://a.example/b"), ")"]);
  assert.deepEqual(linkify("https://a.example/b_(c)"), [link("https://a.example/b_(c)")]);
  assert.deepEqual(linkify("javascript:alert(1)"), ["javascript:alert(1)"]);
});

test("a carriage return keeps the last part of its line", () => {
  assert.equal(applyCarriageReturns("10%\r50%\r100%\r\r\n\r\ndone\r"), "100%\n\ndone");
});

test("highlighting matches mentions or substrings", () => {
  const marked = (text, name = "bob") =>
    linkify(text, mentionPattern(name, text))
      .map((node) => (node[0] === "mark" ? `<${node[2]}>` : textOf(node)))
      .join("");
  assert.equal(marked("Bob: for bob, [@bob] @bob."), "<Bob>: for bob, [@<bob>] @<bob>.");
  assert.equal(marked("bob, a@bob @bobbin @bob.x bob: x"), "bob, a@bob @bobbin @bob.x bob: x");
  assert.equal(marked("[x] @[x] b", "[x]"), "[x] @<[x]> b");
  assert.deepEqual(highlight("bobbin", substringPattern("BIN")), ["bob", ["mark", {}, "bin"]]);
});

test("highlighting follows the syntax of a search", () => {
  for (const [query, expected] of [
    ['"disk full"', "disk <Disk: full> full"],
    ["“disk full” a", "<disk full>, <a> disk"],
    ['"disk full', "<full> <disk>"],
    ["conn*", "<connection> lost"],
    ["db*.example.org", "<db12.example.org>"],
    ["**10.0.0.1**", "<10.0.0.1> 10.0.0.15"],
    ['"disk full"', "<disk ⚠️ full>"],
    [`"${"a a* ".repeat(20)}b"`, "a\u0301\u0301\u0301 ".repeat(40)],
    ["10.0.0.1", "110.0.0.1 <10.0.0.1> 10.0.0.15 10a0b0c1"],
    ["(f(x)-[y]\\z),", "<f(x)-[y]\\z>"],
    ["درس", "<دَرَسَ>"],
    ['"" *', "a * b"],
  ]) {
    const parts = highlight(expected.replace(/[<>]/g, ""), substringPattern(query));
    const marked = parts.map((part) => (Array.isArray(part) ? `<${part[2]}>` : part));
    assert.equal(marked.join(""), expected);
  }
});

test("Markdown parses to known elements only", () => {
  assert.deepEqual(
    parseMarkdown("Then, in **this** order:\n1. `deploy`\n2. [more](https://a.example)"),
    [
      ["p", {}, "Then, in ", ["b", {}, "this"], " order:"],
      [
        "ol",
        {},
        ["li", {}, marker("1. "), ["code", {}, "deploy"]],
        [
          "li",
          {},
          marker("2. "),
          [...link("https://a.example", "more"), ["span", { class: "host" }, " (a.example)"]],
        ],
      ],
    ],
  );
  assert.deepEqual(parseMarkdown("```\n<b>&\n```\n> so"), [
    ["pre", {}, "<b>&"],
    ["blockquote", {}, marker(">"), " so"],
  ]);
  assert.deepEqual(parseMarkdown("[x](javascript:alert(1))"), [
    ["p", {}, "[x](javascript:alert(1))"],
  ]);
});

test("a program's Markdown loses its markers, and a person's keeps them", () => {
  const text = "## Done\n- **a** _b_ `c\\_d` e\\_f\n2. ![graph](https://a.example/g)\n> so";
  assert.equal(
    plainText(text, { isMarkdown: true, isTyped: false }),
    "Done\n• a b c\\_d e_f\n2. graph (a.example)\nso",
  );
  assert.equal(plainText("rm *cache*", { isMarkdown: true, isTyped: true }), "rm *cache*");
  assert.equal(plainText(text, { isMarkdown: false, isTyped: false }), text);
});

test("Markdown is detected only when formatting applies", () => {
  assert.deepEqual(
    [
      "2 * 3 * 4",
      "snake_case_name",
      "see https://a.example",
      "`x`",
      "- a",
      "[a](https://a.example)",
    ].map(containsMarkdown),
    [false, false, false, true, true, true],
  );
});

test("Markdown keeps every character of commands and code", () => {
  for (const text of [
    "rm -rf /var/*/tmp/*.log",
    "a*b*c, 2 * 3 * 4 and 2**3**4",
    "__init__.py, _private_ and _x_.py",
    "rm *cache* *.a b*",
    "ls **/a/** src/**/*.js **.js**",
    "f(*args, **kwargs) + g(**a, **b)",
    "now=`date` ~~/a ~/b~~",
    "```rm -rf /```",
    "```reboot",
    "* * * * * backup",
    "- 5 degrees",
    "+ added",
    "  7) seventh",
    "# comment",
    "> out.txt",
    ">>> 1 + 1",
  ]) {
    assert.equal(parseMarkdown(text).map(textOf).join("\n"), text);
  }
  const formatted = parseMarkdown(
    "**Note:** run `a *b* c` (~~now~~), not /a/*/b/*. 这是**重要**的",
  );
  assert.equal(textOf(formatted[0]), "Note: run a *b* c (now), not /a/*/b/*. 这是重要的");
  assert.equal(containsMarkdown("rm *cache*"), false);
});

test("ANSI colors become classes and other sequences are removed", () => {
  const runs = (text) => linkify(text).map(([, props, content]) => [props.class, content]);
  assert.deepEqual(runs("\x1b[2K\x1b[1;31mFAIL\x1b[22m a\x1b[m b\x1b[30;42mOK\x1b[0;8m!"), [
    ["ansi-red ansi-bold", "FAIL"],
    ["ansi-red", " a"],
    ["", " b"],
    ["ansi-green ansi-filled", "OK"],
    ["", "!"],
  ]);
  assert.deepEqual(runs("\x1b[38;5;21ma\x1b[38;2;250;200;0;4mb\x1b[0;38:2::9:9:9mc\x1b[3"), [
    ["ansi-blue", "a"],
    ["ansi-yellow ansi-underline", "b"],
    ["ansi-gray", "c"],
  ]);
  assert.equal(singleLine("\x1b]8;;http://a\x1b\\link\x1b]8;;\x07\x1b(B\x1b[?25l."), "link.");
  assert.equal(singleLine("get\r\n1%\r\x1b[32m99%\r\x1b[0m\ndone"), "get 99% done");
  assert.deepEqual(linkify("\x1b[31ma\x1b[32mb".repeat(1000)), ["ab".repeat(1000)]);
});

test("pathological Markdown terminates", { timeout: 60_000 }, () => {
  for (const fragment of [
    "*a ",
    "**a **a",
    "[a](",
    "`",
    "_a",
    "~~a",
    "https://a.example/).",
    "> ",
    "```\n",
    "1. x\n",
  ])
    parseMarkdown(fragment.repeat(65_536 / fragment.length));
});

test("emoji short codes are separated from other tags", () => {
  assert.deepEqual(parseTags("warning, ci,+1"), { emoji: "⚠️ 👍 ", tags: ["ci"] });
  assert.deepEqual(parseTags("constructor, Warning"), {
    emoji: "",
    tags: ["constructor", "Warning"],
  });
  assert.deepEqual(parseTags(undefined), { emoji: "", tags: [] });
});

test("names match in encoded and decoded form", () => {
  const name = "zigbee2mqtt.Датчик №2%2C спальня.%FF";
  assert.deepEqual(
    ["датчик №2, сп", "датчик №2%2c", "датчик;"].map((query) => matchRank(name, query)),
    [0, 0, -1],
  );
  assert.deepEqual(
    [name, "alerts.>", "a-b_c", "датчик №2, сп", "a?", ""].map(hasOnlyNameCharacters),
    [true, true, true, false, false, false],
  );
});

test("#name links to a known channel, except in code and URLs", () => {
  const urls = new Map([["ops", "/ops"]]);
  const ops = ["a", { href: "/ops" }, "#ops"];
  const parse = (text) => linkChannels(parseMarkdown(text), urls);
  assert.deepEqual(parse("see #ops."), [["p", {}, "see ", ops, "."]]);
  assert.deepEqual(parse("**#ops**"), [["p", {}, ["b", {}, ops]]]);
  for (const text of [
    "`#ops`",
    "```\n#ops\n```",
    "https://a.example/#ops",
    "a#ops",
    "#ops.eu #1",
  ]) {
    assert.doesNotMatch(JSON.stringify(parse(text)), /"\/ops"/, text);
  }
  assert.deepEqual(hashNames("(#ops.eu), #büro-2! # x"), ["ops.eu", "büro-2"]);
});
