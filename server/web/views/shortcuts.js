// The keys of the whole page, in one table that also makes the help. Those of the box and the messages are where they work.

import { el } from "../lib/dom.js";

const isMac = /Mac|iPhone|iPad/.test(navigator.platform);
const [CTRL, ALT] = isMac ? ["Cmd", "Cmd Option"] : ["Ctrl", "Alt"];

/** Modifiers, the key's code, what it does, and how it is written. */
const KEYS = [
  ["ctrl", "KeyK", (app) => app.switcher.open(), `${CTRL} K`, "go to a conversation, person or page"],
  ["alt", /^Digit([1-9])$/, (app, n) => app.nth(Number(n)), `${ALT} 1…9`, "go to the conversation at that place"],
  ["alt", "ArrowUp", (app) => app.step(-1), `${ALT} ↑`, "go to the conversation above"],
  ["alt", "ArrowDown", (app) => app.step(1), `${ALT} ↓`, "go to the conversation below"],
  ["alt", "KeyA", (app) => app.nextUnread(), `${ALT} A`, "go to the next unread one, mentions first"],
  ["ctrl", "KeyF", (app) => app.search.open(), `${CTRL} F`, "search here; again: the browser's own search"],
  ["alt", "KeyM", (app) => app.mute(), `${ALT} M`, "mute, or unmute"],
  ["alt", "KeyP", (app) => app.showPeople(), `${ALT} P`, "show the people, or hide them"],
  ["alt", "KeyE", (app) => app.unfold(), `${ALT} E`, "unfold long messages, or fold them"],
  ["", "F1", (app) => app.settings.open("keys"), "F1", "show the keys"],
];

const OTHERS = [
  ["Enter", "send"],
  ["Shift Enter", "start another line"],
  ["Tab", "complete a command or a name"],
  ["↑", "in the empty box: what was sent before"],
  ["Esc", "close what is open; from the box, go to the messages"],
  ["↑ ↓ Enter", "on messages: choose one, then what can be done with it"],
];

export function listen(app) {
  addEventListener("keydown", (event) => {
    const isCtrl = isMac ? event.metaKey && !event.altKey : event.ctrlKey && !event.altKey;
    const isAlt = event.altKey && (isMac ? event.metaKey : !event.ctrlKey);
    const held = isCtrl ? "ctrl" : isAlt ? "alt" : "";
    for (const [modifier, code, run] of KEYS) {
      const found = event.code.match(code);
      if (held !== modifier || found?.[0] !== event.code || event.shiftKey || app.door.isOpen) continue;
      if (code === "KeyF" && app.search.isOpen) return;
      event.preventDefault();
      return run(app, found[1]);
    }
  });
}

export function help() {
  const all = [...KEYS.map(([, , , keys, does]) => [keys, does]), ...OTHERS];
  return el("dl", { class: "keys" }, ...all.map(([keys, does]) => ["div", {}, ["dt", {}, ["kbd", {}, keys]], ["dd", {}, does]]));
}
