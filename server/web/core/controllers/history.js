// Loads pages of a conversation's history, and decides where the message list opens.

/** @import { Connection } from "../connection.js" */
/** @import { Conversation } from "../conversations.js" */
/** @import { Commands } from "../protocol.js" */
/** @import { Store } from "../store.js" */
/** @import { SyncController } from "./sync.js" */

import { errorMessage } from "../../lib/format.js";
import { DISCONNECTED, hasCode } from "../connection.js";
import { latestIdOfAlert } from "../conversations.js";
import { FIRST_ID, toHubId } from "../ids.js";
import { isInRange } from "../timeline.js";
import { isPageable } from "../unread.js";

/**
 * Where the message list scrolls to: its end, the "New" divider after `id`, or the message `id`.
 * @typedef {{ to: "end" } | { to: "unread" | "message", id: string, alertId?: number }} ScrollTarget
 */

const PAGE_SIZE = 100;
/** The readings of a probe are not displayed, so few messages of such a page are. */
const PROBE_PAGE_SIZE = 2000;
/** How many messages are loaded from a hub that cannot provide the newest page. */
const UNPAGED_LIMIT = 1000;
/** How many conversations are loaded before the user opens them. */
const MAX_PRELOADED = 30;
const RETRY_DELAY_MS = 3000;

/**
 * Whether the sidebar needs a conversation's newest messages: for a preview, or to count the unread
 * ones if the hub cannot.
 * @param {Conversation} conversation
 */
function needsPreload(conversation) {
  const { hasHistory, unreadCount, isMuted, countedId } = conversation;
  if (hasHistory || !isPageable(conversation)) return false;
  return (unreadCount > 0 && !isMuted) || countedId === undefined;
}

