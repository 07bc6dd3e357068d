// Tests for hostile payloads, headers and links.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  linkify,
  MAX_ELEMENTS,
  parseMarkdown,
  plainText,
  substringPattern,
} from "../../server/web/lib/markdown.js";
import {
  isAllowedActionUrl,
  MAX_PAYLOAD_LENGTH,
  parseUrl,
  sanitize,
  uploadPath,
} from "../../server/web/lib/sanitize.js";
import { escapeControls } from "../../server/web/lib/text.js";

const HUB = "https://hub.example";
const DEEP_JSON = "[".repeat(20_000) + "]".repeat(20_000);
const parseHeaders = (headers) => sanitize({ data: "", headers }).headers;

test("priority accepts names and numbers", () => {
  const values = [undefined, "high", "5", "MIN", "u=1, i", "constructor"];
  assert.deepEqual(
    values.map((priority) => parseHeaders({ priority }).priority),
    [3, 4, 5, 1, 3, 3],
  );
});

test("malformed actions and attachments are dropped", () => {
  for (const json of [
    "[null]",
    "[1]",
    "[[]]",
    "{}",
    "null",
    "{",
    '"x"',
    '[{"action":"constructor"}]',
    DEEP_JSON,
  ]) {
    assert.deepEqual(parseHeaders({ actions: json, attachment: json }), parseHeaders({}));
  }
});

test("mistyped fields fall back to defaults", () => {
  for (const invalid of [null, -1, true, ["script", {}], { toString: 1 }]) {
    const { actions, attachment } = parseHeaders({
      actions: JSON.stringify([
        {
          action: "http",
          url: HUB,
          label: invalid,
          method: invalid,
          body: invalid,
          headers: { a: invalid },
        },
      ]),
      attachment: JSON.stringify({ url: HUB, name: invalid, type: invalid, size: invalid }),
    });
    assert.deepEqual(actions, [
      { type: "http", label: "http", url: new URL(HUB), method: "POST", headers: [], body: "" },
    ]);
    assert.deepEqual(attachment, { url: new URL(HUB), name: "file", isImage: false, size: null });
  }
});

test("binary payload is summarized", () => {
  const displayedData = (data) => sanitize({ data, headers: { encoding: "base64" } }).data;
  assert.deepEqual(["/9j/4A==", "A".repeat(1_200_000), { a: 1 }].map(displayedData), [
    "(binary, 4 B)",
    "(binary, 900 kB)",
    { a: 1 },
  ]);
});

test("only raster images become image URLs", () => {
  const imageOf = (data) => sanitize({ data, headers: { encoding: "base64" } }).headers.image;
  for (const [format, start] of [
    ["png", "\x89PNG\r\n\x1a\n"],
    ["jpeg", "\xff\xd8\xff"],
    ["gif", "GIF89a"],
    ["webp", "RIFF\n\0\0\0WEBP"],
  ]) {
    const data = btoa(start.padEnd(30));
    assert.equal(imageOf(data), `data:image/${format};base64,${data}`);
    assert.equal(imageOf(`${data}#`), null);
    assert.equal(sanitize({ data }).headers.image, null);
  }
  assert.equal(imageOf(btoa('<svg onload="alert(1)"/>')), null);
});

test("payloads and headers are bounded", () => {
  const longText = "a,".repeat(500_000);
  const headers = {
    title: longText,
    tags: longText,
    sequence: longText,
    click: `${HUB}/${longText}`,
  };
  for (const data of [longText, [longText], JSON.parse(DEEP_JSON)])
    assert.ok(JSON.stringify(sanitize({ data, headers })).length < MAX_PAYLOAD_LENGTH + 2000);
});

test("URLs must be HTTP without user info", () => {
  for (const url of [
    "javascript:alert(1)",
    " java\nscript:1",
    "data:text/html,x",
    `blob:${HUB}/1`,
    `${HUB}@evil.example`,
  ]) {
    assert.equal(parseUrl(url), null, url);
  }
});

test("only uploads load without a click", () => {
  const paths = [
    "/file/a1.png?auth=guess",
    "/file/../ops/publish",
    "/file/..%2Fops%2Fpublish",
    "/file/json",
    "/ops/json",
  ];
  assert.deepEqual(
    paths.map((path) => uploadPath(new URL(HUB + path))),
    ["/file/a1.png", null, null, null, null],
  );
});

test("actions cannot target command API", () => {
  for (const path of [
    "/v1/drain",
    "//v1/drain",
    "/%761/drain",
    "/a/..%2Fv1/drain",
    "/%",
    ":8080/ops",
  ]) {
    assert.equal(isAllowedActionUrl(new URL(HUB + path), HUB), false, path);
  }
  assert.ok(isAllowedActionUrl(new URL(`${HUB}/ops`), HUB));
});

test("link label cannot impersonate another host", () => {
  assert.deepEqual(parseMarkdown(`[${HUB}](https://evil.example)`)[0][2].slice(2), [
    HUB,
    ["span", { class: "host" }, " (evil.example)"],
  ]);
  assert.match(linkify("https://\u0430pple.example")[0].at(-1).at(-1), /\(xn--/);
  const shown = (label) => plainText(`[${label}](https://evil.example/x)`, { isMarkdown: true });
  for (const label of [
    "Dashboard",
    "bank.example",
    "evil.example.bank.example",
    "a https://evil.example",
  ]) {
    assert.equal(shown(label), `${label} (evil.example)`);
  }
  assert.equal(shown("evil.example/x"), "evil.example/x");
});

test("stacked combining marks are shortened, emoji preserved", () => {
  assert.equal(escapeControls(`a${"\u0301\r".repeat(1000)}`).length, 9);
  assert.equal(escapeControls("👩‍👩‍👧 ❤️‍🔥"), "👩‍👩‍👧 ❤️‍🔥");
});

test("formatting is bounded in time and element count", () => {
  const countElements = (tree) =>
    tree.filter(Array.isArray).reduce((sum, node) => sum + 1 + countElements(node), 0);
  const fragments = [
    `http://${".".repeat(1990)}x `,
    `-${" ".repeat(60_000)}\u2028x\u2028`,
    "[",
    "`a`",
    "- a\n",
    "a ",
    "http://a ",
    "a\n",
  ];
  for (const fragment of fragments) {
    const start = process.cpuUsage();
    for (const format of [linkify, parseMarkdown])
      assert.ok(
        countElements(
          format(fragment.repeat(MAX_PAYLOAD_LENGTH / fragment.length), substringPattern("a")),
        ) <= MAX_ELEMENTS,
      );
    // Measure CPU time, which is independent of the machine's load. A linear scan takes
    // milliseconds, whereas backtracking takes minutes.
    assert.ok(process.cpuUsage(start).user < 2e6, fragment.slice(0, 20));
  }
});
