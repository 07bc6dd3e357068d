// Subscribes to conversations and fetches their members, topic and scheduled messages.

/** @import { Changes } from "../changes.js" */
/** @import { Connection } from "../connection.js" */
/** @import { Conversation } from "../conversations.js" */
/** @import { Request } from "../events.js" */
/** @import { ClientInfo } from "../protocol.js" */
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

/** @typedef {"accepted" | "rejected" | "skipped"} SubscribeResult */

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

  /** @param {Changes} changes */
  start(changes) {
    changes.watch({
      kinds: ["clients", "channels", "schedules"],
      intervalMs: 10_000,
      reload: () => this.refreshDetails(),
    });
  }

  /**
   * Subscribes to a conversation, resuming after its cursor if it has one. Throws only if the
   * connection is lost.
   * @param {Conversation} conversation
   * @param {Request} request
   * @returns {Promise<SubscribeResult>} Direct conversations are skipped.
   */
  async subscribe(conversation, request) {
    const { conversations, state } = this.#store;
    const { key, lastId, group } = conversation;
    if (kindOf(key) === "direct") return "skipped";

    conversation.isSubscribed = false;
    const cursor = [lastId, conversation.lastDurableId].filter(Boolean).join(".");
    const since = lastId && !group ? cursor : undefined;
    const { lostAt } = state.connection;
    const offlineSeconds = lastId && lostAt ? (Date.now() - lostAt) / 1000 : 0;
    if (since) conversations.beginReplay(conversation, offlineSeconds);
    try {
      const start = await request("subscribe", {
        channels: [channelArgument(key)],
        since,
        ...group,
      });
      conversations.setSubscribed(conversation, start);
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

  /** Fetches the names of connected clients and of services, for completion and the switcher. */
  async refreshNames() {
    const { request } = this.#connection;
    const [clients, services] = await Promise.all([
      request("clients").catch(() => null),
      request("services").catch(() => null),
    ]);
    /** @param {{ name: string }[]} records */
    const names = (records = []) => records.map(({ name }) => name);
    // Anonymous names are short-lived: each HTTP request gets a new one.
    const users = names(clients?.clients).filter((name) => !isAnonymous(name));
    this.#store.state.knownNames = {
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
}
