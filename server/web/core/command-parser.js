// Parses slash commands such as `/topic ops Release day` into protocol commands.
//
// The syntax comes from the hub's `help` reply, so new commands need no change to the client.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { CommandSpec } from "./protocol.js" */

/** @typedef {DeepReadonly<CommandSpec>} Spec */
/** @typedef {Record<string, string | number | boolean | string[] | undefined>} Arguments */

/** Arguments that are written as NAME=VALUE. */
const OPTIONS = [
  "limit",
  "scope",
  "since",
  "after",
  "before",
  "notify",
  "group",
  "ack",
  "in_flight",
  "wait",
  "attempts",
  "keep",
  "force",
  "role",
  "can",
  "expires",
  "for",
  "key",
];
/** Options that collect their values in an array. */
const REPEATABLE_OPTIONS = ["expect", "warn", "header", "exclude"];
/** Replaces {@link OPTIONS} for commands whose options are positional arguments elsewhere. */
const OPTIONS_BY_COMMAND = new Map([
  ["alert", ["key", "for", "title", "priority", "note"]],
  ["alerts", ["state", "alert_id", "search", "mine", "paged", "limit", "after"]],
  [
    "monitor",
    [
      "every",
      "cron",
      "tz",
      "grace",
      "priority",
      "kind",
      "for",
      "probe",
      "insecure",
      "ping_key",
      "dry_run",
      ...REPEATABLE_OPTIONS,
    ],
  ],
  ["invite", ["uses", "expires", "channels"]],
  ["profile", ["account"]],
  ["route", ["priority", "hours", "tz"]],
  ["contact", ["person", "after", "label", "priority", "hours", "tz", "dry_run"]],
  ["provider", ["from", "dry_run"]],
  ["rotation", ["every", "from", "for", "tz", "hours", "start", "immediately", "dry_run"]],
  ["rotations", ["from", "for"]],
  ["policy", ["channels", "repeat", "ack_timeout", "priority", "hours", "tz", "dry_run"]],
  ["oncall", ["priority", "at"]],
  ["report", ["month", "from", "to", "tz"]],
  ["silence", ["from", "hours", "tz"]],
  ["token", ["expires", "can", "secret"]],
  ["account", ["role", "can", "dry_run"]],
  ["ban", ["for", "dry_run"]],
  ["totp", ["account", "secret"]],
  ["search", ["channel", "from", "since", "before", "limit"]],
]);
const BOOLEAN_ARGUMENTS = ["ack", "dry_run", "immediately", "insecure"];
const NUMERIC_ARGUMENTS = ["alert_id", "limit", "in_flight", "attempts", "deadline_ms"];
/** Commands that apply to the current channel unless the user names another one with `#`. */
const CHANNEL_COMMANDS = ["who", "members", "topic", "history"];

/** A word. Double quotes allow spaces: `"living room"` or `can="read=living room"`. */
const WORD = /(?:[a-z_]+=)?"[^"]+"(?!\S)|\S+/g;

/**
 * @param {string} text
 * @returns {string[]}
 */
const splitWords = (text) => text.match(WORD) ?? [];

