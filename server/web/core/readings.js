// The readings in a channel's history: their fields, and their numbers over time.

/** @import { MessageHeaders } from "../lib/sanitize.js" */
/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { StoredMessage } from "./events.js" */
/** @import { HistoryReply } from "./protocol.js" */

import { isObject, sanitize } from "../lib/sanitize.js";

/**
 * `at` is in Unix milliseconds. `value` is NaN where a measurement has failed.
 * @typedef {{ at: number, value: number }} Point
 */
/** @typedef {{ limit: number, since?: string, before?: string }} PageArgs */

/** More than a channel keeps by default, and than a week has minutes. */
export const MAX_MESSAGES = 12_000;
const PAGE_SIZE = 1000;
/** The hub shortens a page of large messages, so this bounds the bytes. */
const MAX_PAGES = 16;
/** A channel that fills a page within this time is too busy to load its past again. */
const BUSY_PAGE_MS = 60_000;
const MAX_FIELDS = 64;
const MAX_FIELD_LENGTH = 100;
const MAX_DEPTH = 6;
const NUMBER = /^[-+]?(\d{1,20}(\.\d{0,20})?|\.\d{1,20})(e[-+]?\d\d?)?$/i;
const MAX_NUMBER_LENGTH = 64;
/** Digits, and then a unit such as `°C`, `%` or `ug/m3`, but not the rest of a time or a sentence. */
const QUANTITY = /^([-+.,\d]+)\s*(?:° )?[^\d\s:]*(?:m[23])?$/;
/** A comma that may as well separate thousands. */
const THOUSANDS = /^[-+]?[1-9]\d{0,2},\d{3}$/;
/** What devices and gateways send in place of a value that they do not have. */
const PLACEHOLDER = /^(|null|-?nan|unavailable|unknown)$/i;
/** A string of JSON, or else a value without quotes, such as `nan`, `21,5` or nothing at all. */
const STRING_OR_BARE = /("(?:[^"\\]|\\.)*"?)|(?<=:)(?:[^"{}[\]:,]|,\d)*(?=[,}])|-?\bnan\b/gi;
/** Fields that describe the device or the message, and are rarely what it measures. */
const SECONDARY_FIELD = /battery|linkquality|voltage|rssi|version|status|(^|[._])(id|ts|time)$/i;

/**
 * Whether a text is a number with a decimal point and without a unit, as a limit must be.
 * @param {string} text
 */
export const isPlainNumber = (text) => NUMBER.test(text);

/**
 * Returns the number in a value as the hub's conditions read it, or else NaN. A unit may follow it,
 * and its decimal mark may be a comma.
 * @param {string} text
 */
export function toNumber(text) {
  if (text.length > MAX_NUMBER_LENGTH) return Number.NaN;
  if (isPlainNumber(text.trim())) return Number(text);
  const [, digits = ""] = QUANTITY.exec(text.trim().replace("−", "-")) ?? [];
  const number = digits.replace(",", ".");
  return isPlainNumber(number) && !THOUSANDS.test(digits) ? Number(number) : Number.NaN;
}

/**
 * Whether a value of {@link fieldsOf} is a list.
 * @param {string} text
 */
export const isList = (text) => text === "[]" || text === "[…]";

/**
 * Whether a message can be a reading. Chat, alerts, the pings of jobs and the text of a file are not.
 * @param {{ readonly headers: DeepReadonly<MessageHeaders> }} message
 */
export const isReading = ({ headers }) =>
  headers.isCheck ||
  !(
    headers.isTyped ||
    headers.isHeartbeat ||
    headers.alert ||
    headers.deletedBy ||
    headers.attachment
  );

/**
 * Returns the values in a payload as text, by their dotted path. That of a plain value is empty.
 * A list follows its entries, as `[]` or `[…]`.
 * @param {unknown} payload Sanitized. JSON may be inside a string, as it is when sent over MQTT.
 */
export function fieldsOf(payload) {
  /** @type {Map<string, string>} */
  const fields = new Map();
  /**
   * @param {unknown} value
   * @param {string[]} path
   */
  function visit(value, path) {
    if (fields.size >= MAX_FIELDS || path.length > MAX_DEPTH || value === null) return;
    if (isObject(value)) for (const key of Object.keys(value)) visit(value[key], [...path, key]);

    const field = path.join(".");
    if (fields.size >= MAX_FIELDS || field.length > MAX_FIELD_LENGTH) return;
    if (Array.isArray(value)) fields.set(field, value.length ? "[…]" : "[]");
    else if (!isObject(value)) fields.set(field, String(value));
  }
  visit(parseJson(payload), []);
  return fields;
}

