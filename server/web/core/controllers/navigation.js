// Routing, and the view state of the current conversation.

/** @import { Attention } from "../attention.js" */
/** @import { Connection } from "../connection.js" */
/** @import { Conversation } from "../conversations.js" */
/** @import { Store } from "../store.js" */
/** @import { HistoryController } from "./history.js" */
/** @import { SubscribeResult, SubscriptionController } from "./subscriptions.js" */
/** @import { SyncController } from "./sync.js" */

import { errorMessage } from "../../lib/format.js";
import { DISCONNECTED, hasCode } from "../connection.js";
import { createConversation, hasJoined, sortConversations } from "../conversations.js";
import {
  isHubConversation,
  keyFromUrl,
  kindOf,
  PREVIEW_QUERY,
  pageFromQuery,
  previewUrl,
  showsConversation,
  urlOf,
} from "../names.js";
import { findPerson } from "../people.js";
import { skipsUnread } from "../unread.js";
import { loadChannels } from "./channels.js";

/**
 * The controllers that load a conversation.
 * @typedef {object} Loaders
 * @property {SubscriptionController} subscriptions
 * @property {SyncController} sync
 * @property {HistoryController} history
 */

/** The channel to open if the hub has no channels yet. */
const DEFAULT_CHANNEL = "hello";
/** Replaces {@link DEFAULT_CHANNEL} for an account. By default, invited people start here too. */
const DEFAULT_TEAM_CHANNEL = "general";

/** Whether the URL is that of a conversation, and not of a page that covers the current one. */
const isConversationUrl = () => !location.search || location.search === PREVIEW_QUERY;

export class NavigationController {
  #store;
  #connection;
  #subscriptions;
  #sync;
  #history;
  #attention;
  #isScrolledToEnd;
  #startPage = createConversation("");

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {Loaders} loaders
   * @param {{ attention: Attention, isScrolledToEnd: () => boolean }} viewer
   */
  constructor(store, connection, loaders, viewer) {
    this.#store = store;
    this.#connection = connection;
    this.#subscriptions = loaders.subscriptions;
    this.#sync = loaders.sync;
    this.#history = loaders.history;
    this.#attention = viewer.attention;
    this.#isScrolledToEnd = viewer.isScrolledToEnd;
    store.on("conversationRemoved", (conversation, isForced) => {
      if (conversation !== store.state.current) return;
      const key = this.#firstKey();
      if (isConversationUrl()) history.replaceState(null, "", urlOf(key));
      this.#switchTo(key, { isForced });
      this.route();
    });
  }

  /**
   * Displays the page for the current URL: a channel (`/ops`), its preview (`/?preview#ops`), a
   * direct conversation (`/#@bob`), the sidebar (`/?list`), or a page such as the alerts
   * (`/?alerts`).
   */
  route() {
    const { conversations, state } = this.#store;
    const { page: previousPage, current: previous } = state;
    Object.assign(state, pageFromQuery(location.search));
    this.#store.emit("route");

    const urlKey = this.#normalize(keyFromUrl(location));
    const isPreview = location.search === PREVIEW_QUERY && kindOf(urlKey) === "channel";
    if (isPreview && urlKey && !conversations.get(urlKey)) {
      conversations.getOrCreate(urlKey).isPreview = true;
    }
    this.#switchTo((isConversationUrl() ? urlKey : state.current.key) || this.#fallbackKey());
    if (!location.search) this.#sync.endPreview(state.current);
    const isUncovered = previousPage !== "conversation" && state.page === "conversation";
    if (isUncovered && state.current === previous) {
      this.#history.open();
      this.#subscriptions.refreshDetails();
    }
    if (!state.connection.isOnline) return;

    // If the connection is lost, the next handshake repeats these requests.
    if (state.current.key) this.#sync.join(state.current).catch(() => {});
    if (!state.current.key) this.loadStartPage().catch(() => {});
  }

  /** @param {string} url A URL of this application. */
  navigate(url) {
    history.pushState(null, "", url);
    this.route();
  }

  /**
   * Opens a conversation, and joins it if necessary.
   * @param {string} key
   */
  open(key) {
    this.navigate(urlOf(key));
    this.#store.emit("conversationOpened");
  }