/** @param {string} text */
const firstWord = (text) => (/^\S/.test(text) ? (splitWords(text)[0] ?? "") : "");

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
  /^[ \t]*\/(account|auth|calendar|contact|invite|login|operator|password|policy|provider|qr|route|signup|token|totp|monitor\b.*\b(header|probe|ping_key))\b/im.test(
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

/** @param {Spec} spec */
const optionsOf = (spec) => OPTIONS_BY_COMMAND.get(spec.name) ?? OPTIONS;

/**
 * Returns the JSON keys of a command's positional arguments. The `limit` of `history` can be either an
 * option or positional, as in `history ops 20`.
 * @param {Spec} spec
 */
export const positionalNames = (spec) =>
  spec.arguments
    .filter(
      (name) => (name === "limit" && spec.name === "history") || !optionsOf(spec).includes(name),
    )
    .slice(0, placeholders(spec.usage).length);

/** @param {Spec} spec */
const usageOf = ({ name, usage }) => `Usage: /${name} ${usage}`;

/**
 * @param {string} name
 * @param {string} text
 */
function parseValue(name, text) {
  if (BOOLEAN_ARGUMENTS.includes(name)) return text !== "off" && text !== "false";
  return NUMERIC_ARGUMENTS.includes(name) && /^\d+$/.test(text) ? Number(text) : text;
}

/**
 * Splits off the command name, which may be a two-word alias such as `list clients`.
 * @param {string} line
 * @param {readonly Spec[]} specs
 */
function splitCommandName(line, specs) {
  const [, phrase = "", afterPhrase = ""] = /^(\S+ \S+)\s*(.*)$/s.exec(line) ?? [];
  if (phrase && findSpec(specs, phrase.toLowerCase())) return { verb: phrase, text: afterPhrase };
  const [, verb = "", text = ""] = /^(\S*)\s?(.*)$/s.exec(line) ?? [];
  return { verb, text };
}

/**
 * @param {string} text
 * @param {Spec} spec
 */
function parseArguments(text, spec) {
  /** @type {Arguments} */
  const args = {};
  let rest = text;

  /** @param {string} word */
  const tryOption = (word) => {
    const [, name = "", value = ""] = /^([a-z_]+)=(.*)$/.exec(word) ?? [];
    const isOption = optionsOf(spec).includes(name) && spec.arguments.includes(name);
    if (!isOption) return false;
    const earlier = Array.isArray(args[name]) ? args[name] : [];
    const isRepeatable = REPEATABLE_OPTIONS.includes(name);
    args[name] = isRepeatable ? [...earlier, unquote(value)] : parseValue(name, unquote(value));
    return true;
  };
  const consumeOptions = () => {
    while (tryOption(firstWord(rest))) rest = rest.slice(firstWord(rest).length + 1);
  };

  const expected = placeholders(spec.usage);
  for (const [index, name] of positionalNames(spec).entries()) {
    consumeOptions();
    if (!rest) break;
    const word = firstWord(rest);
    const placeholder = expected[index] ?? "";

    // Skip a keyword such as `open|closed|all` if the user omitted it, as in `clients bob`.
    const isKeyword = /^[a-z|]+\|[a-z|]+$/.test(placeholder);
    const isLast = index === expected.length - 1;
    if (isKeyword && !isLast && !placeholder.split("|").includes(word.toLowerCase())) continue;

    const isRestOfLine = /…|^PASSWORD$/.test(placeholder);
    args[name] = parseValue(name, isRestOfLine ? rest.trimEnd() : unquote(word));
    rest = isRestOfLine ? "" : rest.slice(word.length + 1);
  }
  consumeOptions();
  if (rest.trim()) throw new Error(`Unexpected argument "${rest}". ${usageOf(spec)}`);

  if (typeof args.members === "string") args.members = splitWords(args.members);
  // Options may also follow the items of a list.
  for (const name of ["channels", "people", "steps"]) {
    const list = args[name];
    if (typeof list !== "string" || optionsOf(spec).includes(name)) continue;
    args[name] = splitWords(list)
      .filter((word) => !tryOption(word))
      .map(unquote);
  }
  return args;
}

/**
 * Parses a command line. Throws an error with a message for the user if the line is invalid.
 * @param {string} line The input without its leading slash.
 * @param {readonly Spec[]} specs
 * @param {string} [currentChannel]
 */
export function parseCommand(line, specs, currentChannel) {
  const { verb, text } = splitCommandName(line, specs);
  const spec = findSpec(specs, verb.toLowerCase());
  if (!spec) {
    throw new Error(`Unknown command /${verb}. Type / to see the commands, or // to send a slash.`);
  }

  const op = spec.name;
  const hasChannel = /^"?#/.test(text) || (["who", "members"].includes(op) && text !== "");
  const usesCurrent = currentChannel && CHANNEL_COMMANDS.includes(op) && !hasChannel;
  const args = parseArguments(usesCurrent ? `${quote(currentChannel)} ${text}` : text, spec);

  const hasValue = (spec.arguments.at(-1) ?? "") in args;
  if (hasValue && /^get /i.test(verb)) throw new Error(`/${verb} does not accept a value.`);
  if (!hasValue && /^set /i.test(verb)) throw new Error(`/${verb} requires a value.`);

  // The first argument of `login` is a token, unless a password follows.
  if (op === "login" && args.password) {
    args.name = args.token;
    args.token = undefined;
  }
  return { op, args, spec };
}

/**
 * Returns a usage message if a required argument is missing. The hub's own error names JSON keys,
 * which the user never typed.
 * @param {Spec} spec
 * @param {Arguments} args
 */
export function describeMissingArgument(spec, args) {
  // Optional arguments are in brackets, nested at most two deep.
  const required = placeholders(spec.usage.replace(/\[(?:[^[\]]|\[[^\]]*\])*\]/g, ""));
  const isMissing = positionalNames(spec)
    .slice(0, required.length)
    .some((name) => !(name in args));
  return isMissing ? `Missing argument. ${usageOf(spec)}` : undefined;
}
