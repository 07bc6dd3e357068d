// Computes the composer's suggestions for commands, channels, users and services.

/** @import { ReadonlyState } from "../../core/app.js" */
/** @import { Child } from "../../lib/dom.js" */

import { findSpec, LOCAL_COMMANDS, placeholders, quote } from "../../core/command-parser.js";

/** @typedef {{ text: string, label: Child, hint?: string }} Suggestion */

/**
 * Returns the word that a suggestion replaces.
 * @param {string} input The text before the cursor.
 */
export const lastWord = (input) => input.split(/\s/).at(-1) ?? "";

/**
 * Returns the completions of the last word in `input`.
 * @param {ReadonlyState} state
 * @param {string} input The text before the cursor.
 * @param {boolean} isExplicit Whether the user pressed Tab. Otherwise only commands and their
 *   arguments are completed.
 * @returns {Suggestion[]}
 */
export function suggest({ commands, knownNames }, input, isExplicit) {
  const word = lastWord(input);
  const prefix = word.toLowerCase();
  const isCommand = input.startsWith("/");
  if (!isExplicit && !(isCommand && word)) return [];

  const specs = [
    ...LOCAL_COMMANDS,
    ...commands.filter(({ name }) => !findSpec(LOCAL_COMMANDS, name)),
  ];
  if (/^\/\w*$/.test(input)) {
    return specs
      .filter(({ name, aliases }) =>
        [name, ...aliases].some((verb) => `/${verb}`.startsWith(prefix)),
      )
      .map(({ name, usage, about }) => ({
        text: `/${name} `,
        label: ["span", {}, ["b", {}, name], ` ${usage}`],
        hint: about,
      }));
  }

  const [verb = "", ...args] = isCommand ? input.slice(1).split(" ") : [];
  const spec = findSpec(specs, verb);
  const placeholder = (spec && placeholders(spec.usage)[args.length - 1]) ?? "";
  const fallback = isExplicit ? [...knownNames.users, ...knownNames.channels] : [];
  return (namesFor(placeholder, knownNames) ?? fallback)
    .filter((name) => name !== word && name.toLowerCase().startsWith(prefix))
    .map((name) => {
      // A user name at the start of a message addresses that user.
      const isMention = !spec && !input.includes(" ") && knownNames.users.includes(name);
      return { text: quote(name) + (isMention ? ": " : " "), label: name };
    });
}

/**
 * Returns the names that are valid for a placeholder in a usage string.
 * @param {string} placeholder
 * @param {ReadonlyState["knownNames"]} knownNames
 */
function namesFor(placeholder, { channels, users, services }) {
  if (/CHANNEL|SUBJECT/.test(placeholder)) return channels;
  if (/NAME|WHO|ACCOUNT/.test(placeholder)) return users;
  return /SERVICE/.test(placeholder) ? services : undefined;
}
