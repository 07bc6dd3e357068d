// Converts between the hub's notation for times and channels, and the values of form controls.
// Performs no I/O.

/**
 * Weekly hours in a form. `days` has the names in {@link DAYS}.
 * @typedef {{ mode: string, days: string[], start: string, end: string, tz: string }} HoursDraft
 */

export const DAYS = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"];
export const DAY_MS = 86_400_000;

export const localZone = () => Intl.DateTimeFormat().resolvedOptions().timeZone;

/**
 * Parses hours such as `Mon-Fri,Sun 08:00-20:00`. Without any, the mode is `always`.
 * @param {{ readonly hours?: string, readonly tz?: string }} conditions
 * @returns {HoursDraft}
 */
export function parseHours({ hours, tz }) {
  const [, ranges = "Mon-Sun", start = "", end = ""] =
    /^(?:(\S+) )?(\S+)-(\S+)$/.exec(hours ?? "Mon-Fri 08:00-20:00") ?? [];
  const days = ranges.split(",").flatMap((range) => {
    const [first = 0, last = first] = range.split("-").map((day) => DAYS.indexOf(day));
    return [...DAYS, ...DAYS].slice(first, last + (last < first ? 8 : 1));
  });
  return {
    mode: hours ? "weekly" : "always",
    days,
    start,
    end: end === "24:00" ? "00:00" : end,
    tz: hours ? (tz ?? "UTC") : localZone(),
  };
}

/**
 * Returns the arguments `hours` and `tz`. Throws if no day is chosen.
 * @param {HoursDraft} draft
 * @returns {{ hours: string, tz?: string }}
 */
export function hoursArguments({ mode, days, start, end, tz }) {
  if (mode === "always") return { hours: "off" };
  if (!days.length) throw new Error("Choose at least one day for the weekly hours.");
  const names = DAYS.filter((day) => days.includes(day)).join(",");
  return { hours: `${names} ${start}-${end === "00:00" ? "24:00" : end}`, tz };
}

/**
 * Recognizes a cron expression that runs daily or weekly. `day` counts from 0 for Sunday.
 * @param {string} cron
 */
export function parseSimpleCron(cron) {
  const [, minute = "", hour = "", day] = /^(\d\d?) (\d\d?) \* \* ([*0-6])$/.exec(cron) ?? [];
  if (!day) return null;
  const time = `${hour.padStart(2, "0")}:${minute.padStart(2, "0")}`;
  return { time, day: day === "*" ? undefined : day };
}

/**
 * @param {string} time Such as `02:30`.
 * @param {string} day
 */
export const simpleCron = (time, day = "*") =>
  `${time.split(":").reverse().map(Number).join(" ")} * * ${day}`;

/**
 * Joins each channel with the pattern for the channels below it, as in `ops,ops.>`.
 * @param {readonly string[]} patterns
 */
export const groupChannels = (patterns) =>
  patterns
    .filter((pattern) => !(pattern.endsWith(".>") && patterns.includes(pattern.slice(0, -2))))
    .map((pattern) => (patterns.includes(`${pattern}.>`) ? `${pattern},${pattern}.>` : pattern));

/**
 * Returns the local midnight that is some days after a date.
 * @param {Date} date
 * @param {number} days
 */
export const addDays = (date, days) =>
  new Date(date.getFullYear(), date.getMonth(), date.getDate() + days);

/** @param {Date} date */
export const startOfWeek = (date) => addDays(date, -((date.getDay() + 6) % 7));

/**
 * Returns what local clocks show at a time, as if that were UTC, in milliseconds. On this scale, all
 * days have the same length.
 * @param {Date | string | number} timestamp
 */
export function wallClock(timestamp) {
  const date = new Date(timestamp);
  return date.getTime() - date.getTimezoneOffset() * 60_000;
}

/**
 * Returns the value of a `datetime-local` input.
 * @param {Date | string | number} timestamp
 */
export const toLocalInput = (timestamp) =>
  new Date(wallClock(timestamp)).toISOString().slice(0, 16);
