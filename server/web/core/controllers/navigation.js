// Routing, and the view state of the current conversation.

/** @import { Connection } from "../connection.js" */
/** @import { Conversation } from "../conversations.js" */
/** @import { Store } from "../store.js" */
/** @import { SubscriptionController } from "./subscriptions.js" */

import { errorMessage } from "../../lib/format.js";
import { singleLine } from "../../lib/text.js";
import { DISCONNECTED, hasCode } from "../connection.js";
import { createConversation, sortConversations } from "../conversations.js";
import { keyFromUrl, pageFromQuery, showsConversation, urlOf } from "../names.js";

/** The channel to open if the hub has no channels yet. */
const DEFAULT_CHANNEL = "hello";

export class NavigationController {
  #store;
  #connection;
  #subscriptions;
  #isScrolledToEnd;
  #startPage = createConversation("");

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {SubscriptionController} subscriptions
   * @param {() => boolean} isScrolledToEnd
   */
  constructor(store, connection, subscriptions, isScrolledToEnd) {
    this.#store = store;
    this.#connection = connection;
    this.#subscriptions = subscriptions;
    this.#isScrolledToEnd = isScrolledToEnd;
  }

  /**
   * Displays the page for the current URL: a channel (`/ops`), a direct conversation (`/#@bob`),
   * the sidebar (`/?list`), or a page such as the dashboard (`/?hub`).
   */
  route() {
    const { state } = this.#store;
    const wasCovered = !showsConversation(state.page);
    Object.assign(state, pageFromQuery(location.search));
    this.#store.emit("route");

    const urlKey = keyFromUrl(location);
    const isNew = urlKey && !state.conversations.has(urlKey);
    this.#switchTo((location.search ? state.current.key : urlKey) || this.#fallbackKey());
    if (wasCovered && state.page === "conversation") {
      this.markReadIfViewing();
      this.#subscriptions.refreshDetails();
    }
    if (!state.connection.isOnline) return;

    // If the connection is lost, the next handshake repeats these requests.
    if (isNew) this.#subscriptions.subscribe(state.current).catch(() => {});
    if (!state.current.key) this.loadStartPage().catch(() => {});
  }

  /** @param {string} url A URL of this application. */
  navigate(url) {
    history.pushState(null, "", url);
    this.route();
  }

  /**
   * Opens a conversation, creating it if necessary.
   * @param {string} key
   */
  open(key) {
    this.navigate(urlOf(key));
    this.#store.emit("conversationOpened");
  }

  /** @param {number} index A zero-based position in the sidebar. */
  openAt(index) {
    const conversation = this.#sortedConversations()[index];
    if (conversation) this.open(conversation.key);
  }

  /**
   * Opens the previous or next conversation, wrapping around.
   * @param {-1 | 1} direction
   */
  openAdjacent(direction) {
    const sorted = this.#sortedConversations();
    const index = sorted.indexOf(this.#store.state.current);
    this.openAt((index + direction + sorted.length) % sorted.length);
  }

  /** Opens the first unread conversation, preferring mentions. */
  openNextUnread() {
    const unread = this.#sortedConversations().filter(
      ({ unreadCount, isMuted }) => unreadCount && !isMuted,
    );
    const conversation = unread.find(({ mentionCount }) => mentionCount) ?? unread[0];
    if (conversation) this.open(conversation.key);
  }

  /** @param {string} key */
  leave(key) {
    this.#subscriptions.unsubscribe(key);
    if (key === this.#store.state.current.key) this.open(this.#sortedConversations()[0]?.key ?? "");
    this.#store.notify();
  }

  toggleMute() {
    const { current } = this.#store.state;
    current.isMuted = !current.isMuted;
    this.#store.notify();
  }

  toggleExpanded() {
    const { current } = this.#store.state;
    current.isExpanded = !current.isExpanded;
    this.#store.notify();
  }

  /**
   * Filters the loaded messages of the current conversation. An empty query ends the search.
   * @param {string} query
   */
  search(query) {
    const { state } = this.#store;
    state.search = null;
    if (query) {
      const needle = query.toLowerCase();
      const items = state.current.items
        .filter((item) => item.type === "message")
        .filter(({ from, data, headers }) =>
          `${from} ${headers.title} ${headers.tags} ${singleLine(data)}`
            .toLowerCase()
            .includes(needle),
        );
      state.search = { query, items };
    }
    this.#store.notify();
  }

  /**
   * Whether the user can currently see the newest message of a conversation.
   * @param {Conversation} conversation
   */
  isViewing(conversation) {
    const { current, page, search } = this.#store.state;
    const isDisplayed = conversation === current && showsConversation(page) && !search;
    return isDisplayed && document.hasFocus() && this.#isScrolledToEnd();
  }

  /** Marks the current conversation as read if the user can see its newest message. */
  markReadIfViewing() {
    const { current } = this.#store.state;
    if (current.unreadCount && this.isViewing(current)) {
      this.#store.conversations.markReadWithDivider(current);
    }
    this.#store.notify();
  }

  /**
   * Loads the start page, which lists the hub's channels for a user who has not joined any. If the
   * hub has no channels, opens {@link DEFAULT_CHANNEL} instead. Throws only if the connection is
   * lost.
   * @returns {ReturnType<SubscriptionController["subscribe"]>}
   */
  async loadStartPage(request = this.#connection.request) {
    const { state } = this.#store;
    try {
      const { channels } = await request("channels");
      if (!channels.length) {
        this.#switchTo(DEFAULT_CHANNEL);
        return await this.#subscriptions.subscribe(state.current, request);
      }
      state.availableChannels = channels;
      this.#startPage.isLoaded = true;
      this.#startPage.error = undefined;
      return "accepted";
    } catch (error) {
      if (hasCode(error, DISCONNECTED)) throw error;
      this.#startPage.error = errorMessage(error);
      return "rejected";
    } finally {
      this.#store.notify();
    }
  }

  #sortedConversations() {
    return sortConversations(this.#store.state.conversations);
  }

  /**
   * Returns the key of the conversation to open if the URL does not specify one: the most recently
   * opened conversation, or else the first in the sidebar.
   */
  #fallbackKey() {
    const { currentKey = "" } = this.#store.savedSession;
    if (this.#store.state.conversations.has(currentKey)) return currentKey;
    return this.#sortedConversations()[0]?.key ?? "";
  }

  /** @param {string} key */
  #switchTo(key) {
    const store = this.#store;
    const { state } = store;
    const conversation = key ? store.conversations.getOrCreate(key) : this.#startPage;
    if (conversation === state.current) {
      store.notify();
      return;
    }

    state.current.unreadDividerId = "";
    state.current = conversation;
    state.search = null;
    state.error = null;
    state.scheduled = [];
    conversation.isUnopened = false;
    store.savedSession.currentKey = key;
    store.emit("conversationSwitched");
    this.markReadIfViewing();
    this.#subscriptions.refreshDetails();
  }
}