export class HistoryController {
  #store;
  #connection;
  #sync;
  /** @type {ScrollTarget | undefined} The target that waits for the hub, if the user chose one. */
  #requested;
  /** Identifies the latest call of `open`. */
  #openCount = 0;
  /**
   * When the next page may be requested after a failure, in Unix milliseconds.
   * @type {WeakMap<Conversation, number>}
   */
  #retryAt = new WeakMap();
  /** @type {WeakMap<Conversation, Promise<boolean>>} The unfinished calls of `extendFromEnd`. */
  #extensions = new WeakMap();
  /** @type {WeakMap<Conversation, object>} Identifies the load whose reply is still wanted. */
  #loads = new WeakMap();

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {SyncController} sync
   */
  constructor(store, connection, sync) {
    this.#store = store;
    this.#connection = connection;
    this.#sync = sync;
    store.on("joined", (conversation) => {
      if (conversation === store.state.current) this.open(this.#requested);
      else if (needsPreload(conversation)) this.#loadAround(conversation);
    });
  }

  /**
   * Loads what a new connection needs. The list moves only if it is out of date, or if somebody is
   * watching its end.
   * @param {boolean} isWatchingEnd
   */
  handleReady(isWatchingEnd) {
    const { current, conversations, isPositioning } = this.#store.state;
    const isStale = isPageable(current) && !current.hasHistory;
    if (isPositioning || isStale || (isWatchingEnd && current.unreadCount)) {
      this.open(this.#requested);
    }
    const others = [...conversations.values()].filter((other) => other !== current);
    for (const other of others.filter(needsPreload).slice(0, MAX_PRELOADED)) {
      this.#loadAround(other);
    }
  }

  /**
   * Loads a part of the current conversation and scrolls to it. Nothing is marked as read until
   * then.
   * @param {ScrollTarget} [requested] By default, the first unread message or else the end.
   */
  async open(requested) {
    const { state } = this.#store;
    const conversation = state.current;
    const { key, isJoined, unreadCount, lastReadId } = conversation;
    const count = ++this.#openCount;
    this.#requested = requested;
    state.isPositioning = true;
    if (key && !isJoined) return;

    const id = lastReadId || FIRST_ID;
    const target = requested ?? (unreadCount ? { to: "unread", id } : { to: "end" });
    if (target.to === "unread") conversation.unreadDividerId = id;
    const isInMemory =
      conversation.hasHistory &&
      (target.to === "end" ? !conversation.newer : isInRange(conversation, target.id));
    if (isPageable(conversation) && !isInMemory) {
      await this.#loadAround(conversation, target.to === "end" ? undefined : toHubId(target.id));
    } else {
      // A reply that is still on its way must not move the range away from the target.
      this.#loads.delete(conversation);
      conversation.isLoaded ||= Boolean(key);
    }
    if (count !== this.#openCount) return;

    // An alert appears only at its latest message.
    const alertId = "alertId" in target && target.alertId;
    const latestId = alertId ? latestIdOfAlert(conversation, alertId) : "";
    if (target.to === "message" && latestId > target.id) {
      await this.open({ to: "message", id: latestId });
      return;
    }

    this.#requested = undefined;
    state.isPositioning = false;
    this.#store.emit("scroll", target);
    this.#store.notify();
  }

  /** Scrolls to the end and marks everything as read, unless the end cannot be loaded. */
  async showLatest() {
    const { state } = this.#store;
    const conversation = state.current;
    await this.open({ to: "end" });
    const hasEnd = !isPageable(conversation) || (conversation.hasHistory && !conversation.newer);
    if (hasEnd && conversation === state.current) this.#sync.markRead(conversation);
  }

  /**
   * Loads a conversation's newest page or, if that is in memory, an older one. Resolves to whether it
   * did.
   * @param {Conversation} conversation
   */
  async extendFromEnd(conversation) {
    const running = this.#extensions.get(conversation);
    if (running) return running;
    if (!this.#mayLoad(conversation)) return false;

    const hasEnd = conversation.hasHistory && !conversation.newer;
    const load = hasEnd ? this.loadPage("older", conversation) : this.#loadAround(conversation);
    this.#extensions.set(conversation, load);
    return load.finally(() => this.#extensions.delete(conversation));
  }

  /**
   * Extends a conversation, by default the current one, by one page. Resolves to whether it did.
   * @param {"older" | "newer"} side
   */
  async loadPage(side, conversation = this.#store.state.current) {
    const { conversations } = this.#store;
    const cursor = conversation[side];
    if (!cursor || !isPageable(conversation) || this.#loads.has(conversation)) return false;
    if (!this.#mayLoad(conversation)) return false;

    return this.#load(conversation, async (isWanted) => {
      const args = side === "older" ? { before: cursor } : { after: cursor };
      const { messages, older, until, expired } = await this.#fetch(conversation, args);
      if (!isWanted() || conversation[side] !== cursor) return;

      const range = { older: conversation.older, newer: conversation.newer };
      range[side] = side === "older" ? older : until;
      if (side === "older") conversation.isExpired = expired;
      conversations.addPage(conversation, messages, range, side);
    });
  }

  /** @param {Conversation} conversation */
  #mayLoad(conversation) {
    const retryAt = this.#retryAt.get(conversation) ?? 0;
    return this.#store.state.connection.isOnline && Date.now() >= retryAt;
  }

  /**
   * Replaces the range with the pages before and after an ID, or else with the newest page.
   * @param {Conversation} conversation
   * @param {string} [id]
   */
  #loadAround(conversation, id) {
    const fetchPages = async () => {
      const after = id ? await this.#fetch(conversation, { after: id }) : undefined;
      const newer = after?.messages ?? [];
      const before = await this.#fetch(conversation, { before: newer[0]?.id ?? "now" });
      return { ...before, messages: [...before.messages, ...newer], until: after?.until };
    };
    return this.#load(conversation, async (isWanted) => {
      const { messages, older, until, expired } = await fetchPages().catch((error) => {
        if (!hasCode(error, "storage")) throw error;
        return this.#fetchUnsaved(conversation);
      });
      if (!isWanted()) return;
      conversation.isExpired = expired;
      this.#store.conversations.addPage(conversation, messages, { older, newer: until });
    });
  }

  /**
   * Fetches the newest messages from a hub that cannot save them, because it has no database or
   * fails to write to it. In the latter case, older pages remain available.
   * @param {Conversation} conversation
   */
  async #fetchUnsaved(conversation) {
    const newest = await this.#fetch(conversation, { limit: UNPAGED_LIMIT });
    const before = newest.messages[0]?.id;
    const page = before && (await this.#fetch(conversation, { before }).catch(() => null));
    return page ? { ...page, messages: [...page.messages, ...newest.messages] } : newest;
  }

  /**
   * @param {Conversation} conversation
   * @param {Partial<Commands["history"]["args"]>} args
   */
  #fetch({ channel = "", hasChecks }, args) {
    return this.fetchMessages(channel, { limit: hasChecks ? PROBE_PAGE_SIZE : PAGE_SIZE, ...args });
  }

  /**
   * Returns a page of the history of a channel or pattern, without adding it to a conversation.
   * @param {string} channel
   * @param {Omit<Commands["history"]["args"], "channel">} args
   */
  async fetchMessages(channel, args) {
    const page = await this.#connection.request("history", { channel: `#${channel}`, ...args });
    const payloads = page.messages.map((message) => message.data);
    this.#store.emit("historyLoaded", payloads);
    return page;
  }

  /**
   * Runs a load, which supersedes any earlier one, and reports its failure. Resolves to whether it
   * succeeded.
   * @param {Conversation} conversation
   * @param {(isWanted: () => boolean) => Promise<void>} run
   */
  async #load(conversation, run) {
    const ticket = {};
    const isWanted = () => this.#loads.get(conversation) === ticket;
    this.#loads.set(conversation, ticket);
    try {
      await run(isWanted);
      conversation.isLoaded = true;
      return isWanted();
    } catch (error) {
      if (hasCode(error, DISCONNECTED)) return false;
      this.#retryAt.set(conversation, Date.now() + RETRY_DELAY_MS);
      conversation.isLoaded = true;
      // Some channels have no history, as an inbox has none.
      const hasMessages = hasCode(error, "storage") || Boolean(conversation.countedId);
      if (hasMessages && !conversation.hasStorageNotice) {
        conversation.hasStorageNotice = true;
        const notice = `Could not load earlier messages: ${errorMessage(error)}`;
        this.#store.conversations.addNotice(conversation, notice, Date.now());
      }
      return false;
    } finally {
      if (isWanted()) this.#loads.delete(conversation);
      this.#store.notify();
    }
  }
}
