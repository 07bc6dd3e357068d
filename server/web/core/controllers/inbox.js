// Loads the messages that the inbox lacks, and marks it as read.

/** @import { Conversation } from "../conversations.js" */
/** @import { Store } from "../store.js" */
/** @import { Loaders } from "./navigation.js" */

import { minId } from "../ids.js";
import { isInboxSource, markerThatEmpties, unloadedUntil } from "../inbox.js";

/** Few enough that the first replies can make further requests unnecessary. */
const MAX_PARALLEL_LOADS = 8;

export class InboxController {
  #store;
  #sync;
  #history;

  /**
   * @param {Store} store
   * @param {Loaders} loaders
   */
  constructor(store, { sync, history }) {
    this.#store = store;
    this.#sync = sync;
    this.#history = history;
  }

  /**
   * Loads one more page of the first few of these conversations.
   * @param {string[]} keys
   */
  load(keys) {
    for (const key of keys.slice(0, MAX_PARALLEL_LOADS)) {
      const conversation = this.#store.conversations.get(key);
      if (conversation) this.#history.extendFromEnd(conversation);
    }
  }

  /** Empties the inbox on all of the account's devices. */
  async markAllRead() {
    const sources = [...this.#store.state.conversations.values()].filter(isInboxSource);
    const unread = sources.filter(({ unreadCount }) => unreadCount > 0);
    await Promise.all(unread.map((conversation) => this.#markRead(conversation)));
    this.#sync.sendMarkers();
  }

  /** @param {Conversation} conversation */
  async #markRead(conversation) {
    const { newestId } = conversation;
    const needsPage = () => {
      const hasEnd = conversation.hasHistory && !conversation.newer;
      if (hasEnd && markerThatEmpties(conversation)) return false;
      return unloadedUntil(conversation) > conversation.lastReadId;
    };
    while (needsPage()) {
      if (!(await this.#history.extendFromEnd(conversation))) break;
    }

    const marker = markerThatEmpties(conversation);
    // What has arrived meanwhile stays unread.
    if (marker) this.#sync.markRead(conversation, minId(marker, newestId));
  }
}
