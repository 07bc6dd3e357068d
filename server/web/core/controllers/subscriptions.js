// Subscribes to conversations and fetches their history, members, topic and scheduled messages.

/** @import { Connection } from "../connection.js" */
/** @import { Conversation } from "../conversations.js" */
/** @import { ClientInfo, Request } from "../protocol.js" */
/** @import { Store } from "../store.js" */

import { errorMessage } from "../../lib/format.js";
import { DISCONNECTED, hasCode } from "../connection.js";
import {
  channelArgument,
  isAnonymous,
  isBot,
  kindOf,
  nameOf,
  showsConversation,
} from "../names.js";

const INITIAL_HISTORY_LIMIT = 60;
const HISTORY_GROWTH_FACTOR = 4;
/** The most messages that the hub returns in one reply. */
const MAX_HISTORY_LIMIT = 10_000;

export class SubscriptionController {
  #store;
  #connection;

  /**
   * @param {Store} store
   * @param {Connection} connection
   */
  constructor(store, connection) {
    this.#store = store;
    this.#connection = connection;
  }

  /**
   * Subscribes to a conversation, resuming after its cursor if it has one. Throws only if the
   * connection is lost.
   * @param {Conversation} conversation
   * @returns {Promise<"accepted" | "rejected" | "skipped">} Direct conversations are skipped.
   */
  async subscribe(conversation, request = this.#connection.request, offlineSeconds = 0) {
    const { conversations } = this.#store;
    const { key, lastId, group } = conversation;
    if (kindOf(key) === "direct") {
      conversation.isLoaded = true;
      return "skipped";
    }

    const cursor = [lastId, conversation.lastDurableId].filter(Boolean).join(".");
    const since = lastId && !group ? cursor : undefined;
    if (since) conversations.beginReplay(conversation, offlineSeconds);
    try {
      const start = await request("subscribe", {
        channels: [channelArgument(key)],
        since,
        ...group,
      });
      conversations.setSubscribed(conversation, start);
      if (!since) await this.#loadHistory(conversation, request);
      conversation.isLoaded = true;
      conversation.error = undefined;
      return "accepted";
    } catch (error) {
      if (hasCode(error, DISCONNECTED)) throw error;
      conversation.isLoaded = true;
      conversation.error = errorMessage(error);
      return "rejected";
    } finally {
      conversations.endReplay(conversation);
      this.#store.notify();
    }
  }

  /**
   * Removes a conversation and ends its subscription.
   * @param {string} key
   */
  unsubscribe(key) {
    if (kindOf(key) !== "direct") {
      this.#connection.request("unsubscribe", { channels: [channelArgument(key)] }).catch(() => {});
    }
    this.#store.conversations.delete(key);
  }

  /** Loads older messages of the current conversation. Resolves to whether more may exist. */
  loadOlder() {
    return this.#loadHistory(this.#store.state.current, this.#connection.request);
  }

  /** Fetches the members, topic and scheduled messages of the current conversation. */
  async refreshDetails() {
    const { state } = this.#store;
    const { request } = this.#connection;
    const conversation = state.current;
    const { key } = conversation;
    if (
      !state.connection.isOnline ||
      !showsConversation(state.page) ||
      !key ||
      kindOf(key) === "pattern"
    ) {
      this.#setMembers([]);
      return;
    }

    if (kindOf(key) === "direct") {
      const client = await request("whois", { name: nameOf(key) }).catch(() => null);
      if (conversation === state.current) this.#setMembers(client ? [client] : []);
      return;
    }

    const channel = channelArgument(key);
    const [who, topic, schedules] = await Promise.all([
      request("who", { channel }).catch(() => null),
      request("topic", { channel }).catch(() => null),
      request("schedules", { match: nameOf(key) }).catch(() => null),
    ]);
    if (conversation !== state.current) return;
    conversation.topic = topic?.topic;
    state.scheduled = schedules?.schedules ?? [];
    this.#setMembers(who?.clients ?? []);
  }

  /** Fetches the names of channels, users and services, for completion and the switcher. */
  async refreshNames() {
    const { request } = this.#connection;
    const [channels, clients, services] = await Promise.all([
      request("channels").catch(() => null),
      request("clients").catch(() => null),
      request("services").catch(() => null),
    ]);
    /** @param {{ name: string }[]} records */
    const names = (records = []) => records.map(({ name }) => name);
    // Anonymous names are short-lived: each HTTP request gets a new one.
    const users = names(clients?.clients).filter((name) => !isAnonymous(name));
    this.#store.state.knownNames = {
      channels: names(channels?.channels),
      users: [...new Set(users)].sort(),
      services: names(services?.services),
    };
  }

  /** @param {ClientInfo[]} members */
  #setMembers(members) {
    const { state } = this.#store;
    state.members = members;
    for (const member of members) {
      if (isBot(member)) state.bots.add(member.name);
      else state.bots.delete(member.name);
    }
    const names = members.map(({ name }) => name);
    state.knownNames.users = [...new Set([...names, ...state.knownNames.users])];
    this.#store.notify();
  }

  /**
   * Loads more history. The hub returns the newest messages, so each call raises the limit instead
   * of paging backwards. Resolves to whether more may exist.
   * @param {Conversation} conversation
   * @param {Request} request
   */
  async #loadHistory(conversation, request) {
    const { conversations } = this.#store;
    const { key, historyLimit, isHistoryComplete, isLoadingHistory } = conversation;
    if (isHistoryComplete || isLoadingHistory || kindOf(key) !== "channel") return false;

    const limit = historyLimit
      ? Math.min(historyLimit * HISTORY_GROWTH_FACTOR, MAX_HISTORY_LIMIT)
      : INITIAL_HISTORY_LIMIT;
    conversation.isLoadingHistory = true;
    try {
      const { messages, truncated } = await request("history", {
        channel: channelArgument(key),
        limit,
      });
      conversations.addHistory(conversation, messages);
      if (truncated && !messages.length) {
        conversations.addNotice(
          conversation,
          "Earlier messages are too large to load.",
          Date.now(),
        );
      }
      conversation.historyLimit = limit;
      conversation.isHistoryComplete =
        messages.length < limit || limit === MAX_HISTORY_LIMIT || truncated;
      return !conversation.isHistoryComplete;
    } catch (error) {
      // Storage and connection errors are transient. The history stays marked as incomplete after
      // them, so that scrolling up retries the request.
      const isStorageError = hasCode(error, "storage");
      if (isStorageError && !conversation.hasStorageNotice) {
        conversation.hasStorageNotice = true;
        const notice = `Could not load earlier messages: ${errorMessage(error)}`;
        conversations.addNotice(conversation, notice, Date.now());
      }
      conversation.isHistoryComplete = !isStorageError && !hasCode(error, DISCONNECTED);
      return false;
    } finally {
      conversation.isLoadingHistory = false;
      this.#store.notify();
    }
  }
}
