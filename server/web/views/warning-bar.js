// The bar with the warnings of the user's latest commands, and with the error that belongs above
// the composer while another page covers that.

/** @import { ViewContext } from "../core/app.js" */

import { $ } from "../lib/dom.js";
import { singleLine, truncate } from "../lib/text.js";
import { announce } from "./notifications.js";

const MAX_LENGTH = 10_000;

/** @param {ViewContext} context */
export function installWarningBar({ state, on }) {
  /** @type {Set<string>} One action may take several commands, each with its own warnings. */
  const texts = new Set();
  let error = "";

  function render() {
    const shown = [error, ...texts].filter(Boolean);
    const lines = shown.flatMap((text) => truncate(text, MAX_LENGTH).split("\n"));
    $("#warning").hidden = !shown.length;
    $("#warning p").textContent = lines.map((line) => singleLine(line)).join("\n");
  }

  function clear() {
    texts.clear();
    error = "";
    render();
  }

  on("warning", (text) => {
    texts.add(text);
    render();
  });
  on("failure", (text) => {
    if ($("#conversation .footer").checkVisibility()) return announce(text);
    error = text;
    render();
  });
  on("change", () => {
    if (!error || error === state.error || error === state.draft.error) return;
    error = "";
    render();
  });
  on("accountChanged", clear);
  $("#warning button").onclick = clear;
  // The next change may remove their cause.
  document.addEventListener("submit", clear, { capture: true });
}
