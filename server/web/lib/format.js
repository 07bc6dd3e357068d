// Formats times, durations and numbers for display.

/** @typedef {Date | string | number} Timestamp A date, an ISO 8601 string or Unix milliseconds. */

const LOCALE = "en-GB";
const DATE_PARTS = /** @type {const} */ ({ weekday: "long", day: "numeric", month: "long" });
const DATE = new Intl.DateTimeFormat(LOCALE, DATE_PARTS);
const DATE_WITH_YEAR = new Intl.DateTimeFormat(LOCALE, { ...DATE_PARTS, year: "numeric" });
const TIME = new Intl.DateTimeFormat(LOCALE, { hour: "2-digit", minute: "2-digit" });
const EXACT_TIME = new Intl.DateTimeFormat(LOCALE, { timeStyle: "medium" });
const WEEKDAY = new Intl.DateTimeFormat(LOCALE, { weekday: "long" });
const DAY = new Intl.DateTimeFormat(LOCALE, { day: "numeric", month: "long" });
const MONTH = new Intl.DateTimeFormat(LOCALE, { month: "long", year: "numeric" });
const SHORT_DATE = new Intl.DateTimeFormat(LOCALE, {
  ...DATE_PARTS,
  weekday: "short",
  month: "short",
});
const LIST = new Intl.ListFormat(LOCALE);
const NUMBER = new Intl.NumberFormat(LOCALE, { maximumFractionDigits: 1 });
const READING = new Intl.NumberFormat(LOCALE, { maximumSignificantDigits: 7 });

const SECOND = { seconds: 1, symbol: "s", threshold: 0 };
const DURATION_UNITS = [
  { seconds: 86_400, symbol: "d", threshold: 1.5 * 86_400 },
  { seconds: 3600, symbol: "h", threshold: 1.5 * 3600 },
  { seconds: 60, symbol: "min", threshold: 60 },
];
const BYTE_UNITS = ["B", "kB", "MB", "GB", "TB"];

/**
 * Formats the time of day: "14:03".
 * @param {Timestamp} timestamp
 */
export const formatTime = (timestamp) => TIME.format(new Date(timestamp));

/**
 * Formats the time of day with seconds: "14:03:27".
 * @param {Timestamp} timestamp
 */
export const formatExactTime = (timestamp) => EXACT_TIME.format(new Date(timestamp));

/**
 * Formats a date: "Friday 20 November". The current year is omitted.
 * @param {Timestamp} timestamp
 */
export function formatDate(timestamp) {
  const date = new Date(timestamp);
  return (date.getFullYear() === new Date().getFullYear() ? DATE : DATE_WITH_YEAR).format(date);
}

/**
 * Formats a date and time. Today's date is omitted.
 * @param {Timestamp} timestamp
 */
export function formatDateTime(timestamp) {
  const date = formatDate(timestamp);
  const time = formatTime(timestamp);
  return date === formatDate(Date.now()) ? time : `${date}, ${time}`;
}

/**
 * Formats a time as briefly as is unambiguous: "today 14:03", "Friday 18:00" or "7 January 23:41".
 * @param {Timestamp} timestamp
 */
export function formatMoment(timestamp, now = Date.now()) {
  const date = new Date(timestamp);
  const midnights = new Date(date).setHours(0, 0, 0, 0) - new Date(now).setHours(0, 0, 0, 0);
  const days = Math.round(midnights / 86_400_000);
  const year = Math.abs(days) > 180 ? ` ${date.getFullYear()}` : "";
  const day = days > 0 && days < 7 ? WEEKDAY.format(date) : DAY.format(date) + year;
  return `${["yesterday", "today", "tomorrow"][days + 1] ?? day} ${formatTime(date)}`;
}

/**
 * Formats a period: "Mon 18 Jan 09:00 to Mon 25 Jan 09:00".
 * @param {{ readonly start: Timestamp, readonly end: Timestamp }} period
 */
export function formatPeriod({ start, end }) {
  const [first, last] = [start, end].map(formatShortDate);
  return `${first} ${formatTime(start)} to ${last === first ? "" : `${last} `}${formatTime(end)}`;
}

/**
 * Formats a range of days: "11 January to 24 January".
 * @param {Date} first
 * @param {Date} last
 */
export const formatDays = (first, last) => `${DAY.format(first)} to ${DAY.format(last)}`;

/**
 * Formats a day briefly: "Mon 4 Jan".
 * @param {Timestamp} timestamp
 */
export const formatShortDate = (timestamp) => SHORT_DATE.format(new Date(timestamp));

/**
 * Formats a month: "January 2027".
 * @param {Date} date
 */
export const formatMonth = (date) => MONTH.format(date);

/**
 * Joins words: "push, SMS and call".
 * @param {string[]} words
 */
export const formatList = (words) => LIST.format(words);

/** @param {string} text */
export const capitalize = (text) => text.charAt(0).toUpperCase() + text.slice(1);

/**
 * Formats a number with at most one decimal place: "12,400" or "0.4".
 * @param {number} value
 */
export const formatNumber = (value) => NUMBER.format(value);

/**
 * Formats a device's reading without losing its precision: "-17.94" or "0.0032".
 * @param {number} value
 */
export const formatReading = (value) =>
  Math.abs(value) < 1e12 ? READING.format(value || 0) : value.toExponential(3);

/**
 * Formats a measurement, with a decimal place only below 10.
 * @param {number} value
 */
export const formatRounded = (value) => formatNumber(value < 10 ? value : Math.round(value));

/**
 * Formats a duration in a single unit: "41 d", "3 h", "48 min" or "7 s".
 * @param {number} seconds
 */
export function formatDuration(seconds) {
  const unit = DURATION_UNITS.find(({ threshold }) => seconds >= threshold) ?? SECOND;
  return `${Math.round(seconds / unit.seconds)} ${unit.symbol}`;
}

/**
 * Formats a duration without rounding: "1 h 30 min".
 * @param {number} seconds
 */
export function formatInterval(seconds) {
  const parts = [];
  let rest = seconds;
  for (const unit of [...DURATION_UNITS, SECOND]) {
    if (rest >= unit.seconds) parts.push(`${Math.floor(rest / unit.seconds)} ${unit.symbol}`);
    rest %= unit.seconds;
  }
  return parts.join(" ") || "0 s";
}

/**
 * Formats a time relative to the present: "3 min ago", "just now" or "in 2 h".
 * @param {Timestamp} timestamp
 */
export function formatRelative(timestamp, now = Date.now()) {
  const seconds = (new Date(timestamp).getTime() - now) / 1000;
  if (seconds >= 1) return `in ${formatDuration(seconds)}`;
  return seconds > -5 ? "just now" : `${formatDuration(-seconds)} ago`;
}

/**
 * Formats a size in decimal units: "2.4 MB".
 * @param {number} bytes
 */
export function formatBytes(bytes) {
  const power = Math.min(BYTE_UNITS.length - 1, Math.floor(Math.log10(Math.max(bytes, 1)) / 3));
  return `${formatNumber(bytes / 1000 ** power)} ${BYTE_UNITS[power]}`;
}

/**
 * Formats a count with its noun: "1 message" or "2 messages".
 * @param {number} count
 * @param {string} singular
 */
export const pluralize = (count, singular, plural = `${singular}s`) =>
  `${formatNumber(count)} ${count === 1 ? singular : plural}`;

/**
 * Returns the message of a caught error.
 * @param {unknown} error
 */
export const errorMessage = (error) => (error instanceof Error ? error.message : String(error));
