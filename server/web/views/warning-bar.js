// The bar with the warnings of the user's latest commands.

/** @import { ViewContext } from "../core/app.js" */

import { $ } from "../lib/dom.js";
import { singleLine, truncate } from "../lib/text.js";

const MAX_LENGTH = 10_000;

/** @param {ViewContext} context */
export function installWarningBar({ on }) {
  /** @type {Set<string>} One action may take several commands, each with its own warnings. */
  const texts = new Set();

  function render() {
    const lines = [...texts].flatMap((text) => truncate(text, MAX_LENGTH).split("\n"));
    $("#warning").hidden = !texts.size;
    $("#warning p").textContent = lines.map((line) => singleLine(line)).join("\n");
  }

  function clear() {
    texts.clear();
    render();
  }

  on("warning", (text) => {
    texts.add(text);
    render();
  });
  on("accountChanged", clear);
  $("#warning button").onclick = clear;
  // The next change may remove their cause.
  document.addEventListener("submit", clear, { capture: true });
}
