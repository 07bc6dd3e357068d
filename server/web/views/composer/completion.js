// Computes the composer's suggestions for commands, channels, people and services.

/** @import { ReadonlyState } from "../../core/app.js" */
/** @import { Child } from "../../lib/tree.js" */

import { partitionChannels } from "../../core/channels.js";
import { CHAT_COMMANDS } from "../../core/chat-commands.js";
import { findSpec, placeholders, quote } from "../../core/command-parser.js";
import { displayName, findPerson } from "../../core/people.js";
import { matchRank, Rank } from "../../lib/text.js";
import { h } from "../../lib/tree.js";
import { channelIcon, personLabel, renderLabel } from "../labels.js";

/** @typedef {{ text: string, label: Child, hint?: string }} Suggestion */

export const MAX_SUGGESTIONS = 8;

/**
 * Returns the word that a suggestion replaces.
 * @param {string} input The text before the cursor.
 */
export const lastWord = (input) => input.split(/\s/).at(-1) ?? "";

/**
 * Returns the completions of the last word in `input`.
 * @param {ReadonlyState} state
 * @param {string} input The text before the cursor.
 * @param {boolean} isExplicit Whether the user pressed Tab. Otherwise only commands, their
 *   arguments and `@` mentions are completed.
 * @returns {Suggestion[]}
 */
export function suggest(state, input, isExplicit) {
  const word = lastWord(input);
  const prefix = word.toLowerCase();
  const isCommand = input.startsWith("/");
  const isMention = /^@./.test(word);
  if (!isExplicit && !isMention && !(isCommand && word)) return [];

  if (/^\/\w*$/.test(input)) {
    return CHAT_COMMANDS.filter(({ name }) => `/${name}`.startsWith(prefix)).map(
      ({ name, usage, description }) => ({
        text: `/${name} `,
        label: h("span", {}, h("b", {}, `/${name}`), ` ${usage.toLowerCase()}`),
        hint: description,
      }),
    );
  }

  const [verb = "", ...args] = isCommand ? input.slice(1).split(" ") : [];
  const spec = findSpec([...CHAT_COMMANDS, ...state.commands], verb);
  const placeholder = (spec && placeholders(spec.usage)[args.length - 1]) ?? "";
  if (/CHANNEL|SUBJECT/.test(placeholder)) return suggestChannels(state, word);
  if (/NAME|WHO|ACCOUNT/.test(placeholder)) return suggestPeople(state, word, "");
  if (/SERVICE/.test(placeholder)) {
    return state.knownNames.services
      .filter((name) => completes(name, word))
      .map((name) => ({ text: `${quote(name)} `, label: name }));
  }
  if (isMention) return suggestPeople(state, word, "@");
  if (!isExplicit) return [];
  return [...suggestPeople(state, word, isCommand ? "" : "@"), ...suggestChannels(state, word)];
}

/**
 * @param {string} name
 * @param {string} word
 */
const completes = (name, word) =>
  name !== word && name.toLowerCase().startsWith(word.toLowerCase());

/**
 * Finds people by account or display name. The completion is the account name, because only that
 * counts as a mention.
 * @param {ReadonlyState} state
 * @param {string} word May start with `@`.
 * @param {string} sigil Precedes the completed name.
 * @returns {Suggestion[]}
 */
function suggestPeople(state, word, sigil) {
  const start = word.replace(/^@/, "");
  /** @param {string} name */
  const matchesAccount = (name) => name.toLowerCase().startsWith(start.toLowerCase());
  /** @param {string} name */
  const matchesDisplayName = (name) =>
    matchRank(displayName(state, name), start) === Rank.WORD_START;
  const names = [...state.people.values()]
    .map(({ name }) => name)
    .concat(state.knownNames.users.filter((name) => !findPerson(state, name)));
  // A complete name is not offered again, so that Enter submits the input.
  if (names.some((name) => sigil + name === word)) return [];
  return [...new Set([...names.filter(matchesAccount), ...names.filter(matchesDisplayName)])]
    .slice(0, MAX_SUGGESTIONS)
    .map((name) => ({ text: `${sigil}${name} `, label: personLabel(state, name) }));
}

/**
 * Completes people's channels in full. The others are completed one token at a time, like paths in
 * a shell, so that thousands of sensor topics take up one row.
 * @param {ReadonlyState} state
 * @param {string} word
 * @returns {Suggestion[]}
 */
function suggestChannels(state, word) {
  const { team, machine } = partitionChannels(state);
  /** @param {string} name */
  const nextToken = (name) => name.slice(0, name.indexOf(".", word.length) + 1 || undefined);
  /** @type {Map<string, boolean | undefined>} Whether each completion is private. */
  const completions = new Map();
  for (const channel of team) {
    if (completes(channel.name, word)) completions.set(channel.name, channel.private);
  }
  for (const { name } of machine) {
    if (completes(name, word)) completions.set(name.includes(" ") ? name : nextToken(name), false);
  }
  return [...completions].slice(0, MAX_SUGGESTIONS).map(([name, isPrivate]) => ({
    text: name.endsWith(".") ? name : `${quote(name)} `,
    label: renderLabel(channelIcon(isPrivate), name),
  }));
}
