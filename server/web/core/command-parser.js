// Reads a line such as `/topic ops Release day` as a command of the protocol. The hub's own `help` says which commands there
// are and what they take, so a new one works here at once.

/** Arguments that are written NAME=VALUE. */
const FLAGS = ["limit", "scope", "since", "after", "group", "ack", "in_flight", "wait", "attempts", "keep", "role", "can", "expires", "for"];
const NUMBERS = ["limit", "in_flight", "attempts", "deadline_ms"];
/** Commands that mean the conversation in which they are typed, unless they name another one with #. */
const HERE = ["who", "topic", "history"];

/** A word, of which a part in double quotes may contain spaces: `"living room"` or `can="read=living room"`. */
const WORD = /(?:[a-z_]+=)?"[^"]+"(?!\S)|\S+/g;

export const words = (text) => text.match(WORD) ?? [];
const firstWord = (text) => (/^\S/.test(text) ? words(text)[0] : "");
export const unquote = (word) => word.replace(/^"([^"]+)"$/, "$1");

/** Returns a name as an argument of a command: in double quotes if it contains a space. */
export const quoted = (name) => (name.includes(" ") ? `"${name}"` : name);

/** What stands for one word or text each: `open|closed|all`, `CHANNEL`, `TEXT…`. */
export const places = (row) => row.usage.replace(/[[\]]/g, "").split(" ").filter((word) => word && !word.includes("="));

export const find = (table, word) =>
  table.find(({ name, aliases }) => name === word || aliases.includes(word));

const value = (name, text) => (name === "ack" ? text !== "off" : NUMBERS.includes(name) && /^\d+$/.test(text) ? Number(text) : text);

/** A refusal for somebody who has typed the command, and knows nothing of the keys that it has in JSON. */
export function explain(message, verb, table) {
  const row = find(table, verb.toLowerCase());
  return row && /^\w+ needs "\w+"; it takes /.test(message) ? `Something is missing. The command is /${row.name} ${row.usage}` : message;
}

/** The command in a line without its slash: `op` and its arguments. `here` is the channel in which it is typed. */
export function parse(line, table, here) {
  const phrase = /^(\S+ \S+)\s*([^]*)$/.exec(line); // a two-word alias, such as `list clients`
  let [, verb, rest] = phrase && find(table, phrase[1].toLowerCase()) ? phrase : /^(\S*)\s?([^]*)$/.exec(line);
  const row = find(table, verb.toLowerCase());
  if (!row) throw new Error(`There is no command /${verb}. Type / to see all`);
  const command = { op: row.name };
  const wanted = places(row);
  const names = row.arguments.filter((name) => name === "limit" || !FLAGS.includes(name)).slice(0, wanted.length);
  if (here && HERE.includes(row.name) && !/^"?#/.test(rest) && !(row.name === "who" && rest)) rest = `${quoted(here)} ${rest}`;
  const flag = (text) => {
    const [, name, given] = /^([a-z_]+)=(.*)$/.exec(text) ?? [];
    const isFlag = FLAGS.includes(name) && row.arguments.includes(name);
    if (isFlag) command[name] = value(name, unquote(given));
    return isFlag;
  };
  const flags = () => {
    for (let word; (word = firstWord(rest)) && flag(word); ) rest = rest.slice(word.length + 1);
  };
  names.forEach((name, n) => {
    flags();
    if (!rest) return;
    const word = firstWord(rest);
    const choices = wanted[n].split("|");
    const isChoice = /^[a-z|]+\|[a-z|]+$/.test(wanted[n]);
    if (isChoice && wanted.length > n + 1 && !choices.includes(word.toLowerCase())) return; // `clients bob`
    const isText = /…$|^PASSWORD$/.test(wanted[n]);
    command[name] = value(name, isText ? rest.trimEnd() : unquote(word));
    rest = isText ? "" : rest.slice(word.length + 1);
  });
  flags();
  if (rest.trim()) throw new Error(`Not understood: "${rest}". The command is /${row.name} ${row.usage}`);
  const hasValue = row.arguments.at(-1) in command;
  if ((hasValue ? /^get /i : /^set /i).test(verb)) throw new Error(`/${verb} ${hasValue ? "takes no" : "needs a"} value`);
  if (command.channels) command.channels = words(command.channels).filter((word) => !flag(word)).map(unquote);
  if (row.name === "login" && command.password) [command.name, command.token] = [command.token, undefined];
  return command;
}
