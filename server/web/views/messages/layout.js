// Computes the rows of the message list: where dividers go, and which repeated details to omit.

/** @import { CommandOutput, Item, Message, Notice } from "../../core/conversations.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */

import { upperBound } from "../../core/timeline.js";
import { isTypedByUser } from "../../core/unread.js";
import { formatDate, formatDuration, pluralize } from "../../lib/format.js";
import { isObject } from "../../lib/sanitize.js";
import { singleLine } from "../../lib/text.js";

/**
 * @typedef {object} DividerRow
 * @property {"divider"} type
 * @property {string} id
 * @property {"day" | "new" | "gap"} style
 * @property {string} text
 */
/**
 * @typedef {object} ItemRow
 * @property {"item"} type
 * @property {string} id
 * @property {DeepReadonly<Message | CommandOutput>} item
 * @property {boolean} showsTime
 * @property {boolean} showsSender
 * @property {boolean} hasSameColumns Whether the previous row already shows these JSON keys.
 */
/** @typedef {DividerRow | ItemRow} Row */

/** The sender's name is repeated after a pause of this length. */
const GROUP_INTERVAL_MS = 5 * 60_000;
const MAX_NOTICE_LENGTH = 2000;
const MAX_COLUMNS = 8;
const MAX_KEY_LENGTH = 24;
const MAX_VALUE_LENGTH = 32;

/**
 * Returns the keys of a small, flat JSON object that fits in one table row, and `null` otherwise.
 * @param {unknown} data
 */
export function columnsOf(data) {
  if (!isObject(data) || Array.isArray(data)) return null;
  const keys = Object.keys(data);
  if (keys.length === 0 || keys.length > MAX_COLUMNS) return null;
  const fits = Object.entries(data).every(
    ([key, value]) =>
      key.length <= MAX_KEY_LENGTH &&
      typeof value !== "object" &&
      String(value).length <= MAX_VALUE_LENGTH,
  );
  return fits ? keys : null;
}

/**
 * Whether an item is displayed as a card, which always shows its sender and its time.
 * @param {DeepReadonly<Item>} item
 */
export const isCard = (item) =>
  item.type === "message" && Boolean(item.headers.title || item.headers.alert);

/** @param {DeepReadonly<Notice>} notice */
function noticeText({ content }) {
  if (typeof content === "string") return singleLine(content, MAX_NOTICE_LENGTH);
  const { offlineSeconds, recovered, lost } = content;
  if (!offlineSeconds) return `${pluralize(lost, "message")} missing`;
  const duration = formatDuration(offlineSeconds);
  const text = `Offline for ${duration}: ${pluralize(recovered, "message")} recovered`;
  return lost ? `${text}, ${pluralize(lost, "message")} lost` : text;
}

/**
 * Determines which details a message can omit because the message above it shows them.
 * @param {DeepReadonly<Item>} item
 * @param {DeepReadonly<Item> | undefined} previous
 */
function groupWithPrevious(item, previous) {
  const isSameSender =
    item.type === "message" &&
    previous?.type === "message" &&
    previous.from === item.from &&
    previous.channel === item.channel &&
    !isCard(item) &&
    !isCard(previous);
  if (!isSameSender) return { showsSender: true, hasSameColumns: false };

  const columns = columnsOf(item.data);
  return {
    showsSender: Date.parse(item.at) - Date.parse(previous.at) > GROUP_INTERVAL_MS,
    hasSameColumns: columns !== null && String(columns) === String(columnsOf(previous.data)),
  };
}

/**
 * Lays out `items` from index `start` up to, but excluding, `end`.
 * @param {readonly DeepReadonly<Item>[]} items
 * @param {number} start
 * @param {number} end
 * @param {string} [unreadDividerId] The "New" divider precedes the first item after this ID that
 *   the user has not typed.
 */
export function layoutRows(items, start, end, unreadDividerId = "") {
  /** @type {Row[]} */
  const rows = [];
  const unread = unreadDividerId ? items.slice(upperBound(items, unreadDividerId)) : [];
  const firstNew = unread.find((item) =>
    item.type === "message" ? !isTypedByUser(item) : item.type === "output",
  );
  let previous = items[start - 1];
  for (const item of items.slice(start, end)) {
    const { id } = item;
    if (item.type === "notice") {
      rows.push({ type: "divider", id, style: "gap", text: noticeText(item) });
      continue;
    }

    const previousAt = previous?.type === "notice" ? undefined : previous?.at;
    // Comparing the minute first avoids most date formatting, which is slow.
    const isSameMinute = previousAt?.slice(0, 16) === item.at.slice(0, 16);
    if (!isSameMinute && (!previousAt || formatDate(item.at) !== formatDate(previousAt))) {
      rows.push({ type: "divider", id: `day ${id}`, style: "day", text: formatDate(item.at) });
    }
    if (item === firstNew) {
      rows.push({ type: "divider", id: "new", style: "new", text: "New" });
    }

    const followsDivider = rows.at(-1)?.type === "divider";
    const grouping = groupWithPrevious(item, followsDivider ? undefined : previous);
    const showsTime = followsDivider || !isSameMinute || isCard(item);
    rows.push({ type: "item", id, item, showsTime, ...grouping });
    previous = item;
  }
  return rows;
}
