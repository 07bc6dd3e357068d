// Global keyboard shortcuts and their help panel.

/** @import { Actions } from "../core/app.js" */
/** @import { Shell } from "./shell.js" */

import { h } from "../lib/tree.js";

/** @typedef {Pick<Shell, "loginForm" | "memberList" | "search" | "settings" | "signupForm"
 *   | "switcher">} Views */
/**
 * @typedef {object} Shortcut
 * @property {"ctrl" | "alt" | "none"} modifier
 * @property {RegExp} code Matches `KeyboardEvent.code`.
 * @property {string} label
 * @property {string} description
 * @property {(views: Views) => boolean} [applies] If it returns false, the browser gets the keys.
 * @property {(views: Views, actions: Actions, code: string) => void} run
 */

const IS_MAC = /Mac|iPhone|iPad/.test(navigator.platform);
const CTRL = IS_MAC ? "Cmd" : "Ctrl";
const ALT = IS_MAC ? "Cmd Option" : "Alt";

/** @type {Shortcut[]} */
const SHORTCUTS = [
  {
    modifier: "ctrl",
    code: /^KeyK$/,
    label: `${CTRL} K`,
    description: "Go to a conversation, person or page",
    run: ({ switcher }) => switcher.toggle(),
  },
  {
    modifier: "alt",
    code: /^Digit[1-9]$/,
    label: `${ALT} 1…9`,
    description: "Go to a conversation by position",
    run: (_, { navigation }, code) => navigation.openAt(Number(code.at(-1)) - 1),
  },
  {
    modifier: "alt",
    code: /^ArrowUp$/,
    label: `${ALT} ↑`,
    description: "Previous conversation",
    run: (_, { navigation }) => navigation.openAdjacent(-1),
  },
  {
    modifier: "alt",
    code: /^ArrowDown$/,
    label: `${ALT} ↓`,
    description: "Next conversation",
    run: (_, { navigation }) => navigation.openAdjacent(1),
  },
  {
    modifier: "alt",
    code: /^KeyA$/,
    label: `${ALT} A`,
    description: "Next unread conversation, mentions first",
    run: (_, { navigation }) => navigation.openNextUnread(),
  },
  {
    modifier: "alt",
    code: /^KeyN$/,
    label: `${ALT} N`,
    description: "Open the inbox of notifications",
    run: (_, { navigation }) => navigation.navigate("/?inbox"),
  },
  {
    modifier: "ctrl",
    code: /^KeyF$/,
    label: `${CTRL} F`,
    description: "Search; press twice for the browser's search",
    applies: ({ search }) => search.isAvailable && !search.isOpen,
    run: ({ search }) => search.open(),
  },
  {
    modifier: "alt",
    code: /^KeyM$/,
    label: `${ALT} M`,
    description: "Mute or unmute",
    run: (_, { sync }) => sync.toggleMute(),
  },
  {
    modifier: "alt",
    code: /^KeyP$/,
    label: `${ALT} P`,
    description: "Show or hide members",
    run: ({ memberList }) => memberList.toggle(),
  },
  {
    modifier: "alt",
    code: /^KeyE$/,
    label: `${ALT} E`,
    description: "Expand or collapse long messages",
    run: (_, { navigation }) => navigation.toggleExpanded(),
  },
  {
    modifier: "none",
    code: /^F1$/,
    label: "F1",
    description: "Show keyboard shortcuts",
    run: ({ settings }) => settings.open("shortcuts"),
  },
];

/** Keys that the composer and the message list handle. They are listed here only for the help. */
const HELP_ONLY_KEYS = [
  { label: "Enter", description: "Send" },
  { label: "Shift Enter", description: "Insert a line break" },
  { label: "Tab", description: "Complete a command or name" },
  { label: "↑", description: "In an empty box: edit your last message, or recall a command" },
  { label: `${CTRL} ↑`, description: "Recall earlier input" },
  { label: "Esc", description: "Close a popup, or focus the message list" },
  { label: "↑ ↓ Enter", description: "Select a message, then its links and buttons" },
  { label: "E, Delete", description: "Edit or delete the selected message" },
];

/** @param {KeyboardEvent} event */
function modifierOf({ altKey, ctrlKey, metaKey }) {
  if (altKey) return (IS_MAC ? metaKey : !ctrlKey) ? "alt" : "none";
  return (IS_MAC ? metaKey : ctrlKey) ? "ctrl" : "none";
}

/**
 * @param {Actions} actions
 * @param {Views} views
 */
export function installShortcuts(actions, views) {
  addEventListener("keydown", (event) => {
    if (event.shiftKey || views.loginForm.isOpen || views.signupForm.isOpen) return;

    const shortcut = SHORTCUTS.find(
      ({ modifier, code }) => modifier === modifierOf(event) && code.test(event.code),
    );
    if (!shortcut || shortcut.applies?.(views) === false) return;
    event.preventDefault();
    shortcut.run(views, actions, event.code);
  });
}

export function renderShortcutHelp() {
  const rows = [...SHORTCUTS, ...HELP_ONLY_KEYS].map(({ label, description }) =>
    h("div", {}, h("dt", {}, h("kbd", {}, label)), h("dd", {}, description)),
  );
  return h("dl", { class: "shortcuts" }, ...rows);
}
