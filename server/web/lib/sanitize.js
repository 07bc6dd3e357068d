// The trust boundary for message content.
//
// The hub forwards payloads and headers unchecked. `sanitize` converts them to bounded values of
// known types before they enter the store, and drops invalid headers.

import { MAX_JSON_DEPTH, MAX_KEY_BYTES, MAX_TITLE_BYTES } from "./constants.js";
import { formatBytes } from "./format.js";
import { singleLine, truncate } from "./text.js";

/**
 * @typedef {object} MessageHeaders
 * @property {string} title
 * @property {number} priority From 1 (lowest) to 5 (highest).
 * @property {string} tags Comma-separated.
 * @property {URL | null} click The link target of the title.
 * @property {URL | null} icon
 * @property {Attachment | null} attachment
 * @property {string | null} image The payload as a `data:` URL, if it is a raster image.
 * @property {Action[]} actions
 * @property {boolean} isMarkdown
 * @property {string} sequence The key. A later message with it replaces this one.
 * @property {boolean} isRemoval Whether the message deletes the earlier message with the same
 *   key. A removal is not displayed.
 * @property {boolean} isEdited
 * @property {string} deletedBy Who deleted the message, if only its tombstone remains.
 * @property {AlertHeader | null} alert
 * @property {boolean} isTyped Whether a person has typed the message in a chat client.
 * @property {boolean} isHeartbeat Whether the message is a ping to a monitor.
 * @property {boolean} isCheck Whether the message is the reading of one of the hub's probes.
 */
/** @typedef {"open" | "acked" | "resolved"} AlertState */
/**
 * @typedef {object} AlertHeader
 * @property {AlertState} state The state that the sender requested.
 * @property {number} id The ID of the alert's occurrence, or 0 if the message matched none.
 * @property {number} count How often the occurrence has been opened.
 * @property {boolean} isDuplicate Whether the message left the alert's state unchanged.
 * @property {string} change The words that the hub has put before the text or the title, if any.
 */
/** @typedef {{ url: URL, name: string, isImage: boolean, size: number | null }} Attachment */
/** @typedef {{ type: "copy", label: string, value: string }} CopyAction */
/** @typedef {{ type: "view", label: string, url: URL }} ViewAction */
/**
 * @typedef {object} HttpAction
 * @property {"http"} type
 * @property {string} label
 * @property {URL} url
 * @property {string} method
 * @property {[name: string, value: string][]} headers
 * @property {string} body
 */
/** @typedef {CopyAction | ViewAction | HttpAction} Action */

// All lengths are in characters.

/** Twice the longest text that the HTTP API accepts. */
export const MAX_PAYLOAD_LENGTH = 64 * 1024;
/** Alerts from Kubernetes often have more than 20 labels. */
const MAX_TAGS = 40;
/** Enough for a label whose value is a host name or a path. */
const MAX_TAG_LENGTH = 128;
const MAX_LABEL_LENGTH = 64;
const MAX_FILE_NAME_LENGTH = 255;
const MAX_URL_LENGTH = 4096;
/** Matches ntfy's limit. */
const MAX_ACTIONS = 3;
/**
 * The limit on an action's JSON. It is low because the confirmation dialog displays the whole
 * request.
 */
const MAX_ACTION_LENGTH = 8192;

/** The limit on the Base64 text of an image that is displayed. */
const MAX_IMAGE_LENGTH = 8 << 20;
/**
 * The image formats, recognized by their first bytes and never by a header. SVG is excluded,
 * because it is a document that can contain scripts.
 */
const IMAGE_SIGNATURES = Object.entries({
  png: /^\x89PNG\r\n/,
  jpeg: /^\xff\xd8\xff/,
  gif: /^GIF8[79]a/,
  webp: /^RIFF.{4}WEBP/s,
});

export const Priority = Object.freeze({ MIN: 1, LOW: 2, DEFAULT: 3, HIGH: 4, MAX: 5 });

/** @type {Map<string, number>} */
const PRIORITY_BY_NAME = new Map([["urgent", Priority.MAX]]);
for (const [name, priority] of Object.entries(Priority)) {
  PRIORITY_BY_NAME.set(name.toLowerCase(), priority).set(String(priority), priority);
}