/** @param {unknown} payload */
function parseJson(payload) {
  if (typeof payload !== "string") return payload;
  // Firmware in C may send the end of its string too.
  const text = payload.replace(/(?<!\0)\0+$/, "").trim();
  if (!/^[{["]/.test(text)) return text;
  // Firmware also formats JSON by hand. In quotes, a bad value costs only its field.
  const quoteBare = () =>
    text.replace(STRING_OR_BARE, (bare, string) => string ?? JSON.stringify(bare.trim()));
  return tryParse(text) ?? tryParse(quoteBare()) ?? text;
}

/**
 * @param {string} json
 * @returns {unknown}
 */
function tryParse(json) {
  try {
    return JSON.parse(json);
  } catch {
    return undefined;
  }
}

/**
 * Whether a message is a reading with a number.
 * @param {{ readonly data: unknown, readonly headers: DeepReadonly<MessageHeaders> }} message
 */
export const hasNumber = (message) =>
  isReading(message) &&
  [...fieldsOf(message.data).values()].some((text) => !Number.isNaN(toNumber(text)));

/**
 * Returns the latest usable value of each field in some readings, or "" if it has had none.
 * @param {StoredMessage[]} messages Oldest first.
 */
export function latestValues(messages) {
  const readings = messages.map(sanitize).filter(isReading).reverse();
  /** @type {Map<string, string>} */
  const values = new Map();
  for (const [field, text] of readings.flatMap(({ data }) => [...fieldsOf(data)])) {
    const isWanted = values.has(field) ? !values.get(field) : values.size < MAX_FIELDS;
    if (isWanted && (field || text)) values.set(field, PLACEHOLDER.test(text) ? "" : text);
  }
  return values;
}

/**
 * Guesses which field a device is there to measure.
 * @param {string[]} fields
 */
export const mainField = (fields) =>
  fields.find((field) => /(^|\.)(temperature|power|water_leak)$/i.test(field)) ??
  fields.find((field) => !SECONDARY_FIELD.test(field)) ??
  fields[0];

/** The numbers in the newest messages of one channel, up to {@link MAX_MESSAGES}. */
export class Readings {
  /** @type {Map<string, Point[]>} By field, oldest first. */
  series = new Map();
  /** Whether the readings are the checks of a probe. */
  isProbe = false;
  /** The ID of the newest message. */
  newestId = "";
  /** The ID of the newest message about an alert. */
  newestAlertId = "";
  /** Whether the hub has older messages than those that have been read. */
  hasOlder = false;

  #fetch;
  #oldestId = "";
  /** @type {number[]} The times of the messages, oldest first. */
  #times = [];
  #pagesLeft = MAX_PAGES;

  /** @param {(args: PageArgs) => Promise<HistoryReply>} fetch */
  constructor(fetch) {
    this.#fetch = fetch;
  }

  /** The time of the oldest message that has been read, in Unix milliseconds. */
  get oldestAt() {
    return this.#times[0] ?? Infinity;
  }

  /** Whether no older messages will be read. */
  get isFull() {
    return this.#pagesLeft === 0;
  }

  /**
   * Reads the new messages, and older ones back to a time. Calls must not overlap.
   * @param {number} start In Unix milliseconds.
   */
  async load(start) {
    const since = this.newestId || undefined;
    const { messages, truncated } = await this.#fetch({ limit: PAGE_SIZE, since });
    // Messages may be missing between a full page and the ones in memory.
    if (truncated || messages.length === PAGE_SIZE) this.#restart(messages);
    this.#oldestId ||= messages[0]?.id ?? "";
    this.newestId = messages.at(-1)?.id ?? this.newestId;
    this.#add(messages);

    while (this.hasOlder && this.oldestAt > start && !this.isFull) {
      this.#pagesLeft--;
      const page = await this.#fetch({ limit: PAGE_SIZE, before: this.#oldestId });
      this.#oldestId = page.older ?? "";
      this.hasOlder = Boolean(page.older);
      this.#add(page.messages);
    }
  }

  /** @param {StoredMessage[]} page */
  #restart(page) {
    const duration = Date.parse(page.at(-1)?.at ?? "") - Date.parse(page[0]?.at ?? "");
    this.#pagesLeft = this.newestId && duration < BUSY_PAGE_MS ? 0 : MAX_PAGES;
    this.#oldestId = "";
    this.hasOlder = true;
    this.#dropBefore(Infinity);
  }

  /** @param {StoredMessage[]} messages */
  #add(messages) {
    if (!messages.length) return;
    for (const wire of messages) {
      const at = Date.parse(wire.at);
      const message = sanitize(wire);
      this.#times.push(at);
      if (message.headers.alert && wire.id > this.newestAlertId) this.newestAlertId = wire.id;
      if (isReading(message)) this.#addReading(at, fieldsOf(message.data), message.headers.isCheck);
    }
    this.#times.sort((a, b) => a - b);
    for (const points of this.series.values()) points.sort((a, b) => a.at - b.at);

    if (this.#times.length <= MAX_MESSAGES) return;
    this.#pagesLeft = 0;
    this.hasOlder = true;
    this.#dropBefore(this.#times.at(-MAX_MESSAGES) ?? 0);
  }

  /**
   * @param {number} at
   * @param {Map<string, string>} fields
   * @param {boolean} isCheck
   */
  #addReading(at, fields, isCheck) {
    const hasFailed = isCheck && fields.get("ok") !== "true";
    if (isCheck) this.isProbe = true;
    for (const [field, text] of fields) {
      const value = toNumber(text);
      if (Number.isNaN(value)) continue;
      if (!this.series.has(field) && this.series.size < MAX_FIELDS) this.series.set(field, []);
      // A refused connection must not look like a fast response.
      this.series.get(field)?.push({ at, value: hasFailed && field === "ms" ? Number.NaN : value });
    }
  }

  /** @param {number} start In Unix milliseconds. */
  #dropBefore(start) {
    /** @param {Point} point */
    const isKept = ({ at }) => at >= start;
    this.#times = this.#times.filter((at) => at >= start);
    for (const [field, points] of this.series) this.series.set(field, points.filter(isKept));
  }
}
