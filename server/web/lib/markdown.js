// Turns text into a small tree for dom.js: strings, and arrays of a tag, its attributes and children. It knows the part of
// Markdown that people write in a chat. Links lead to http and https only, and no HTML is ever taken over.
//
// Whatever stands between two signs has a greatest length, so that no text takes long.

import { parseUrl } from "./sanitize.js";
import { visible } from "./text.js";

const INLINE =
  /`([^`\n]{1,300})`|\*\*(\S[^*\n]{0,300})\*\*|(?<![\w*])[*_](?![\s*_])([^*_\n]{1,300})(?<!\s)[*_](?![\w*])|~~([^~\n]{1,300})~~|\[([^[\]\n]{1,300})\]\((https?:\/\/[^\s)]{1,2000})\)|(https?:\/\/[^\s<>"`]{1,2000})/g;
const LINK = /(https?:\/\/[^\s<>"`]{1,2000})/g;

/** Elements in the tree of one text. A text that needs more is shown without formatting. */
export const MAX_ELEMENTS = 500;
const MAX_MARKS = 50;

const countElements = (tree) => tree.reduce((sum, node) => sum + (Array.isArray(node) ? 1 + countElements(node) : 0), 0);

/** A link to a URL that `parseUrl` has accepted. If the label looks like the URL of another host, the real host follows it. */
export function link(url, props, ...label) {
  const { host } = new URL(url);
  const text = (node) => (Array.isArray(node) ? node.slice(2).map(text).join("") : typeof node === "string" ? node : "");
  const claimed = /(?:https?:\/\/|(?=www\.))([^\s/?#]+)/i.exec(label.map(text).join("").replace(/\p{Cf}/gu, ""))?.[1];
  if (claimed && claimed.toLowerCase() !== host) label.push(` (${host})`);
  return ["a", { href: String(url), target: "_blank", rel: "noopener noreferrer", ...props }, ...label];
}

/** Links a bare URL without its trailing punctuation. Scans backwards, because a regex anchored at the end would backtrack. */
function bare(text) {
  const trailing = text.includes("(") ? ".,;:!?'*_" : ".,;:!?'*_)";
  let end = text.length;
  while (trailing.includes(text[end - 1])) end--;
  const url = text.slice(0, end);
  return parseUrl(url) ? [link(url, {}, url), text.slice(end)].filter(Boolean) : [text];
}

const quote = (text) => text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&");
/** What `marked` looks for: a name where it stands alone, or a text anywhere. */
export const word = (name) => name && new RegExp(`(?<![\\w-])(${quote(name)})(?![\\w-])`, "i");
export const anywhere = (text) => new RegExp(`(${quote(text)})`, "i");

/** Marks the first `MAX_MARKS` matches of a pattern, which may be missing. */
export function marked(text, pattern) {
  const parts = pattern ? text.split(pattern) : [text];
  if (parts.length > 2 * MAX_MARKS) parts.push(parts.splice(2 * MAX_MARKS).join(""));
  return parts.map((part, n) => (n % 2 ? ["mark", {}, part] : part)).filter((part) => part !== "");
}

function pieces(text, pattern, own, make) {
  const out = [];
  let end = 0;
  for (const found of text.matchAll(pattern)) {
    out.push(...marked(text.slice(end, found.index), own), ...make(found));
    end = found.index + found[0].length;
    if (out.length > 2 * MAX_ELEMENTS) break;
  }
  out.push(...marked(text.slice(end), own));
  return out;
}

/** Text as it is, with its addresses as links and the reader's own name marked. */
export function plain(text, own) {
  const tree = pieces(visible(text), LINK, own, ([url]) => bare(url));
  return countElements(tree) > MAX_ELEMENTS ? [visible(text)] : tree;
}

function inline(text, own) {
  return pieces(text, INLINE, own, ([source, code, bold, italic, struck, label, target, url]) => {
    if (code) return [["code", {}, code]];
    if (bold) return [["b", {}, ...inline(bold, own)]];
    if (italic) return [["em", {}, ...inline(italic, own)]];
    if (struck) return [["s", {}, ...inline(struck, own)]];
    if (label) return [parseUrl(target) ? link(target, {}, label) : source];
    return bare(url);
  });
}

const ITEM = /^\s{0,8}(?:([-*+])|(\d{1,9})[.)])\s+(.*)$/;

/** Markdown as a list of blocks. */
export function markdown(text, own) {
  const blocks = [];
  const lines = visible(text).split("\n");
  const unformatted = [["p", {}, lines.join("\n")]];
  if (lines.length > 4 * MAX_ELEMENTS) return unformatted;
  for (let n = 0; n < lines.length; n++) {
    const item = ITEM.exec(lines[n]);
    const last = blocks.at(-1);
    if (lines[n].startsWith("```")) {
      const code = [];
      while (++n < lines.length && !lines[n].startsWith("```")) code.push(lines[n]);
      blocks.push(["pre", {}, code.join("\n")]);
    } else if (item) {
      const tag = item[1] ? "ul" : "ol";
      const content = ["li", {}, ...inline(item[3], own)];
      if (last?.[0] === tag) last.push(content);
      else blocks.push([tag, item[2] ? { start: item[2] } : {}, content]);
    } else if (/^#{1,6}\s/.test(lines[n])) {
      blocks.push(["p", { class: "title" }, ...inline(lines[n].replace(/^#+\s+/, ""), own)]);
    } else if (/^>\s?/.test(lines[n])) {
      const quoted = inline(lines[n].replace(/^>\s?/, ""), own);
      if (last?.[0] === "blockquote") last.push("\n", ...quoted);
      else blocks.push(["blockquote", {}, ...quoted]);
    } else if (!lines[n].trim()) {
      blocks.push(null);
    } else if (last?.[0] === "p" && !last[1].class) {
      last.push("\n", ...inline(lines[n], own));
    } else {
      blocks.push(["p", {}, ...inline(lines[n], own)]);
    }
  }
  return countElements(blocks) > MAX_ELEMENTS ? unformatted : blocks.filter(Boolean);
}

/** Whether a text means something else as Markdown than as plain text. */
export function isMarkdown(text) {
  const differs = (node) => Array.isArray(node) && (!["p", "a"].includes(node[0]) || node.slice(2).some(differs));
  return markdown(text).some(differs) || /\]\(https?:/.test(text);
}
