// Converts conversations to and from the format of local storage.
//
// Messages that the hub stores are never saved, so deleting one leaves no copy in the browser.

/** @import { Conversation, Conversations } from "./conversations.js" */
/** @import { WireMessage } from "./events.js" */

import { sortConversations } from "./conversations.js";
import { kindOf } from "./names.js";
import { messagesOf } from "./timeline.js";

/**
 * @typedef {object} SavedConversation
 * @property {string} key
 * @property {string} read The ID of the last read message.
 * @property {boolean} [muted]
 * @property {boolean} [notifiesAll]
 * @property {boolean} [isListed]
 * @property {boolean} [isUnopened]
 * @property {WireMessage[]} items The direct messages that the hub does not store.
 */

const MAX_MESSAGES = 50;
/** In characters. */
const MAX_MESSAGE_SIZE = 10_000;
/** In characters. Browsers allow about five million per origin. */
const MAX_TOTAL_SIZE = 1 << 20;

/**
 * @param {Conversations} conversations
 * @returns {SavedConversation[]}
 */
export function serializeConversations({ byKey }) {
  let budget = MAX_TOTAL_SIZE;
  /** @param {Conversation} conversation */
  const newestWithinBudget = (conversation) => {
    const candidates = messagesOf(conversation)
      .filter(({ isPending, isStored }) => !isPending && !isStored)
      .filter(({ size }) => size <= MAX_MESSAGE_SIZE)
      .sort((a, b) => (a.id < b.id ? 1 : -1));
    const saved = [];
    for (const { id, from, at, data } of candidates.slice(0, MAX_MESSAGES)) {
      if (budget > 0) budget -= JSON.stringify({ id, from, at, data }).length;
      if (budget <= 0) break;
      saved.unshift({ id, from, at, data });
    }
    return saved;
  };

  // Opened conversations are saved first, so that unopened ones cannot use up the size limit.
  return sortConversations(byKey)
    .sort((a, b) => Number(a.isUnopened ?? false) - Number(b.isUnopened ?? false))
    .map((conversation) => {
      const { key, lastReadId, notify, levelBeforeMute, isListed, isUnopened } = conversation;
      return {
        key,
        read: lastReadId,
        muted: notify === "muted" || undefined,
        notifiesAll: (notify === "muted" ? levelBeforeMute : notify) === "all" || undefined,
        isListed,
        isUnopened,
        items: kindOf(key) === "direct" ? newestWithinBudget(conversation) : [],
      };
    });
}

/**
 * @param {Conversations} conversations
 * @param {SavedConversation[]} saved
 */
export function restoreConversations(conversations, saved) {
  for (const entry of saved) {
    const { key, read, muted, notifiesAll, isListed, isUnopened, items } = entry;
    const conversation = conversations.getOrCreate(key);
    Object.assign(conversation, { lastReadId: read, isListed, isUnopened });
    if (muted || notifiesAll) conversation.notify = muted ? "muted" : "all";
    if (muted && notifiesAll) conversation.levelBeforeMute = "all";
    conversations.addUnstored(conversation, items);
  }
}
