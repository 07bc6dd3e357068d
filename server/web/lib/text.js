// Words and figures for people: times, durations, numbers, names. Pure functions; whoever shows something asks here.

const day = new Intl.DateTimeFormat("en-GB", { weekday: "long", day: "numeric", month: "long" });
const dayOfYear = new Intl.DateTimeFormat("en-GB", { weekday: "long", day: "numeric", month: "long", year: "numeric" });
const minute = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });
const figures = new Intl.NumberFormat("en-GB", { maximumFractionDigits: 1 });

/** 14:03 */
export const clock = (at) => minute.format(new Date(at));

/** Friday 20 November, with the year unless it is the one of `now` */
export function date(at, now = new Date()) {
  const when = new Date(at);
  return (when.getFullYear() === new Date(now).getFullYear() ? day : dayOfYear).format(when);
}

/** 14:03 today, else the day and the time */
export const moment = (at, now = new Date()) =>
  date(at, now) === date(now, now) ? clock(at) : `${date(at, now)}, ${clock(at)}`;

/** 12,400 and 0.4 */
export const number = (n) => figures.format(n);

const UNITS = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]];

/** The largest unit that fits: 41 d, 3 h, 48 min, 7 s */
export function duration(seconds) {
  const [size, unit] = UNITS.find(([size]) => seconds >= size * (size > 60 ? 1.5 : 1)) ?? UNITS.at(-1);
  return `${Math.round(seconds / size)} ${unit}`;
}

/** 2.4 MB */
export function bytes(n) {
  const power = Math.min(4, Math.floor(Math.log10(Math.max(n, 1)) / 3));
  return `${number(n / 1000 ** power)} ${["B", "kB", "MB", "GB", "TB"][power]}`;
}

/** 1 person, 2 people */
export const count = (n, one, many = `${one}s`) => `${number(n)} ${n === 1 ? one : many}`;

/** Escapes control and bidirectional formatting characters as \u{202e}, and shortens stacks of combining marks. */
export const visible = (text) => text
  .replace(/[\0-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]/g, (c) =>
    c === "\r" ? "" : `\\u{${c.codePointAt(0).toString(16)}}`)
  .replace(/([\p{M}\p{Cf}]{8})[\p{M}\p{Cf}]+/gu, "$1");

/** Shortens a text to `max` characters, including `suffix`. */
export const truncate = (text, max, suffix = "…") => (text.length > max ? text.slice(0, max - suffix.length) + suffix : text);

/** A payload as one line of at most `max` characters. */
export function line(data, max = Infinity) {
  const text = truncate(typeof data === "string" ? data : JSON.stringify(data), max);
  return truncate(visible(text).replace(/\s+/g, " "), max);
}

/** The dimmed first part of a name, and its last word: ["alerts.", "disk"]. */
export function split(name) {
  const dot = name.lastIndexOf(".") + 1;
  return [name.slice(0, dot), name.slice(dot)];
}

/** Decodes the escapes of a channel name: `a%2C b` stands for `a, b`. Malformed ones stay. */
export const decodeName = (name) => name.replace(/(%[\da-f]{2})+/gi, (escapes) => {
  try {
    return decodeURIComponent(escapes);
  } catch {
    return escapes;
  }
});

/** Whether a text has only characters that a channel name or a pattern may have without an escape. */
export const hasNameCharacters = (text) => /^[\w+=@:/~!&'()%$*>. \u{80}-\u{10ffff}-]+$/u.test(text);

/** How well a name or its decoded form fits the letters typed: the lower the better, -1 if they are not in it in this order. */
export function fit(name, typed) {
  const ranks = [name, decodeName(name)].map((form) => rank(form.toLowerCase(), typed.toLowerCase())).filter((how) => how >= 0);
  return ranks.length ? Math.min(...ranks) : -1;
}

function rank(where, what) {
  const whole = where.indexOf(what);
  if (whole >= 0) return whole === 0 || /\W/.test(where[whole - 1]) ? 0 : 1;
  let at = -1;
  for (const letter of what) if ((at = where.indexOf(letter, at + 1)) < 0) return -1;
  return 2;
}
