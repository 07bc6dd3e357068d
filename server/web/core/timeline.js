// The part of a conversation that is in memory: a contiguous range of its history, sorted by ID.
//
// The range grows at either end as pages are loaded, and shrinks at the opposite end to bound its
// memory. Items that do not belong in the range are parked. These are live messages that arrive
// while the user reads older ones, and local items, which cannot be loaded again.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { Item, Message } from "./conversations.js" */

/**
 * @typedef {object} Timeline
 * @property {Item[]} items The items in the range.
 * @property {number} size The total size of `items`, in characters.
 * @property {Item[]} parked The newest items outside the range.
 * @property {string} [older] The start of the range, if the hub has older messages.
 * @property {string} [newer] The end of the range, if the hub has newer messages.
 * @property {boolean} [hasHistory] Whether the range has been loaded from the hub.
 * @property {boolean} [isExpired] Whether the hub has discarded the start of the history.
 */

export const MAX_ITEMS = 10_000;
const MAX_PARKED = 200;

/** @param {Item} item */
const sizeOf = (item) => (item.type === "notice" ? 0 : (item.size ?? 0));

/**
 * Whether an item can be loaded from the hub again.
 * @param {Item} item
 */
const isStored = (item) => item.type !== "output" && Boolean(item.isStored);

/**
 * Returns the index of the first item with an ID greater than `id`, by binary search.
 * @param {readonly { readonly id: string }[]} items
 * @param {string} id
 */
export function upperBound(items, id) {
  let low = 0;
  let high = items.length;
  // Most messages arrive in order.
  if ((items.at(-1)?.id ?? "") <= id) return high;
  while (low < high) {
    const middle = (low + high) >> 1;
    if ((items[middle]?.id ?? "") <= id) low = middle + 1;
    else high = middle;
  }
  return low;
}

/**
 * @param {DeepReadonly<Timeline>} timeline
 * @param {string} id
 */
export const isInRange = ({ older, newer }, id) =>
  (older === undefined || id >= older) && (newer === undefined || id <= newer);

/**
 * Returns the messages in memory, in no particular order.
 * @param {Timeline} timeline
 * @param {string} [after] Omits the messages up to this ID.
 */
export const messagesOf = ({ items, parked }, after = "") =>
  [items, parked]
    .flatMap((list) => list.slice(upperBound(list, after)))
    .filter((item) => item.type === "message");

/**
 * Returns the newest message in memory that has not been deleted.
 * @param {DeepReadonly<Timeline>} timeline
 * @returns {DeepReadonly<Message> | undefined}
 */
export function latestMessage({ items, parked }) {
  const [a, b] = [items, parked].map((list) =>
    list.findLast((item) => item.type === "message" && !item.headers.deletedBy),
  );
  const latest = a && b && b.id > a.id ? b : (a ?? b);
  return latest?.type === "message" ? latest : undefined;
}

/**
 * @param {Timeline} timeline
 * @param {string} id
 */
export function find({ items, parked }, id) {
  return [items, parked]
    .map((list) => list[upperBound(list, id) - 1])
    .find((item) => item?.id === id);
}

/**
 * Inserts an item, replacing any with the same ID. Returns whether the ID is new. Follow with
 * {@link trim}.
 * @param {Timeline} timeline
 * @param {Item} item
 */
export function insert(timeline, item) {
  const isNew = !remove(timeline, item.id);
  const list = isInRange(timeline, item.id) ? timeline.items : timeline.parked;
  list.splice(upperBound(list, item.id), 0, item);
  if (list === timeline.items) timeline.size += sizeOf(item);
  else if (list.length > MAX_PARKED) list.splice(Math.max(0, list.findIndex(isStored)), 1);
  return isNew;
}

/**
 * Removes an item. Returns whether it was present.
 * @param {Timeline} timeline
 * @param {string} id
 */
export function remove(timeline, id) {
  for (const list of [timeline.items, timeline.parked]) {
    const index = upperBound(list, id) - 1;
    const item = list[index];
    if (item?.id !== id) continue;
    list.splice(index, 1);
    if (list === timeline.items) timeline.size -= sizeOf(item);
    return true;
  }
  return false;
}

/**
 * Moves the ends of the range. The caller must insert the stored messages that the range gains.
 * @param {Timeline} timeline
 * @param {Pick<Timeline, "older" | "newer">} range
 */
export function setRange(timeline, { older, newer }) {
  Object.assign(timeline, { older, newer });
  rebuild(timeline, () => true);
}

/**
 * Discards everything that came from the hub's history, because it may be out of date.
 * @param {Timeline} timeline
 * @param {string} [upTo] Keeps the items after this ID.
 */
export function discardStored(timeline, upTo) {
  Object.assign(timeline, { older: undefined, newer: undefined });
  timeline.hasHistory = false;
  timeline.isExpired = false;
  rebuild(timeline, (item) => !isStored(item) || (upTo !== undefined && item.id > upTo));
}

/**
 * Shrinks the range at one end until it has at most {@link MAX_ITEMS} items of `maxSize` characters
 * in total.
 * @param {Timeline} timeline
 * @param {"oldest" | "newest"} end
 * @param {number} maxSize
 */
export function trim(timeline, end, maxSize) {
  const { items } = timeline;
  let { size } = timeline;
  let excess = 0;
  while (items.length - excess > MAX_ITEMS || (size > maxSize && items.length - excess > 1)) {
    const item = items.at(end === "oldest" ? excess : -1 - excess);
    if (item) size -= sizeOf(item);
    excess++;
  }
  if (!excess) return;

  /** @param {Item} item */
  const isCursor = (item) => item.type === "message" && item.isStored;
  if (end === "oldest") {
    items.splice(0, excess);
    timeline.size = size;
    timeline.older = items.find(isCursor)?.id ?? timeline.older;
  } else {
    const newer = items.slice(0, -excess).findLast(isCursor)?.id ?? timeline.newer;
    setRange(timeline, { older: timeline.older, newer });
  }
}

/**
 * Sorts the items that satisfy `predicate` into the range or out of it, and drops the others.
 * @param {Timeline} timeline
 * @param {(item: Item) => boolean} predicate
 */
function rebuild(timeline, predicate) {
  const all = [...timeline.items, ...timeline.parked].filter(predicate);
  Object.assign(timeline, { items: [], parked: [], size: 0 });
  for (const item of all) insert(timeline, item);
}
