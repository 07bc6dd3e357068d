// The trust boundary for message content. The hub forwards payloads and headers unchecked; `sanitize` turns them into bounded
// values of known types before they enter the state. Invalid headers are dropped. No other module parses a header.

import { bytes, line, truncate } from "./text.js";

/** Characters of a payload that are retained: twice the longest text that HTTP accepts. */
export const MAX_TEXT = 64 << 10;
const MAX_DEPTH = 32; // the hub's own limit for JSON
const MAX_TITLE = 1024; // as over HTTP
const MAX_TAGS = 20;
const MAX_LABEL = 64;
const MAX_FILE_NAME = 255;
const MAX_SEQUENCE = 256;
const MAX_URL = 4096;
const MAX_ACTIONS = 3; // as in ntfy
/** Characters of an action as JSON. The confirmation dialog shows all of them. */
const MAX_ACTION = 8192;

const PRIORITIES = new Map(Object.entries({ min: 1, low: 2, default: 3, high: 4, max: 5, urgent: 5, 1: 1, 2: 2, 3: 3, 4: 4, 5: 5 }));

const isObject = (value) => value !== null && typeof value === "object";
const string = (value) => (typeof value === "string" ? value : "");
const isTooDeep = (value, levels = MAX_DEPTH) =>
  isObject(value) && (levels === 0 || Object.values(value).some((child) => isTooDeep(child, levels - 1)));

/** Parses a header that contains JSON. Returns null if it is malformed, too long or too deep. */
function parseJson(text) {
  if (!string(text) || text.length > MAX_TEXT) return null;
  try {
    const value = JSON.parse(text);
    return isTooDeep(value) ? null : value;
  } catch {
    return null;
  }
}

/** Parses an HTTP(S) URL relative to the page. Returns null for other schemes, and for user info, which disguises the host. */
export function parseUrl(text) {
  const base = globalThis.location?.href;
  if (!string(text) || text.length > MAX_URL || !URL.canParse(text, base)) return null;
  const url = new URL(text, base);
  return /^https?:$/.test(url.protocol) && !url.username && !url.password ? url : null;
}

/** The path of an uploaded file, or null. It is the only URL that is loaded without a click, and it never has a query. */
export const uploadPath = (url) => (/^\/file\/[a-z\d]+\.[a-z\d]+$/i.test(url.pathname) ? url.pathname : null);

/** Whether an `http` action may request `url`: anything on the hub at `origin` except its commands. */
export function isActionTarget(url, origin) {
  try {
    // The hub's router decodes segments and skips empty ones; a proxy may also resolve encoded dot segments.
    const segments = decodeURIComponent(url.pathname).split("/").filter(Boolean);
    return url.origin === origin && segments[0] !== "v1" && !segments.some((segment) => /^\.\.?$/.test(segment));
  } catch {
    return false;
  }
}

function parseAttachment(file) {
  const url = parseUrl(file?.url);
  if (!url) return null;
  const [name, type] = [line(string(file.name), MAX_FILE_NAME) || "file", string(file.type)];
  const isImage = type ? type.startsWith("image/") : /\.(png|jpe?g|gif|webp|avif)$/i.test(name);
  return { url, name, isImage, size: Number.isSafeInteger(file.size) && file.size > 0 ? file.size : null };
}

function parseAction(action) {
  if (!isObject(action) || JSON.stringify(action).length > MAX_ACTION) return null;
  const type = string(action.action);
  const label = line(string(action.label), MAX_LABEL).trim() || type;
  if (type === "copy") return { type, label, value: string(action.value) };

  const url = parseUrl(action.url);
  if (url && type === "view") return { type, label, url };

  const method = string(action.method).toUpperCase() || "POST";
  if (!url || type !== "http" || !/^(GET|POST|PUT|PATCH|DELETE)$/.test(method)) return null;
  const headers = Object.entries(isObject(action.headers) ? action.headers : {}).filter(([, value]) => string(value));
  return { type, label, url, method, headers, body: string(action.body) };
}

/** Bounds a payload. JSON that is too long becomes truncated text. */
export function sanitizePayload(data = "") {
  if (isTooDeep(data)) return "(JSON that is nested too deeply to display)";
  const text = typeof data === "string" ? data : JSON.stringify(data);
  return text.length > MAX_TEXT ? truncate(text, MAX_TEXT, "… (truncated)") : data;
}

/** Returns the text that replaces a binary payload. */
function summarize(base64) {
  const padding = base64.endsWith("==") ? 2 : Number(base64.endsWith("="));
  return `(binary, ${bytes(Math.floor(((base64.length - padding) * 3) / 4))})`;
}

/** Returns a message's bounded payload and parsed headers. Every header is present in the result. Never throws. */
export function sanitize({ data, headers }) {
  const header = (name) => string(headers?.[name]);
  const actions = parseJson(header("actions"));
  return {
    data: header("encoding") === "base64" && string(data) ? summarize(data) : sanitizePayload(data),
    headers: {
      title: line(header("title"), MAX_TITLE),
      priority: PRIORITIES.get(header("priority").toLowerCase()) ?? 3,
      tags: header("tags").split(",", MAX_TAGS).map((tag) => line(tag, MAX_LABEL)).join(","),
      click: parseUrl(header("click")),
      attachment: parseAttachment(parseJson(header("attachment"))),
      actions: Array.isArray(actions) ? actions.slice(0, MAX_ACTIONS).map(parseAction).filter(Boolean) : [],
      isMarkdown: header("content-type").startsWith("text/markdown"),
      sequence: header("sequence").length <= MAX_SEQUENCE ? header("sequence") : "",
      isRemoval: Boolean(header("event")),
    },
  };
}
