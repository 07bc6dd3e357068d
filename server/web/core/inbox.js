// The inbox: what programs have sent to the user's channels and patterns, and the user's mentions.
//
// It has no state of its own. Its messages are those in the conversations' timelines, and one is
// unread while it follows its conversation's read marker. Performs no I/O.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { Conversation, Item, Message } from "./conversations.js" */

import { hasJoined } from "./conversations.js";
import { channelKey, kindOf } from "./names.js";
import { MAX_ITEMS, upperBound } from "./timeline.js";
import { isPageable } from "./unread.js";

/** @typedef {DeepReadonly<Conversation>} Source */
/** @typedef {{ key: string, message: DeepReadonly<Message>, isUnread: boolean }} Entry */
/**
 * @typedef {object} InboxListing
 * @property {Entry[]} entries Newest first.
 * @property {boolean} hasMore Whether older entries are in memory.
 * @property {string[]} missing The keys of the conversations that need another page, because it may
 *   belong among the entries. The one with the newest such page comes first.
 */

/**
 * The inbox looks no further back in a conversation than this, in items and in characters. Much more
 * would evict its newest messages from memory.
 */
const MAX_SOURCE_ITEMS = MAX_ITEMS / 2;
const MAX_SOURCE_SIZE = 16 << 20;

/** @param {Source} conversation */
export const isInboxSource = (conversation) =>
  kindOf(conversation.key) !== "direct" &&
  !conversation.isPreview &&
  !conversation.isMuted &&
  isPageable(conversation);

/**
 * Whether an item is a message that a person has typed, and that does not mention the user.
 * @param {DeepReadonly<Item>} item
 */
const isChat = (item) =>
  item.type === "message" && item.headers.isTyped && (item.isOwn || !item.isMention);

/**
 * @param {DeepReadonly<Item>} item
 * @returns {item is DeepReadonly<Message>}
 */
const belongsInInbox = (item) =>
  item.type === "message" && !item.isPending && !item.headers.deletedBy && !isChat(item);

/**
 * Returns the items in memory after an ID, oldest first.
 * @param {Source} source
 * @param {string} id
 */
const itemsAfter = ({ items }, id) => items.slice(upperBound(items, id));

/**
 * Returns the ID up to which a conversation may have messages that are not in memory, or "".
 * @param {Source} source
 */
export function unloadedUntil({ hasHistory, newer, older = "", newestId, items, size }) {
  if (!hasHistory || newer) return newestId;
  return items.length < MAX_SOURCE_ITEMS && size < MAX_SOURCE_SIZE ? older : "";
}

/**
 * Returns the newest entries. A message that several conversations contain appears once: its channel
 * decides whether it is unread or muted and, if the user does not follow that, the patterns do.
 * @param {ReadonlyMap<string, Source>} conversations
 * @param {{ limit: number, includesRead: boolean }} options
 * @returns {InboxListing}
 */
export function listInbox(conversations, { limit, includesRead }) {
  const sources = [...conversations.values()]
    .filter(isInboxSource)
    .filter(({ unreadCount }) => includesRead || unreadCount > 0);
  /** @param {Source} source */
  const startOf = ({ lastReadId }) => (includesRead ? "" : lastReadId);

  /** @type {Map<string, Entry>} */
  const byId = new Map();
  for (const source of sources) {
    const { key, lastReadId } = source;
    let messages = itemsAfter(source, startOf(source)).filter(belongsInInbox);
    if (kindOf(key) === "pattern") {
      messages = messages.filter((it) => !hasJoined(conversations, channelKey(it.channel ?? "")));
    }
    for (const message of messages.slice(-limit - 1)) {
      if (byId.get(message.id)?.isUnread) continue;
      byId.set(message.id, { key, message, isUnread: message.id > lastReadId });
    }
  }

  const entries = [...byId.values()].sort((a, b) => (a.message.id < b.message.id ? 1 : -1));
  const firstOmittedId = entries[limit]?.message.id ?? "";
  const missing = sources
    .filter((source) => unloadedUntil(source) > startOf(source))
    .filter((source) => unloadedUntil(source) > firstOmittedId)
    .sort((a, b) => (unloadedUntil(a) < unloadedUntil(b) ? 1 : -1))
    .map(({ key }) => key);
  return { entries: entries.slice(0, limit), hasMore: entries.length > limit, missing };
}

/**
 * Returns the least read marker that takes all of a conversation's messages in memory out of the
 * inbox, or `undefined` if it has none there. Chat that follows them stays unread.
 * @param {Source} source
 */
export function markerThatEmpties(source) {
  const unread = itemsAfter(source, source.lastReadId);
  const last = unread.findLast(belongsInInbox);
  if (!last) return undefined;
  // Replaced messages about alerts may follow, which only the hub's count still includes.
  return itemsAfter(source, last.id).some(isChat) ? last.id : source.newestId;
}

/**
 * Returns the keys of the channels in which emptying the inbox also marks chat as read, because a
 * conversation has only one marker.
 * @param {ReadonlyMap<string, Source>} conversations
 */
export function channelsWithEarlierChat(conversations) {
  const channels = [...conversations.values()].filter(
    (source) => source.unreadCount > 0 && isInboxSource(source) && kindOf(source.key) === "channel",
  );
  return channels
    .filter((source) => {
      const firstChat = itemsAfter(source, source.lastReadId).find(isChat);
      return firstChat && firstChat.id < (markerThatEmpties(source) ?? "");
    })
    .map(({ key }) => key);
}