/**
 * Whether `value` is a JSON object or array.
 * @param {unknown} value
 * @returns {value is Record<string, unknown>}
 */
export const isObject = (value) => value !== null && typeof value === "object";

/** @param {unknown} value */
const stringOrEmpty = (value) => (typeof value === "string" ? value : "");

/**
 * @param {unknown} value
 * @returns {boolean}
 */
const isTooDeep = (value, levels = MAX_JSON_DEPTH) =>
  isObject(value) &&
  (levels === 0 || Object.values(value).some((child) => isTooDeep(child, levels - 1)));

/**
 * Parses a header that contains JSON. Returns `null` if it is malformed, too long or too deep.
 * @param {string} text
 * @returns {unknown}
 */
function parseJson(text) {
  if (!text || text.length > MAX_PAYLOAD_LENGTH) return null;
  try {
    const value = JSON.parse(text);
    return isTooDeep(value) ? null : value;
  } catch {
    return null;
  }
}

/**
 * Parses an HTTP(S) URL relative to the page. Returns `null` for other schemes, and for URLs with
 * user info, which can disguise the host.
 * @param {unknown} value
 */
export function parseUrl(value) {
  const text = stringOrEmpty(value);
  const base = globalThis.location?.href;
  if (!text || text.length > MAX_URL_LENGTH || !URL.canParse(text, base)) return null;
  const url = new URL(text, base);
  return /^https?:$/.test(url.protocol) && !url.username && !url.password ? url : null;
}

/**
 * Returns the path of `url` if it refers to an uploaded file, and `null` otherwise. Only these
 * paths are loaded without a click.
 * @param {Readonly<URL>} url
 */
export const uploadPath = ({ pathname }) =>
  /^\/file\/[a-z\d]+\.[a-z\d]+$/i.test(pathname) ? pathname : null;

/**
 * Whether an `http` action may request `url`, which must be on the hub and outside its command API.
 * @param {Readonly<URL>} url
 * @param {string} hubOrigin
 */
export function isAllowedActionUrl(url, hubOrigin) {
  try {
    // The hub's router decodes segments and skips empty ones. A proxy may also resolve encoded dot
    // segments.
    const segments = decodeURIComponent(url.pathname).split("/").filter(Boolean);
    const hasDotSegment = segments.some((segment) => /^\.\.?$/.test(segment));
    return url.origin === hubOrigin && segments[0] !== "v1" && !hasDotSegment;
  } catch {
    return false;
  }
}

/**
 * @param {unknown} file
 * @returns {Attachment | null}
 */
function parseAttachment(file) {
  if (!isObject(file)) return null;
  const url = parseUrl(file.url);
  if (!url) return null;

  const name = singleLine(stringOrEmpty(file.name), MAX_FILE_NAME_LENGTH) || "file";
  const type = stringOrEmpty(file.type);
  const isImage = type ? type.startsWith("image/") : /\.(png|jpe?g|gif|webp|avif)$/i.test(name);
  const size = Number.isSafeInteger(file.size) ? Number(file.size) : 0;
  return { url, name, isImage, size: size > 0 ? size : null };
}

/**
 * @param {unknown} action
 * @returns {Action | null}
 */
function parseAction(action) {
  if (!isObject(action) || JSON.stringify(action).length > MAX_ACTION_LENGTH) return null;
  const type = stringOrEmpty(action.action);
  const label = singleLine(stringOrEmpty(action.label), MAX_LABEL_LENGTH).trim() || type;
  if (type === "copy") return { type, label, value: stringOrEmpty(action.value) };

  const url = parseUrl(action.url);
  if (url && type === "view") return { type, label, url };

  const method = stringOrEmpty(action.method).toUpperCase() || "POST";
  if (!url || type !== "http" || !/^(GET|POST|PUT|PATCH|DELETE)$/.test(method)) return null;
  /** @type {HttpAction["headers"]} */
  const headers = [];
  for (const [name, value] of Object.entries(isObject(action.headers) ? action.headers : {})) {
    if (value && typeof value === "string") headers.push([name, value]);
  }
  return { type, label, url, method, headers, body: stringOrEmpty(action.body) };
}

/** @param {string} text */
const isKey = (text) =>
  text.trim() !== "" && new TextEncoder().encode(text).length <= MAX_KEY_BYTES;

