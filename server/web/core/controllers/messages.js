// Incoming messages, drafts, and the sending, editing and deleting of messages.

/** @import { Connection, UnsentMessage } from "../connection.js" */
/** @import { Arrival, Conversation, Message } from "../conversations.js" */
/** @import { AmendedEvent, Content, HubEvent } from "../protocol.js" */
/** @import { Store } from "../store.js" */
/** @import { Loaders, NavigationController } from "./navigation.js" */

import { errorMessage } from "../../lib/format.js";
import { Priority, sanitizePayload } from "../../lib/sanitize.js";
import { singleLine } from "../../lib/text.js";
import { escapeCommand } from "../command-parser.js";
import { isUnsaved } from "../connection.js";
import { uploadFile } from "../http.js";
import { channelArgument, channelKey, kindOf, nameOf } from "../names.js";
import { isSilent } from "../notifications.js";
import { findPerson } from "../people.js";
import { messagesOf } from "../timeline.js";
import { isNews, recount, skipsUnread } from "../unread.js";

/** How many characters of a service request's payload are displayed. */
const MAX_REQUEST_LENGTH = 4000;

export class MessageController {
  #store;
  #connection;
  #subscriptions;
  #sync;
  #history;
  #navigation;

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {Loaders & { navigation: NavigationController }} controllers
   */
  constructor(store, connection, { subscriptions, sync, history, navigation }) {
    this.#store = store;
    this.#connection = connection;
    this.#subscriptions = subscriptions;
    this.#sync = sync;
    this.#history = history;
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
   * Updates the draft of the current conversation.
   * @param {string} text
   */
  setDraft(text, { clearError = false } = {}) {
    const store = this.#store;
    store.state.current.draft = text;
    if (clearError && store.state.error) store.setError(null);
    store.scheduleSave();
  }

  /**
   * Appends rejected input to the draft. A rejected command is restored only if the draft is empty.
   * @param {Conversation} conversation
   * @param {string} text
   */
  restoreDraft(conversation, text) {
    const isCommand = /^\/(?!\/)/.test(text);
    if (conversation.draft && isCommand) return;
    conversation.draft = [conversation.draft, text].filter(Boolean).join("\n");
    if (conversation === this.#store.state.current) this.#store.emit("draftRestored");
    this.#store.scheduleSave();
  }

  /** Returns whether the client is online, and displays an error if it is not. */
  requireOnline() {
    const { isOnline } = this.#store.state.connection;
    if (!isOnline) this.#store.setError("Not sent: you are offline. Your draft is saved.");
    return isOnline;
  }

  /**
   * Sends a message to the current conversation, or queues it while offline.
   * @param {Content} content
   */
  send(content) {
    this.#sync.endPreview(this.#store.state.current);
    this.#send(this.#store.state.current, content);
    this.#history.showLatest();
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

  /**
   * Retries a message that was unacknowledged when the page last closed.
   * @param {UnsentMessage} unsent
   */
  resend(unsent) {
    const { to, channel = "", data, headers } = unsent;
    const key = to ? `@${to}` : channelKey(channel.slice(1));
    this.#send(this.#store.conversations.getOrCreate(key), { data, headers }, unsent);
  }

  /**
   * Schedules a message in the current conversation.
   * @param {Content} content
   * @param {Date} time
   */
  async schedule(content, time) {
    const conversation = this.#store.state.current;
    const channel = channelArgument(conversation.key);
    this.#sync.endPreview(conversation);
    try {
      await this.#connection.request("schedule", { channel, at: time.toISOString(), ...content });
      this.#subscriptions.refreshDetails();
    } catch (error) {
      this.#onSendError(conversation, content, error);
    }
  }

  /** @param {string} id */
  async cancelScheduled(id) {
    try {
      await this.#connection.request("cancel", { schedule_id: id });
      await this.#subscriptions.refreshDetails();
    } catch (error) {
      this.#store.setError(errorMessage(error));
    }
  }

  /**
   * Uploads files to the current conversation and sends one message for each.
   * @param {File[]} files
   * @param {Content} caption
   */
  async sendFiles(files, caption) {
    const store = this.#store;
    const conversation = store.state.current;
    const name = nameOf(conversation.key);
    const isDirect = kindOf(conversation.key) === "direct";
    const subject = isDirect ? `person:${name.split("@")[0]}` : name;
    const { identity, credentials } = store;

    this.#sync.endPreview(conversation);
    this.#history.showLatest();
    for (const [index, file] of files.entries()) {
      const placeholder = store.conversations.addPending(
        conversation,
        { data: file.name },
        Date.now(),
      );
      store.notify();
      try {
        const attachment = await uploadFile(file, subject, credentials.token);
        if (store.identity !== identity) throw new Error("your login has changed");
        if (!conversation.channel) {
          // Only stored direct messages have headers, so the URL goes into the text.
          this.#send(conversation, { data: `${caption.data} ${attachment.url}`.trim() });
        } else {
          const data = (index === 0 && caption.data) || file.name;
          const headers = { ...caption.headers, attachment: JSON.stringify(attachment) };
          this.#send(conversation, { data, headers });
        }
      } catch (error) {
        store.setError(`Could not upload ${file.name}: ${errorMessage(error)}`);
        if (index === 0) this.restoreDraft(conversation, caption.data);
      }
      store.conversations.removePending(conversation, placeholder);
    }
  }

  /**
   * @param {Conversation} conversation
   * @param {Content} draft
   * @param {UnsentMessage} [retry]
   */
  async #send(conversation, draft, retry) {
    const content = { ...draft, headers: { ...draft.headers, typed: "true" } };
    const { conversations } = this.#store;
    const wasRead = !conversation.unreadCount;
    const echo = conversations.addPending(conversation, content, Date.now());
    this.#store.notify();
    try {
      const id = await this.#transmit(conversation, content, retry);
      conversations.confirmPending(conversation, echo, id);
      // The hub counts the user's own messages in a channel as unread.
      if (this.#navigation.isViewing(conversation) && !skipsUnread(conversation)) {
        this.#sync.markRead(conversation);
      } else if (id && wasRead) {
        const unread = messagesOf(conversation, conversation.lastReadId);
        const skipsOthers = unread.some((other) => isNews(conversation, other) && other.id < id);
        if (!skipsOthers) this.#sync.markRead(conversation, id);
      }
    } catch (error) {
      conversations.removePending(conversation, echo);
      if (isUnsaved(error)) this.#store.setError(`Sent: ${errorMessage(error)}`);
      else this.#onSendError(conversation, content, error);
    }
    this.#store.notify();
  }

  /**
   * Sends a message, and returns its ID if it is in a history that this client can read.
   * @param {Conversation} conversation
   * @param {Content} content
   * @param {UnsentMessage} [retry]
   */
  async #transmit(conversation, content, retry) {
    const { key } = conversation;
    if (kindOf(key) !== "direct") {
      const args = { channel: channelArgument(key), ...content };
      return (await this.#connection.requestIdempotent("publish", args, retry)).id;
    }

    const to = nameOf(key);
    const isBetweenAccounts = conversation.channel ?? findPerson(this.#store.state, to)?.channel;
    const args = {
      to,
      data: content.data,
      headers: isBetweenAccounts ? content.headers : undefined,
    };
    const { channel, id } = await this.#connection.requestIdempotent("msg", args, retry);
    if (!this.#sync.isStoredOnHub) return undefined;
    if (!id && isBetweenAccounts) {
      this.#store.setError("Sent, but not saved: your other devices will not show this message.");
    }
    if (channel) this.#store.conversations.setDirectChannel(channel);
    conversation.channel ??= channel;
    return id;
  }

  /**
   * @param {Conversation} conversation
   * @param {Content} content
   * @param {unknown} error
   */
  #onSendError(conversation, content, error) {
    this.restoreDraft(conversation, escapeCommand(content.data));
    this.#store.setError(`Not sent: ${errorMessage(error)}`);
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
    if (message.id <= lastReadId || isSilent(message)) return;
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
