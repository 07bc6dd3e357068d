// Tells people's channels from machine traffic, and arranges channel names as a tree. Performs no
// I/O.

/** @import { ReadonlyState } from "./app.js" */
/** @import { ChannelInfo } from "./protocol.js" */

import { MONTH_S, TEAM_HISTORY_BYTES, YEAR_S } from "../lib/constants.js";
import { pluralize } from "../lib/format.js";
import { hashNames } from "../lib/markdown.js";
import { hasJoined } from "./conversations.js";
import { channelKey } from "./names.js";

/** @typedef {Pick<ReadonlyState, "availableChannels" | "conversations" | "people">} ChannelState */
/**
 * A channel, or the common prefix of several.
 * @typedef {object} TreeNode
 * @property {string} path The channel's name, or the prefix without its last dot.
 * @property {string} label The part of `path` that the parent does not show.
 * @property {string[] | null} descendants The channels below a prefix. `null` for a channel.
 */

/** Sorts `room2` before `room10`. */
const compareNames = new Intl.Collator("en", { numeric: true }).compare;

/**
 * Splits the hub's channels into those that people use and the rest.
 * @param {ChannelState} state
 */
export function partitionChannels({ availableChannels, conversations, people }) {
  /** @type {Record<"team" | "machine", Readonly<ChannelInfo>[]>} */
  const groups = { team: [], machine: [] };
  for (const channel of availableChannels ?? []) {
    const { name, topic, followers } = channel;
    // Without accounts, the hub does not know who follows a channel.
    const isPlainName = people.size === 0 && /^[^.$]+$/.test(name);
    const isJoined = hasJoined(conversations, channelKey(name));
    const isTeam = channel.private || followers || topic || isJoined || isPlainName;
    groups[isTeam ? "team" : "machine"].push(channel);
  }
  return groups;
}

/**
 * Sorts the names that a message has after a `#` into those of known channels, and others such as
 * `#1` and `#fff`.
 * @param {ChannelState} state
 * @param {unknown} data
 */
export function mentionedChannels({ availableChannels, conversations }, data) {
  const names = typeof data === "string" && data.includes("#") ? hashNames(data) : [];
  /** @param {string} name */
  const exists = (name) =>
    hasJoined(conversations, name) || availableChannels?.some((row) => row.name === name);
  const known = names.filter(exists);
  return { known, hasUnknown: known.length < names.length };
}

/**
 * Returns the longest run of whole tokens that all names start with, leaving each name at least one
 * token of its own.
 * @param {readonly string[]} names
 */
function commonPath(names) {
  let prefix = names[0] ?? "";
  for (const name of names) {
    let length = 0;
    while (length < prefix.length && prefix[length] === name[length]) length++;
    prefix = prefix.slice(0, length);
  }
  return prefix.slice(0, prefix.lastIndexOf("."));
}

/**
 * Returns one level of the tree, sorted by label. A prefix with a single child is merged with it.
 * @param {readonly string[]} names The channels below `parent`.
 * @param {string} parent The parent's path, or "" for the root.
 * @returns {TreeNode[]}
 */
export function treeLevel(names, parent) {
  const start = parent ? parent.length + 1 : 0;
  /** @type {Map<string, string[]>} By the next token, with its dot if more tokens follow. */
  const groups = new Map();
  for (const name of names) {
    const key = name.slice(start, name.indexOf(".", start) + 1 || undefined);
    const group = groups.get(key) ?? [];
    group.push(name);
    groups.set(key, group);
  }

  return [...groups.values()]
    .map((group) => {
      const descendants = group.length > 1 ? group : null;
      const path = descendants ? commonPath(group) : (group[0] ?? "");
      return { path, label: path.slice(start), descendants };
    })
    .sort((a, b) => compareNames(a.label, b.label));
}

/** The retention that the hub gives to a channel that a person creates. */
export const TEAM_RETENTION = `forever/${(TEAM_HISTORY_BYTES / 2 ** 20).toFixed(1)}MiB`;

const UNIT_SECONDS = new Map(
  Object.entries({ s: 1, m: 60, h: 3600, day: 86_400, month: MONTH_S, year: YEAR_S }),
);

/**
 * Splits a retention as the hub prints it, such as `30days/4.0MiB/10000msgs`.
 * @param {string} retention
 */
export function parseRetention(retention) {
  const [period = "", size = "", count = ""] = retention.split("/");
  return { period, size, count };
}

/**
 * Returns a period in seconds. `Infinity` stands for no limit.
 * @param {string} text
 */
const measure = (text) =>
  [...text.matchAll(/([\d.]+)([a-z]+?)s?(?![a-z])/gi)].reduce(
    (sum, [, count, unit = ""]) => sum + Number(count) * (UNIT_SECONDS.get(unit) ?? 0),
    0,
  ) || Number.POSITIVE_INFINITY;

/**
 * Describes a retention: "for 30 days, up to 4 MiB or 10,000 messages".
 * @param {string} retention
 */
export function describeRetention(retention) {
  const { period, size, count } = parseRetention(retention);
  const days = measure(period) / 86_400;
  const isInDays = Number.isInteger(days) && days > 1;
  const length = isInDays ? `${days} days` : period.replace(/\d+/g, " $& ").trim();
  const time = period === "forever" ? period : period && `for ${length}`;
  const limits = [
    size.replace(/(\.0)?(?=[A-Z])/, " "),
    count && pluralize(Number.parseInt(count, 10), "message"),
  ].filter(Boolean);
  return [time, limits.length && `up to ${limits.join(" or ")}`].filter(Boolean).join(", ");
}