/** @param {string} text */
const countOrZero = (text) => (/^\d{1,15}$/.test(text) ? Number(text) : 0);

/**
 * @param {(name: string) => string} header
 * @returns {AlertHeader | null}
 */
function parseAlert(header) {
  const state = header("alert").toLowerCase();
  if (state !== "open" && state !== "acked" && state !== "resolved") return null;
  return {
    state,
    id: countOrZero(header("alert-id")),
    count: countOrZero(header("alert-count")),
    isDuplicate: header("alert-duplicate") === "true",
    change: singleLine(header("alert-change"), MAX_TITLE_BYTES),
  };
}

/**
 * Bounds the size and depth of a payload. Oversized JSON becomes truncated text.
 * @param {unknown} data
 * @returns {unknown}
 */
export function sanitizePayload(data = "") {
  if (isTooDeep(data)) return "(JSON nested too deeply to display)";
  const text = typeof data === "string" ? data : JSON.stringify(data);
  if (text.length <= MAX_PAYLOAD_LENGTH) return data;
  return truncate(text, MAX_PAYLOAD_LENGTH, "… (truncated)");
}

/**
 * Returns the format of the image that `base64` encodes, if any.
 * @param {string} base64
 */
function imageFormat(base64) {
  const isWellFormed = /^[\da-z+/]{16}/i.test(base64) && !/[^\da-z+/=]/i.test(base64);
  if (!isWellFormed || base64.length > MAX_IMAGE_LENGTH) return undefined;
  const start = atob(base64.slice(0, 16));
  return IMAGE_SIGNATURES.find(([, signature]) => signature.test(start))?.[0];
}

/**
 * @param {string} base64
 * @param {string} [format] The image format, if any.
 */
function describeBinary(base64, format) {
  const kind = format ? `${format.toUpperCase()} image` : "binary";
  const padding = base64.endsWith("==") ? 2 : Number(base64.endsWith("="));
  return `(${kind}, ${formatBytes(Math.floor(((base64.length - padding) * 3) / 4))})`;
}

/**
 * Returns a message's bounded payload and parsed headers, with defaults. Never throws.
 * @param {{ from?: string, data?: unknown, headers?: Readonly<Record<string, unknown>> }} message
 * @returns {{ data: unknown, headers: MessageHeaders }}
 */
export function sanitize({ from = "", data, headers }) {
  /** @param {string} name */
  const header = (name) => stringOrEmpty(headers?.[name]);
  const base64 = header("encoding") === "base64" ? stringOrEmpty(data) : "";
  const format = imageFormat(base64);
  const actions = parseJson(header("actions"));
  const alert = parseAlert(header);
  const deletedBy = data === "" ? singleLine(header("deleted-by"), MAX_LABEL_LENGTH) : "";
  return {
    data: base64 ? describeBinary(base64, format) : sanitizePayload(data),
    headers: {
      title: singleLine(header("title"), MAX_TITLE_BYTES),
      priority: PRIORITY_BY_NAME.get(header("priority").toLowerCase()) ?? Priority.DEFAULT,
      tags: header("tags")
        .split(",", MAX_TAGS)
        .map((tag) => singleLine(tag, MAX_TAG_LENGTH))
        .join(","),
      click: parseUrl(header("click")),
      icon: parseUrl(header("icon")),
      attachment: parseAttachment(parseJson(header("attachment"))),
      image: format ? `data:image/${format};base64,${base64}` : null,
      actions: Array.isArray(actions)
        ? actions.slice(0, MAX_ACTIONS).flatMap((action) => parseAction(action) ?? [])
        : [],
      isMarkdown: header("content-type").startsWith("text/markdown"),
      sequence: isKey(header("sequence")) ? header("sequence") : "",
      isRemoval: /^message_(delete|clear)$/.test(header("event")) && !alert && !deletedBy,
      isEdited: Boolean(header("edited")),
      deletedBy,
      alert,
      isTyped: Boolean(header("typed")),
      isHeartbeat: Boolean(header("heartbeat")),
      // Only the hub has such a name, so no writer can hide a message with this header.
      isCheck: header("heartbeat") === "probe" && from.startsWith("$"),
    },
  };
}