  /**
   * Opens a conversation at one of its messages. A channel that the user has not joined opens as a
   * preview.
   * @param {string} key
   * @param {string} id
   * @param {number} [alertId] The alert that the message is about.
   */
  openMessage(key, id, alertId) {
    const { state } = this.#store;
    const isPreview = kindOf(key) === "channel" && !hasJoined(state.conversations, key);
    state.search = null;
    const isShown = key === state.current.key && showsConversation(state.page);
    if (!isShown) this.navigate(isPreview ? previewUrl(key) : urlOf(key));
    this.#history.open({ to: "message", id, alertId });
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
  async leave(key) {
    const conversation = this.#store.conversations.get(key);
    if (conversation) await this.#sync.leave(conversation);
  }

  toggleExpanded() {
    const { current } = this.#store.state;
    current.isExpanded = !current.isExpanded;
    this.#store.notify();
  }

  /**
   * Whether the user can currently see the newest message of a conversation.
   * @param {Conversation} conversation
   */
  isViewing(conversation) {
    const isCurrent = conversation === this.#store.state.current;
    return isCurrent && this.#isReading() && this.#isScrolledToEnd();
  }

  /**
   * Marks the current conversation as read, as far as the user has seen it.
   * @param {string} id The last message on the screen.
   */
  markSeen(id) {
    const { current } = this.#store.state;
    if (!current.unreadCount || !this.#isReading() || skipsUnread(current)) return;
    this.#sync.markRead(current, this.#isScrolledToEnd() ? undefined : id);
  }

  /** Marks the current conversation as read, including the messages that were never loaded. */
  markAllRead() {
    this.#sync.markRead(this.#store.state.current);
  }

  /** Scrolls to the first message that arrived while the user was away. */
  resume() {
    const { current } = this.#store.state;
    if (current.unreadCount && this.isViewing(current)) this.#history.open();
    this.#store.notify();
  }

  /**
   * Loads the start page, which lists the hub's channels for a user who has not joined any. If the
   * hub has no channels, opens {@link DEFAULT_CHANNEL} instead. Throws only if the connection is
   * lost.
   * @returns {Promise<SubscribeResult>}
   */
  async loadStartPage(request = this.#connection.request) {
    const { state } = this.#store;
    try {
      const channels = await loadChannels(state, request);
      // The first admin would inherit a channel that they have never seen.
      const isSettingUp = state.needsSetup && (state.invitation || state.page === "setup");
      if (!channels.length && !isSettingUp) {
        this.#switchTo(state.user.account ? DEFAULT_TEAM_CHANNEL : DEFAULT_CHANNEL);
        return await this.#sync.join(state.current, request);
      }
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

  /** Whether the message list has the user's attention, and is not about to be replaced. */
  #isReading() {
    const { page, search, isPositioning } = this.#store.state;
    const isSettled = !this.#sync.isCatchingUp && !isPositioning;
    return isSettled && showsConversation(page) && !search && this.#attention.isPresent;
  }

  /**
   * Removes the server from the key of a conversation with an account, which is the same on all
   * servers, and corrects the case of its name.
   * @param {string} key
   */
  #normalize(key) {
    const [, name = ""] = /^@([^@]+)/.exec(key) ?? [];
    const person = findPerson(this.#store.state, name);
    return person?.channel ? `@${person.name}` : key;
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
    if (hasJoined(this.#store.state.conversations, currentKey)) return currentKey;
    return this.#firstKey();
  }

  /** Returns the key of the first conversation in which the user can talk, or of the start page. */
  #firstKey() {
    return this.#sortedConversations().find(({ key }) => !isHubConversation(key))?.key ?? "";
  }

  /**
   * Discards a conversation if it is a preview.
   * @param {Conversation} conversation
   */
  #closePreview(conversation) {
    const { key, isPreview } = conversation;
    const isPresent = this.#store.conversations.get(key) === conversation;
    if (isPreview && isPresent) this.#subscriptions.unsubscribe(key);
  }

  /** @param {string} key */
  #switchTo(key, { isForced = false } = {}) {
    const store = this.#store;
    const { state } = store;
    const conversation = key ? store.conversations.getOrCreate(key) : this.#startPage;
    if (conversation === state.current) {
      store.notify();
      return;
    }

    this.#closePreview(state.current);
    state.current.unreadDividerId = "";
    state.current = conversation;
    state.search = null;
    state.error = null;
    state.scheduled = [];
    conversation.isUnopened = false;
    if (!conversation.isPreview) store.savedSession.currentKey = key;
    store.emit("conversationSwitched", isForced);
    this.#history.open();
    store.notify();
    this.#subscriptions.refreshDetails();
  }
}
