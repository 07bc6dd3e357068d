// Read markers, and the counts of unread messages and mentions.
//
// The hub counts the stored messages up to some ID. The client adds the messages that arrive after
// it, and those that the hub does not store. Both must apply the same rules.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { Conversation, Message } from "./conversations.js" */
/** @import { ConversationInfo } from "./protocol.js" */

import { MAX_MENTION_SEARCH_BYTES, MAX_MENTIONS } from "../lib/constants.js";
import { alertOf } from "./alerts.js";
import { maxId } from "./ids.js";
import { kindOf, nameOf } from "./names.js";
import { isSilent } from "./notifications.js";
import { isInRange, messagesOf } from "./timeline.js";

/** @typedef {Pick<ConversationInfo, "read" | "last" | "unread" | "mentions">} Counts */

// These patterns match shared/src/message/mentions.rs.
const STRUCTURED = /^(\{|\[[{["])/;
const ADDRESSED = /^[\w.[\]{}^|-]+(?=:([ \n]|$))/;
const TAGGED = /(?<![A-Za-z0-9])@([\w.[\]{}^|-]+)/g;

const ENCODER = new TextEncoder();
/** Measures how many characters fit in {@link MAX_MENTION_SEARCH_BYTES}. */
const SEARCH_BUFFER = new Uint8Array(MAX_MENTION_SEARCH_BYTES);

/**
 * Whether a payload has `@name` anywhere, or `name:` at its start.
 * @param {unknown} data
 * @param {string} name
 */
export function mentions(data, name) {
  if (typeof data !== "string" || !name || STRUCTURED.test(data)) return false;
  const text = data.slice(0, ENCODER.encodeInto(data, SEARCH_BUFFER).read);
  // Remove a dot that ends the sentence, and a bracket that was opened before the name.
  const tagged = [...text.matchAll(TAGGED)].map(([, word = ""]) =>
    word.replace(/\.+$/, "").replace(/^([^[]*)\]$/, "$1"),
  );
  return [ADDRESSED.exec(text)?.[0] ?? "", ...tagged]
    .filter(Boolean)
    .slice(0, MAX_MENTIONS)
    .some((word) => word.toLowerCase() === name.toLowerCase());
}

/**
 * Whether the user has sent a direct message to somebody else.
 * @param {Conversation} conversation
 * @param {Message} message
 */
const isSentToOther = ({ key }, { isOwn, from }) =>
  isOwn && kindOf(key) === "direct" && nameOf(key).toLowerCase() !== from.toLowerCase();

/**
 * Whether the user has typed a message, in any client.
 * @param {DeepReadonly<Message>} message
 */
export const isTypedByUser = ({ isOwn, headers }) => isOwn && headers.isTyped;

/**
 * Whether a message is news to the user. One that a script has sent with their account is.
 * @param {Conversation} conversation
 * @param {Message} message
 */
export const isNews = (conversation, message) =>
  !isTypedByUser(message) && !isSentToOther(conversation, message);

/**
 * Whether a message counts while it is after the marker. What the user types in a channel does, but
 * sending it moves the marker.
 * @param {Conversation} conversation
 * @param {Message} message
 */
const isCountable = (conversation, message) =>
  !message.isPending &&
  !message.headers.deletedBy &&
  !message.headers.isCheck &&
  !isSentToOther(conversation, message);

/**
 * @param {Conversation} conversation
 * @param {Pick<Message, "isMention">} message
 * @param {number} change
 */
function adjust(conversation, message, change) {
  conversation.unreadCount = Math.max(0, conversation.unreadCount + change);
  if (message.isMention) {
    conversation.mentionCount = Math.max(0, conversation.mentionCount + change);
  }
}

/**
 * Raises the priority that the sidebar displays, if the message is unread. An alert stands out for as
 * long as it is open instead.
 * @param {Conversation} conversation
 * @param {Message} message
 */
export function notePriority(conversation, message) {
  if (message.id <= conversation.lastReadId || isSilent(message) || alertOf(message)) return;
  if (!isCountable(conversation, message)) return;
  const { maxUnreadPriority } = conversation;
  conversation.maxUnreadPriority = Math.max(maxUnreadPriority, message.headers.priority);
}

/**
 * Counts a message that the client has not seen before, unless the hub already has.
 * @param {Conversation} conversation
 * @param {Message} message
 */
export function countMessage(conversation, message) {
  const isCounted = message.isStored && message.id <= (conversation.countedId ?? "");
  if (!isCounted && message.id > conversation.lastReadId && isCountable(conversation, message)) {
    adjust(conversation, message, 1);
  }
  notePriority(conversation, message);
}

/**
 * Stops counting a message that is not displayed.
 * @param {Conversation} conversation
 * @param {Message} message
 * @param {string} countedUntil The ID of the first message at which the hub leaves it out.
 */
export function uncountReplaced(conversation, message, countedUntil) {
  const { replaced, lastReadId, countedId = "" } = conversation;
  const { id, isMention, isStored } = message;
  if (id <= lastReadId || replaced.has(id)) return;
  replaced.set(id, { isMention, isStored, countedUntil });
  const isLeftOut = isStored && countedUntil <= countedId;
  if (!isLeftOut && isCountable(conversation, message)) adjust(conversation, message, -1);
}

/**
 * Recomputes the counts from those of the hub, or else from the messages in memory alone. The hub's
 * counts may predate both the newest message and the marker.
 * @param {Conversation} conversation
 * @param {Counts} [counts]
 */
export function recount(conversation, counts) {
  const { read = "", last = "", unread = 0, mentions = 0 } = counts ?? {};
  const marker = maxId(conversation.lastReadId, read);
  const hasCounted = marker < last;
  conversation.lastReadId = marker;
  conversation.unreadCount = hasCounted ? unread : 0;
  conversation.mentionCount = hasCounted ? mentions : 0;
  conversation.maxUnreadPriority = 0;
  if (counts) {
    conversation.countedId = last;
    conversation.newestId = maxId(conversation.newestId, last);
  }

  for (const [id, message] of conversation.replaced) {
    const isCounted = hasCounted && message.isStored && id > read && id <= last;
    if (isCounted && last < message.countedUntil) adjust(conversation, message, -1);
    else if (id <= marker) conversation.replaced.delete(id);
  }
  for (const message of messagesOf(conversation, hasCounted ? read : marker)) {
    if (!isCountable(conversation, message)) continue;
    const { id, isStored } = message;
    const isCounted = hasCounted && isStored && id <= last;
    adjust(conversation, message, Number(id > marker) - Number(isCounted));
    notePriority(conversation, message);
  }
}

/**
 * Adds up the counts of the conversations that call for attention. Patterns would count a channel's
 * messages again.
 * @param {Iterable<DeepReadonly<Conversation>>} conversations
 */
export function totalCounts(conversations) {
  const total = { unread: 0, mentions: 0 };
  for (const { key, isMuted, isPreview, mentionCount, unreadCount } of conversations) {
    if (isMuted || isPreview || kindOf(key) === "pattern") continue;
    total.unread += unreadCount;
    total.mentions += mentionCount;
  }
  return total;
}

/**
 * Whether the hub can list the messages of a conversation.
 * @param {DeepReadonly<Conversation>} conversation
 */
export const isPageable = ({ channel, error }) => Boolean(channel) && !error;

/**
 * Whether unread messages precede those in memory, as after a failed load or a jump to a search
 * result. Viewing the later messages must not mark them as read.
 * @param {DeepReadonly<Conversation>} conversation
 */
export function skipsUnread(conversation) {
  const { hasHistory, countedId, lastReadId } = conversation;
  if (hasHistory || !isPageable(conversation)) return !isInRange(conversation, lastReadId);
  return countedId === undefined || lastReadId < countedId;
}

/**
 * Advances the marker. Returns whether it moved. Unless the marker reaches the newest message, the
 * counts decrease only by the messages in memory.
 * @param {Conversation} conversation
 * @param {string} id
 */
export function advanceMarker(conversation, id) {
  const previous = conversation.lastReadId;
  if (id <= previous) return false;
  conversation.lastReadId = id;
  if (id >= conversation.newestId) {
    recount(conversation);
    return true;
  }

  conversation.maxUnreadPriority = 0;
  for (const message of messagesOf(conversation, previous)) {
    if (message.id <= id && isCountable(conversation, message)) adjust(conversation, message, -1);
    notePriority(conversation, message);
  }
  return true;
}
