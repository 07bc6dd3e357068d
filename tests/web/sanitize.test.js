// Hostile payloads, headers and links.

import assert from "node:assert/strict";
import { test } from "node:test";
import { MAX_ELEMENTS, markdown, plain, word } from "../../server/web/lib/markdown.js";
import { MAX_TEXT, isActionTarget, parseUrl, sanitize, uploadPath } from "../../server/web/lib/sanitize.js";
import { visible } from "../../server/web/lib/text.js";

const HUB = "https://hub.example";
const DEEP = "[".repeat(20_000) + "]".repeat(20_000);
const parsed = (headers) => sanitize({ data: "", headers }).headers;

test("priorities are words or numbers", () => {
  const words = [undefined, "high", "5", "MIN", "u=1, i", "constructor"];
  assert.deepEqual(words.map((priority) => parsed({ priority }).priority), [3, 4, 5, 1, 3, 3]);
});

test("malformed actions and attachments are dropped", () => {
  for (const json of ["[null]", "[1]", "[[]]", "{}", "null", "{", '"x"', '[{"action":"constructor"}]', DEEP]) {
    assert.deepEqual(parsed({ actions: json, attachment: json }), parsed({}));
  }
});

test("fields of the wrong type get their defaults", () => {
  for (const bad of [null, -1, true, ["script", {}], { toString: 1 }]) {
    const { actions, attachment } = parsed({
      actions: JSON.stringify([{ action: "http", url: HUB, label: bad, method: bad, body: bad, headers: { a: bad } }]),
      attachment: JSON.stringify({ url: HUB, name: bad, type: bad, size: bad }),
    });
    assert.deepEqual(actions, [{ type: "http", label: "http", url: new URL(HUB), method: "POST", headers: [], body: "" }]);
    assert.deepEqual(attachment, { url: new URL(HUB), name: "file", isImage: false, size: null });
  }
});

test("a binary payload is summarized", () => {
  const shown = (data) => sanitize({ data, headers: { encoding: "base64" } }).data;
  assert.deepEqual(["/9j/4A==", "A".repeat(1_200_000), { a: 1 }].map(shown), ["(binary, 4 B)", "(binary, 900 kB)", { a: 1 }]);
});

test("payloads and headers are bounded", () => {
  const long = "a,".repeat(500_000);
  const headers = { title: long, tags: long, sequence: long, click: `${HUB}/${long}` };
  for (const data of [long, [long], JSON.parse(DEEP)]) assert.ok(JSON.stringify(sanitize({ data, headers })).length < MAX_TEXT + 2000);
});

test("URLs are HTTP without user info", () => {
  for (const url of ["javascript:alert(1)", " java\nscript:1", "data:text/html,x", `blob:${HUB}/1`, `${HUB}@evil.example`]) {
    assert.equal(parseUrl(url), null, url);
  }
});

test("only uploads are loaded without a click", () => {
  const paths = ["/file/a1.png?auth=guess", "/file/../ops/publish", "/file/..%2Fops%2Fpublish", "/file/json", "/ops/json"];
  assert.deepEqual(paths.map((path) => uploadPath(new URL(HUB + path))), ["/file/a1.png", null, null, null, null]);
});

test("no spelling of a command is an action target", () => {
  for (const rest of ["/v1/drain", "//v1/drain", "/%761/drain", "/a/..%2Fv1/drain", "/%", ":8080/ops"]) {
    assert.equal(isActionTarget(new URL(HUB + rest), HUB), false, rest);
  }
  assert.ok(isActionTarget(new URL(`${HUB}/ops`), HUB));
});

test("a label cannot pose as the URL of another host", () => {
  assert.deepEqual(markdown(`[${HUB}](https://evil.example)`)[0][2].slice(2), [HUB, " (evil.example)"]);
  assert.match(plain("https://\u0430pple.example")[0].at(-1), /\(xn--/);
});

test("stacks of combining marks are shortened, and emoji stay intact", () => {
  assert.equal(visible(`a${"\u0301\r".repeat(1000)}`).length, 9);
  assert.equal(visible("👩‍👩‍👧 ❤️‍🔥"), "👩‍👩‍👧 ❤️‍🔥");
});

test("formatting takes bounded time and produces a bounded tree", () => {
  const elements = (tree) => tree.filter(Array.isArray).reduce((sum, node) => sum + 1 + elements(node), 0);
  const units = [`http://${".".repeat(1990)}x `, `-${" ".repeat(60_000)}\u2028x\u2028`, "[", "`a`", "- a\n", "a ", "http://a ", "a\n"];
  for (const unit of units) {
    const before = process.cpuUsage();
    for (const format of [plain, markdown]) assert.ok(elements(format(unit.repeat(MAX_TEXT / unit.length), word("a"))) <= MAX_ELEMENTS);
    // CPU time does not depend on load. Linear scans take milliseconds; backtracking takes minutes.
    assert.ok(process.cpuUsage(before).user < 2e6, unit.slice(0, 20));
  }
});
