// Incoming messages, and the editing and deleting of stored ones.

/** @import { Connection } from "../connection.js" */
/** @import { Arrival, Message } from "../conversations.js" */
/** @import { AmendedEvent, HubEvent } from "../events.js" */
/** @import { Store } from "../store.js" */
/** @import { NavigationController } from "./navigation.js" */
/** @import { SyncController } from "./sync.js" */

import { Priority, sanitizePayload } from "../../lib/sanitize.js";
import { singleLine } from "../../lib/text.js";
import { channelKey, kindOf } from "../names.js";
import { isSilent } from "../notifications.js";
import { isNews, recount, skipsUnread } from "../unread.js";

/** How many characters of a service request's payload are displayed. */
const MAX_REQUEST_LENGTH = 4000;

export class MessageController {
  #store;
  #connection;
  #sync;
  #navigation;

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {{ sync: SyncController, navigation: NavigationController }} controllers
   */
  constructor(store, connection, { sync, navigation }) {
    this.#store = store;
    this.#connection = connection;
    this.#sync = sync;
    this.#navigation = navigation;
  }

  /**
   * Adds an incoming message, notice or service request to its conversation.
   * @param {HubEvent} event
   * @param {number} size In characters.
   */
  handleEvent(event, size) {
    const { conversations, state } = this.#store;
    if (event.event === "message" || event.event === "direct") {
      const arrivals = conversations.receive(event, size, Date.now());
      for (const arrival of arrivals) this.#onReceived(arrival);
      for (const { channel } of conversations.miscounted) if (channel) this.#sync.refresh(channel);
      conversations.miscounted.clear();
    } else if (event.event === "amended") {
      this.#onAmended(event);
    } else if (event.event === "notice") {
      const conversation =
        state.conversations.get(channelKey(event.channel ?? "")) ?? state.current;
      conversations.addNotice(conversation, event.message, Date.now());
    } else if (event.event === "request") {
      const result = {
        from: event.from,
        service: event.service,
        data: singleLine(sanitizePayload(event.data), MAX_REQUEST_LENGTH),
        "respond with": `/respond ${event.request_id} …`,
      };
      conversations.addOutput(state.current, { command: "request", result, size }, Date.now());
    }
  }

  /**
   * Replaces the text of a stored message.
   * @param {Readonly<Pick<Message, "channel" | "id">>} message
   * @param {string} data
   */
  async edit({ channel, id }, data) {
    await this.#connection.request("edit", { channel: `#${channel}`, message_id: id, data });
  }

  /**
   * Deletes a stored message for everyone.
   * @param {Readonly<Pick<Message, "channel" | "id">>} message
   */
  async delete({ channel, id }) {
    await this.#connection.request("redact", { channel: `#${channel}`, message_id: id });
  }

  /** @param {Arrival} arrival */
  #onReceived({ conversation, message, isCopy }) {
    const store = this.#store;
    const { key, channel, notify, isListed, unreadCount, lastReadId } = conversation;
    const isViewing = this.#navigation.isViewing(conversation);
    if (isViewing && !skipsUnread(conversation)) this.#sync.markRead(conversation);
    else if (unreadCount === 1 && message.id > lastReadId)
      conversation.unreadDividerId = lastReadId;
    // The first message of a direct conversation adds it to the account's list.
    if (channel && !isListed && kindOf(key) === "direct") this.#sync.refresh(channel);
    if (!isNews(conversation, message) || message.headers.deletedBy) return;

    if (conversation === store.state.current) store.emit("message", message);
    if (isCopy || isViewing || conversation.isPreview || notify === "muted") return;
    if (message.id <= lastReadId || message.isUpdate || isSilent(message)) return;
    const { alert, priority } = message.headers;
    if (notify === "all" || message.isMention || alert || priority >= Priority.HIGH) {
      store.emit("alert", key, message);
    }
  }

  /** @param {AmendedEvent} event */
  #onAmended(event) {
    const { conversations, state } = this.#store;
    const { message, previous } = conversations.amend(event);
    const key = conversations.keyOf(event.channel);
    for (const conversation of state.conversations.values()) {
      const { channel, countedId, unreadCount } = conversation;
      const mayContain =
        conversation.key === key || (kindOf(conversation.key) === "pattern" && unreadCount);
      if (!channel || !mayContain) continue;
      if (countedId === undefined) recount(conversation);
      else this.#sync.refresh(channel);
    }
    this.#store.emit("amended", message, previous);
  }
}
