// Parses the subset of Markdown that is common in chat into element trees.
//
// People paste commands, globs and code into chat, so formatting must not remove their characters.
// The only markup that is hidden is `**`, `~~` and backticks in pairs around whole words, code
// fences, and the brackets of links. All other markers are styled, but stay in the text,
// unless `withoutMarkers` removes them from what a program has written.
//
// Raw HTML is never interpreted, and links are limited to HTTP and HTTPS. Inline spans have a
// maximum length, which bounds regex backtracking on hostile input.

/** @import { Child, Props, Tree } from "./tree.js" */

import { ESCAPE, parseAnsi, stripAnsi } from "./ansi.js";
import { parseUrl } from "./sanitize.js";
import { escapeControls, escapeRegExp, phrasePatterns } from "./text.js";
import { h } from "./tree.js";

/** The element limit for one text. A text that exceeds it is displayed without formatting. */
export const MAX_ELEMENTS = 500;
const MAX_HIGHLIGHTS = 50;

const BARE_URL = /(https?:\/\/[^\s<>"`]{1,2000})/g;
/** A span starts after a space, an opening bracket, or a character of a script without spaces. */
const SPAN_START = /(?<=^|[\s([]|[^\s!-~])/;
/** A span ends likewise. Punctuation may follow, but not as in `_name_.py`. */
const SPAN_END = /(?=[.,;:!?)\]]{0,4}(?:$|\s|[^\s!-~]))/;
const INLINE_SPAN = new RegExp(
  [
    ...[
      /`(?<code>[^`\n]{1,300})`/,
      /\*\*(?![\s/.])(?<bold>[^*\n]{1,300})(?<![\s/])\*\*/,
      /(?<italic>(?<delimiter>[*_])(?![\s/.])[^*_\n]{1,300}(?<![\s/])\k<delimiter>)/,
      /~~(?![\s/])(?<deleted>[^~\n]{1,300})(?<!\s)~~/,
    ].map(({ source }) => SPAN_START.source + source + SPAN_END.source),
    /(?:(?<=^|\s)!)?\[(?<label>[^[\]\n]{1,300})\]\((?<target>https?:\/\/[^\s)]{1,2000})\)/.source,
    BARE_URL.source,
  ].join("|"),
  "g",
);
/** A name ends before the punctuation of its sentence. */
const CHANNEL_MENTION =
  /(?<=^|[\s([])#([\p{L}\p{N}_](?:[\p{L}\p{M}\p{N}_.-]{0,200}[\p{L}\p{M}\p{N}_])?)/gu;
const LIST_MARKER = /^\s{0,8}(?:[-*+]|(?<number>\d{1,9})[.)]) (?=\s*\S)/;
const OPENING_FENCE = /^```[\w+#-]{0,20}\s*$/;

/** @param {string} text */
const marker = (text) => h("span", { class: "marker" }, text);

/**
 * @param {Tree} tree
 * @returns {Child[]}
 */
const childrenOf = ([, , ...children]) => children;

/**
 * @param {Child[]} nodes
 * @returns {number}
 */
function countElements(nodes) {
  let count = 0;
  for (const node of nodes) {
    if (Array.isArray(node)) count += 1 + countElements(childrenOf(node));
  }
  return count;
}

/**
 * @param {Child} node
 * @returns {string}
 */
function textOf(node) {
  if (Array.isArray(node)) return childrenOf(node).map(textOf).join("");
  return typeof node === "string" ? node : "";
}

/**
 * Builds an external link. Its host follows the label, so that a sender cannot disguise it, unless the
 * label is the address itself, or names no host and the link leads to this hub.
 * @param {Readonly<URL> | string} url Must have passed `parseUrl`.
 * @param {Props} props
 * @param {...Child} label
 * @returns {Tree}
 */
export function link(url, props, ...label) {
  const href = String(url);
  const { host, origin } = new URL(href);
  const text = label.map(textOf).join("");
  const isAddress = text.replace(/^https?:\/\//, "").split(/[/?#]/)[0] === host;
  const isOwn = origin === globalThis.location?.origin && !/:\/\/|www\./i.test(text);
  if (text && !isAddress && !isOwn) label.push(h("span", { class: "host" }, ` (${host})`));
  return h("a", { href, target: "_blank", rel: "noopener noreferrer", ...props }, ...label);
}

/**
 * Links a bare URL, excluding its trailing punctuation.
 * @param {string} text
 * @returns {Child[]}
 */
function autolink(text) {
  // Scans backwards, because a regex anchored at the end would backtrack.
  const punctuation = text.includes("(") ? ".,;:!?'*_" : ".,;:!?'*_)";
  let end = text.length;
  while (end > 0 && punctuation.includes(text.charAt(end - 1))) end--;

  const url = text.slice(0, end);
  return parseUrl(url) ? [link(url, {}, url), text.slice(end)].filter(Boolean) : [text];
}

/**
 * Returns a {@link highlight} pattern that matches `name` where `text` mentions it: in `@name`, or
 * in `name:` at the start. See `mentions` in core/unread.js.
 * @param {string} name
 * @param {string} text
 */
export function mentionPattern(name, text) {
  const word = escapeRegExp(name);
  const tagged = String.raw`(?<=(?<![a-z\d])@)${word}(?=\]?\.*(?![\w.[\]{}^|-]))`;
  const addressed = String.raw`^${word}(?=:(?:[ \n]|$))`;
  // The pattern is applied to fragments of the text, in which `^` also matches later positions.
  const isAddressed = new RegExp(addressed, "i").test(text);
  return new RegExp(isAddressed ? `(${tagged}|${addressed})` : `(${tagged})`, "i");
}

/**
 * Returns a {@link highlight} pattern that matches each phrase of the search query `text`.
 * @param {string} text
 */
export const substringPattern = (text) =>
  new RegExp(`(${phrasePatterns(text).join("|") || "(?!)"})`, "iu");

/**
 * Wraps the first {@link MAX_HIGHLIGHTS} matches of `pattern` in `<mark>`.
 * @param {string} text
 * @param {RegExp} [pattern] Must capture the whole match in its only group.
 * @returns {Child[]}
 */
export function highlight(text, pattern) {
  const parts = pattern ? text.split(pattern) : [text];
  if (parts.length > 2 * MAX_HIGHLIGHTS) parts.push(parts.splice(2 * MAX_HIGHLIGHTS).join(""));
  return parts
    .map((part, index) => (index % 2 ? h("mark", {}, part) : part))
    .filter((part) => part !== "");
}

/**
 * Replaces each match of `spanPattern` with the result of `parseSpan`, and highlights the rest.
 * @param {string} text
 * @param {RegExp} spanPattern
 * @param {RegExp | undefined} highlightPattern
 * @param {(match: RegExpExecArray) => Child[]} parseSpan
 */
function replaceSpans(text, spanPattern, highlightPattern, parseSpan) {
  /** @type {Child[]} */
  const nodes = [];
  let end = 0;
  for (const match of text.matchAll(spanPattern)) {
    nodes.push(...highlight(text.slice(end, match.index), highlightPattern), ...parseSpan(match));
    end = match.index + match[0].length;
    if (nodes.length > 2 * MAX_ELEMENTS) break;
  }
  nodes.push(...highlight(text.slice(end), highlightPattern));
  return nodes;
}

/**
 * Turns the URLs in plain text into links, and its ANSI colors into styled spans.
 * @param {string} text
 * @param {RegExp} [highlightPattern]
 * @returns {Child[]}
 */
export function linkify(text, highlightPattern) {
  /** @param {string} run */
  const parseRun = (run) =>
    replaceSpans(escapeControls(run), BARE_URL, highlightPattern, ([url]) => autolink(url));
  const nodes = text.includes(ESCAPE)
    ? parseAnsi(text).map((run) => h("samp", { class: run.className }, ...parseRun(run.text)))
    : parseRun(text);
  return countElements(nodes) > MAX_ELEMENTS ? [escapeControls(stripAnsi(text))] : nodes;
}

/**
 * Returns the first {@link MAX_HIGHLIGHTS} names that follow a `#`. They may be those of channels.
 * @param {string} text
 */
export const hashNames = (text) =>
  Array.from(text.matchAll(CHANNEL_MENTION), ([, name = ""]) => name).slice(0, MAX_HIGHLIGHTS);

/**
 * Turns each `#name` into a link, except in code and in other links.
 * @param {Child[]} nodes
 * @param {ReadonlyMap<string, string>} urls By name. Other names stay text.
 * @returns {Child[]}
 */
export function linkChannels(nodes, urls) {
  if (!urls.size) return nodes;
  return nodes.flatMap((node) => {
    if (typeof node === "string") {
      return replaceSpans(node, CHANNEL_MENTION, undefined, ([text, name = ""]) => {
        const href = urls.get(name);
        return [href ? h("a", { href }, text) : text];
      });
    }
    if (!Array.isArray(node) || ["a", "code", "pre"].includes(node[0])) return [node];
    return [h(node[0], node[1], ...linkChannels(childrenOf(node), urls))];
  });
}

/**
 * @param {string} text
 * @param {RegExp} [highlightPattern]
 * @returns {Child[]}
 */
function parseInline(text, highlightPattern) {
  return replaceSpans(text, INLINE_SPAN, highlightPattern, (match) => {
    const { code, bold, italic, deleted, delimiter = "", label, target } = match.groups ?? {};
    if (code) return [h("code", {}, code)];
    if (bold) return [h("b", {}, ...parseInline(bold, highlightPattern))];
    if (italic) {
      // Emphasis cannot be told from a glob such as `*cache*`.
      const content = parseInline(italic.slice(1, -1), highlightPattern);
      return [h("em", {}, marker(delimiter), ...content, marker(delimiter))];
    }
    if (deleted) return [h("s", {}, ...parseInline(deleted, highlightPattern))];
    if (target) return [parseUrl(target) ? link(target, {}, label) : match[0]];
    return autolink(match[0]);
  });
}

/**
 * Parses Markdown into block elements.
 * @param {string} text
 * @param {RegExp} [highlightPattern]
 * @returns {Tree[]}
 */
export function parseMarkdown(text, highlightPattern) {
  const lines = escapeControls(stripAnsi(text)).split("\n");
  const unformatted = [h("p", {}, lines.join("\n"))];
  if (lines.length > 4 * MAX_ELEMENTS) return unformatted;

  /** @param {string} content */
  const inline = (content) => parseInline(content, highlightPattern);
  /** @type {(Tree | null)[]} A blank line adds `null`, which ends the previous block. */
  const blocks = [];
  for (let line = lines.shift(); line !== undefined; line = lines.shift()) {
    const listItem = LIST_MARKER.exec(line);
    const previous = blocks.at(-1);
    if (OPENING_FENCE.test(line) && lines.length) {
      const fence = lines.findIndex((next) => next.trimEnd() === "```");
      blocks.push(h("pre", {}, lines.splice(0, fence < 0 ? lines.length : fence).join("\n")));
      lines.shift();
    } else if (listItem) {
      const tag = listItem.groups?.number ? "ol" : "ul";
      const item = h("li", {}, marker(listItem[0]), ...inline(line.slice(listItem[0].length)));
      if (previous?.[0] === tag) previous.push(item);
      else blocks.push(h(tag, {}, item));
    } else if (/^#{1,6} /.test(line)) {
      const end = line.indexOf(" ");
      const content = inline(line.slice(end));
      blocks.push(h("p", { class: "title" }, marker(line.slice(0, end)), ...content));
    } else if (/^>( |$)/.test(line)) {
      const quote = [marker(">"), ...inline(line.slice(1))];
      if (previous?.[0] === "blockquote") previous.push("\n", ...quote);
      else blocks.push(h("blockquote", {}, ...quote));
    } else if (!line.trim()) {
      blocks.push(null);
    } else if (previous?.[0] === "p" && !previous[1].class) {
      previous.push("\n", ...inline(line));
    } else {
      blocks.push(h("p", {}, ...inline(line)));
    }
  }
  if (countElements(blocks) > MAX_ELEMENTS) return unformatted;
  return blocks.filter((block) => block !== null);
}

/**
 * Removes the markers and backslash escapes that {@link parseMarkdown} has kept. Lists keep their
 * numbers, or get bullets.
 * @param {Child[]} nodes
 * @returns {Child[]}
 */
export function withoutMarkers(nodes) {
  return nodes.flatMap(
    /** @returns {Child[]} */ (node, index) => {
      if (typeof node === "string") {
        const text = node.replace(/\\([!-/:-@[-`{-~])/g, "$1");
        return [/^(#+|>)$/.test(markerOf(nodes[index - 1])) ? text.trimStart() : text];
      }
      if (!Array.isArray(node) || ["a", "code", "pre"].includes(node[0])) return [node];
      const text = markerOf(node);
      if (!text) return [h(node[0], node[1], ...withoutMarkers(childrenOf(node)))];
      // Only the marker of a list item includes its space.
      return text.endsWith(" ") ? [marker(text.replace(/[-*+]/, "•"))] : [];
    },
  );
}

/**
 * Returns the text of a marker, or "" for any other node.
 * @param {Child} node
 */
const markerOf = (node) => (Array.isArray(node) && node[1].class === "marker" ? textOf(node) : "");

/**
 * Returns a payload for places that cannot display formatting, such as a notification.
 * @template T
 * @param {T} data
 * @param {{ readonly isMarkdown: boolean, readonly isTyped: boolean }} headers
 */
export function plainText(data, { isMarkdown, isTyped }) {
  if (!isMarkdown || typeof data !== "string") return data;
  const parsed = parseMarkdown(data);
  const lines = (isTyped ? parsed : withoutMarkers(parsed)).flatMap((block) => {
    const isList = Array.isArray(block) && ["ol", "ul"].includes(block[0]);
    return isList ? childrenOf(block) : [block];
  });
  return lines.map(textOf).join("\n");
}

/**
 * @param {Child} node
 * @returns {boolean}
 */
const isFormatted = (node) =>
  Array.isArray(node) &&
  (!["p", "a", "em", "span"].includes(node[0]) || childrenOf(node).some(isFormatted));

/**
 * Whether `text` should be sent as Markdown. Emphasis alone does not count, because other clients
 * would remove its markers.
 * @param {string} text
 */
export const containsMarkdown = (text) =>
  parseMarkdown(text).some(isFormatted) || /\]\(https?:/.test(text);
