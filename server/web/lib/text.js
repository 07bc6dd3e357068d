// Escaping, truncation and fuzzy matching of untrusted text.

import { stripAnsi } from "./ansi.js";

const CONTROLS =
  // biome-ignore lint/suspicious/noControlCharactersInRegex: matching them is the purpose
  /[\0-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/g;
const STACKED_MARKS = /([\p{M}\p{Cf}]{8})[\p{M}\p{Cf}]+/gu;

/**
 * Escapes control and bidirectional formatting characters, as in `\u{202e}`. Also removes carriage
 * returns and shortens stacks of combining marks.
 * @param {string} text
 */
export const escapeControls = (text) =>
  text
    .replace(CONTROLS, (char) => (char === "\r" ? "" : `\\u{${char.charCodeAt(0).toString(16)}}`))
    .replace(STACKED_MARKS, "$1");

/**
 * Keeps only the last non-empty part of each line that carriage returns divide, such as the final
 * state of a progress bar.
 * @param {string} text
 */
export const applyCarriageReturns = (text) =>
  text.includes("\r")
    ? text
        .split("\n")
        .map((line) => line.split("\r").findLast(Boolean) ?? "")
        .join("\n")
    : text;

/**
 * Shortens `text` to `maxLength` characters, including `suffix`.
 * @param {string} text
 * @param {number} maxLength
 */
export const truncate = (text, maxLength, suffix = "…") =>
  text.length > maxLength ? text.slice(0, maxLength - suffix.length) + suffix : text;

/**
 * Formats a string or JSON value as one escaped line of at most `maxLength` characters, without
 * terminal escape sequences and the earlier states of progress bars.
 * @param {unknown} value
 */
export function singleLine(value, maxLength = Infinity) {
  const text =
    typeof value === "string" ? applyCarriageReturns(stripAnsi(value)) : JSON.stringify(value);
  return truncate(escapeControls(truncate(text, maxLength)).replace(/\s+/g, " "), maxLength);
}

/**
 * Splits a channel name after its last dot: `alerts.disk` becomes `["alerts.", "disk"]`.
 * @param {string} name
 * @returns {[prefix: string, lastToken: string]}
 */
export function splitLastToken(name) {
  const start = name.lastIndexOf(".") + 1;
  return [name.slice(0, start), name.slice(start)];
}

/**
 * Decodes the percent escapes in a channel name. Malformed escapes are left unchanged.
 * @param {string} name
 */
const decodeName = (name) =>
  name.replace(/(%[\da-f]{2})+/gi, (escapes) => {
    try {
      return decodeURIComponent(escapes);
    } catch {
      return escapes;
    }
  });

/**
 * Whether every character of `text` is valid, unescaped, in a channel name or pattern.
 * @param {string} text
 */
export const hasOnlyNameCharacters = (text) =>
  /^[\w+=@:/~!&'()%$*>. \u{80}-\u{10ffff}-]+$/u.test(text);

/**
 * Returns `text` in lower case and without accents, so that "zoe" finds "Zoë".
 * @param {string} text
 */
export const searchForm = (text) =>
  text
    .toLowerCase()
    .normalize("NFKD")
    .replace(/[\u0300-\u036f]/g, "");

/** @param {string} text */
export const escapeRegExp = (text) => text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");

/**
 * Returns the source of a regular expression, for the flags `iu`, for each word or quoted phrase of
 * a search query. It approximates the hub's rules, and also matches within words. Only one
 * part of an expression can match a given mark, or backtracking would take exponential time.
 * @param {string} query
 */
export function phrasePatterns(query) {
  const phrases = query.replace(/[“”„«»]/g, '"').match(/"[^"]*"|[^\s"]+/g) ?? [];
  return phrases
    .map((phrase) => phrase.split(/\s+|\*{2,}|(?<=\*)/).flatMap(wordPattern))
    .map((words) => words.join("(?:[^\\p{L}\\p{N}\\p{M}]\\p{M}*)+"))
    .filter(Boolean);
}

/**
 * Returns a pattern for a word or an address, without the punctuation around it. The pattern allows
 * additional marks, but no additional digits at either end.
 * @param {string} text
 */
function wordPattern(text) {
  const [, word, star] = /([\p{L}\p{N}](?:.*[\p{L}\p{N}\p{M}])?)(\*?)/u.exec(text) ?? [];
  if (!word) return [];
  const letters = word.replace(/\P{M}\p{M}*/gu, (letter) => `${escapeRegExp(letter)}\\p{M}*`);
  const start = /^\d/.test(word) ? "(?<!\\d)" : "";
  const end = /\d$/.test(word) ? "(?!\\d)" : "";
  return start + letters + (star ? "(?:[\\p{L}\\p{N}]\\p{M}*){0,64}" : end);
}

/** The results of {@link matchRank}. Among matches, a lower rank is better. */
export const Rank = Object.freeze({ NONE: -1, WORD_START: 0, SUBSTRING: 1, SUBSEQUENCE: 2 });

/**
 * Returns the best {@link Rank} of `query` in a name or its decoded form, ignoring case and
 * accents.
 * @param {string} name
 * @param {string} query
 */
export function matchRank(name, query) {
  const ranks = (name.includes("%") ? [name, decodeName(name)] : [name])
    .map((form) => rankIn(searchForm(form), searchForm(query)))
    .filter((rank) => rank !== Rank.NONE);
  return ranks.length ? Math.min(...ranks) : Rank.NONE;
}

/**
 * @param {string} text
 * @param {string} query
 */
function rankIn(text, query) {
  const start = text.indexOf(query);
  if (start >= 0) {
    return /[\p{L}\p{N}_]/u.test(text.charAt(start - 1)) ? Rank.SUBSTRING : Rank.WORD_START;
  }

  let index = -1;
  for (const char of query) {
    index = text.indexOf(char, index + 1);
    if (index < 0) return Rank.NONE;
  }
  return Rank.SUBSEQUENCE;
}

/**
 * Joins the lines of a text so that they stay apart, without the dashes of a list.
 * @param {string} text
 */
export const joinLines = (text) =>
  applyCarriageReturns(stripAnsi(text))
    .split("\n")
    .map((line) => line.trim().replace(/^[-*] +/, ""))
    .filter(Boolean)
    .map((line) => (line.endsWith(":") ? line : `${line} ·`))
    .join(" ")
    .replace(/ ·$/, "");
