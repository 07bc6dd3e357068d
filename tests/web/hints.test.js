// The hints of all forms are in one module, where they can be read as a set.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { test } from "node:test";
import { HINTS } from "../../server/web/views/hints.js";

const VIEWS = new URL("../../server/web/views/", import.meta.url);
const sources = readdirSync(VIEWS, { recursive: true })
  .filter((name) => name.endsWith(".js"))
  .map((name) => ({ name, text: readFileSync(new URL(name, VIEWS), "utf8") }));

test("no view has the text of a hint", () => {
  const literalHint = /(\bhint\(|\b(advice|outside):)\s*["`](?!\$\{HINTS).*/;
  for (const { name, text } of sources) {
    assert.equal(literalHint.exec(text)?.[0], undefined, `move the text in ${name} to hints.js`);
  }
});

test("every hint is used", () => {
  for (const [form, hints] of Object.entries(HINTS)) {
    for (const key of Object.keys(hints)) {
      const use = new RegExp(String.raw`HINTS\.${form}(\.${key}\b|\[)`);
      const isUsed = sources.some(({ text }) => use.test(text));
      assert.ok(isUsed, `${form}.${key}`);
    }
  }
});
