// What the composer needs to know about slash commands such as `/topic ops Release day`. The hub
// parses them, with its command `parse`.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { HelpRow } from "./protocol.js" */

/** @typedef {DeepReadonly<HelpRow>} Spec */

/** Commands that apply to the current channel unless the user names another one with `#`. */
const CHANNEL_COMMANDS = ["who", "members", "topic", "history"];

/** @param {string} word */
export const unquote = (word) => word.replace(/^"([^"]+)"$/, "$1");

/**
 * Wraps a name in double quotes if it contains a space.
 * @param {string} name
 */
export const quote = (name) => (name.includes(" ") ? `"${name}"` : name);

/**
 * Escapes a message for the composer, so that submitting it cannot run a command.
 * @param {string} text
 */
export const escapeCommand = (text) => text.replace(/^\/(?!me \s*\S)/, "//");

/**
 * Whether input has a command that may contain a password, a token or a secret URL. Such input must
 * be neither saved as a draft nor added to the input history.
 * @param {string} text
 */
export const containsSecret = (text) =>
  /^[ \t]*\/(account|auth|calendar|contact|invite|login|operator|parse|password|policy|provider|qr|route|signup|token|totp|monitor\b.*\b(header|probe|ping_key))\b/im.test(
    text,
  );

/**
 * Returns the positional placeholders in a usage string, such as `open|closed|all` and `TEXT…`.
 * @param {string} usage
 */
export const placeholders = (usage) =>
  usage
    .replace(/[[\]]/g, "")
    .split(" ")
    .filter((word) => word && !word.includes("="));

/**
 * Finds a command by name or alias.
 * @param {readonly Spec[]} specs
 * @param {string} word
 */
export const findSpec = (specs, word) =>
  specs.find(({ name, aliases }) => name === word || aliases.includes(word));

/**
 * Adds the current channel to a command that applies to it.
 * @param {string} line The input without its leading slash.
 * @param {readonly Spec[]} specs
 * @param {string} [channel]
 */
export function withCurrentChannel(line, specs, channel) {
  const [, verb = "", text = ""] = /^(\S*)\s*(.*)$/s.exec(line) ?? [];
  const op = findSpec(specs, verb.toLowerCase())?.name ?? "";
  const hasChannel = /^"?#/.test(text) || (["who", "members"].includes(op) && text !== "");
  if (!channel || hasChannel || !CHANNEL_COMMANDS.includes(op)) return line;
  return `${verb} ${quote(channel)} ${text}`;
}
