// Incoming messages, drafts, and the sending of messages and files.

/** @import { Connection, UnsentMessage } from "../connection.js" */
/** @import { Conversation, Message } from "../conversations.js" */
/** @import { Content, HubEvent } from "../protocol.js" */
/** @import { Store } from "../store.js" */
/** @import { NavigationController } from "./navigation.js" */
/** @import { SubscriptionController } from "./subscriptions.js" */

import { errorMessage } from "../../lib/format.js";
import { Priority, sanitizePayload } from "../../lib/sanitize.js";
import { singleLine } from "../../lib/text.js";
import { escapeCommand } from "../command-parser.js";
import { uploadFile } from "../http.js";
import { channelArgument, channelKey, kindOf, nameOf } from "../names.js";
import { isSilent } from "../notifications.js";

/** How many characters of a service request's payload are displayed. */
const MAX_REQUEST_LENGTH = 4000;

export class MessageController {
  #store;
  #connection;
  #subscriptions;
  #navigation;

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {SubscriptionController} subscriptions
   * @param {NavigationController} navigation
   */
  constructor(store, connection, subscriptions, navigation) {
    this.#store = store;
    this.#connection = connection;
    this.#subscriptions = subscriptions;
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
      const received = conversations.receive(event, size, Date.now());
      if (received) this.#onReceived(received.conversation, received.message);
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
    this.#send(this.#store.state.current, content);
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

    for (const [index, file] of files.entries()) {
      const placeholder = store.conversations.addPending(
        conversation,
        { data: file.name },
        Date.now(),
      );
      store.notify();
      try {
        const attachment = await uploadFile(file, subject, store.credentials.token);
        if (isDirect) {
          // Direct messages have no headers, so the URL goes into the text.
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
   * @param {Content} content
   * @param {UnsentMessage} [retry]
   */
  async #send(conversation, content, retry) {
    const { conversations } = this.#store;
    const { key } = conversation;
    const echo = conversations.addPending(conversation, content, Date.now());
    this.#store.notify();
    try {
      if (kindOf(key) === "direct") {
        await this.#connection.requestIdempotent(
          "msg",
          { to: nameOf(key), data: content.data },
          retry,
        );
        conversations.confirmPending(conversation, echo);
      } else {
        const args = { channel: channelArgument(key), ...content };
        const { id } = await this.#connection.requestIdempotent("publish", args, retry);
        conversations.confirmPending(conversation, echo, id);
      }
    } catch (error) {
      conversations.removePending(conversation, echo);
      this.#onSendError(conversation, content, error);
    }
    if (this.#navigation.isViewing(conversation)) conversations.markRead(conversation);
    this.#store.notify();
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

  /**
   * @param {Conversation} conversation
   * @param {Message} message
   */
  #onReceived(conversation, message) {
    const store = this.#store;
    const { conversations, state } = store;
    const isViewing = this.#navigation.isViewing(conversation);
    if (isViewing) conversations.markRead(conversation);
    if (message.from === state.user.name) return;

    if (conversation === state.current) store.emit("message", message);
    if (isViewing || conversation.isMuted || message.id <= conversation.lastReadId) return;
    if (isSilent(message)) return;
    if (
      message.headers.alert ||
      message.headers.priority >= Priority.HIGH ||
      conversations.isMention(conversation, message)
    ) {
      store.emit("alert", conversation.key, message);
    }
  }
}
