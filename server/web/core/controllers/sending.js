// Sends drafts, now or later. Whatever the hub does not take returns to the draft of its
// conversation, with its options, its files and the reason.

/** @import { Connection } from "../connection.js" */
/** @import { Conversation } from "../conversations.js" */
/** @import { Draft, DraftFile } from "../drafts.js" */
/** @import { Outcome, UnsentMessage } from "../outbox.js" */
/** @import { Content } from "../events.js" */
/** @import { Store } from "../store.js" */
/** @import { DraftController } from "./drafts.js" */
/** @import { Loaders, NavigationController } from "./navigation.js" */

import { errorMessage } from "../../lib/format.js";
import { EMPTY_DRAFT, toContent, toDraft } from "../drafts.js";
import { changesToSave } from "../edits.js";
import { uploadFile } from "../http.js";
import { maxId, toHubId } from "../ids.js";
import { channelArgument, channelKey, kindOf, nameOf } from "../names.js";
import { createKey, KEY_HEADER, Outbox } from "../outbox.js";
import { findPerson } from "../people.js";
import { deleteFile, loadFile } from "../saved-files.js";
import { savedOutbox, setAsideOutbox, takeSetAside } from "../storage.js";
import { messagesOf } from "../timeline.js";
import { isNews, skipsUnread } from "../unread.js";

/**
 * The part of a draft whose files have yet to be uploaded.
 * @typedef {{ conversation: Conversation, rest: Draft }} Upload
 */

const DELAY_PREFIX = "Still sending: ";

/**
 * Returns the draft of a message from an earlier page load. Its file is on the hub already.
 * @param {UnsentMessage} message
 */
function recoverDraft(message) {
  const draft = toDraft(message, message.dueAt);
  const attachment = message.headers?.attachment;
  return attachment ? { ...draft, files: [JSON.parse(attachment)] } : draft;
}

/**
 * Uploads a file unless the hub has it already, and returns the value for its `attachment` header.
 * @param {DraftFile} file
 * @param {string} subject The destination: a channel or `person:NAME`.
 * @param {string} [token]
 */
async function toAttachment(file, subject, token) {
  if ("url" in file) return file;
  const contents = await loadFile(file);
  if (!contents) throw new Error("the browser has not kept it. Remove it, and attach it again");
  return uploadFile(contents, subject, token);
}

export class SendingController {
  #store;
  #connection;
  #controllers;
  #outbox;
  /** @type {Set<Upload>} */
  #uploads = new Set();

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {Loaders & { navigation: NavigationController, drafts: DraftController }} controllers
   */
  constructor(store, connection, controllers) {
    this.#store = store;
    this.#connection = connection;
    this.#controllers = controllers;
    this.#outbox = new Outbox(connection, {
      user: () => ({ identity: store.identity, name: store.state.user.name }),
      directChannel: (to) => store.conversations.get(`@${to}`)?.channel,
      onDelay: (reason) => {
        if (store.state.error !== DELAY_PREFIX + reason) store.setError(DELAY_PREFIX + reason);
      },
      onAdopt: (message, outcome) => {
        const { to, channel = "" } = message;
        const key = to ? `@${to}` : channelKey(channel.slice(1));
        this.#follow(store.conversations.getOrCreate(key), message, outcome, recoverDraft(message));
      },
    });
    store.on("loggedIn", () => {
      for (const [once, message] of takeSetAside(setAsideOutbox, store.identity)) {
        savedOutbox.set(once, message);
      }
    });
    store.on("accountChanged", () => {
      this.#outbox.keepOnly(store.identity);
      this.#uploads.clear();
    });
  }

  /** Sends the waiting messages, including those of other tabs, which may have closed. */
  resume() {
    this.#outbox.flush();
  }

  /** Returns unfinished uploads to their drafts, because the page is closing. */
  handlePageHide() {
    for (const upload of this.#uploads) this.#abandon(upload, "the page was closed");
  }

  /** Returns whether the client is online, and displays an error if it is not. */
  requireOnline() {
    const { isOnline } = this.#store.state.connection;
    // Unlike the error of a draft, this one ends with the next handshake.
    if (!isOnline) this.#store.setError("Not sent: you are offline.");
    return isOnline;
  }

  /** Sends the draft of the current conversation. While offline, the message is queued. */
  send() {
    const { drafts, history, sync } = this.#controllers;
    const { current: conversation, draft } = this.#store.state;
    sync.endPreview(conversation);
    if (draft.replaces) {
      this.#replaceScheduled(conversation, draft, draft.replaces);
      return;
    }

    this.#dispatch(conversation, draft);
    drafts.update(EMPTY_DRAFT);
    if (!draft.time) history.showLatest();
  }

  /** @param {string} id */
  async cancelScheduled(id) {
    try {
      await this.#connection.request("cancel", { schedule_id: id });
      if (this.#store.state.draft.replaces?.id === id) this.#controllers.drafts.endEdit();
      await this.#controllers.subscriptions.refreshDetails();
    } catch (error) {
      this.#store.setError(errorMessage(error));
    }
  }

  /**
   * @param {Conversation} conversation
   * @param {Draft} draft
   */
  #dispatch(conversation, draft) {
    if (draft.files.length) this.#sendFiles(conversation, draft);
    else this.#enqueue(conversation, toContent(draft), draft);
  }

  /**
   * Saves the edit of a scheduled message. If that fails, the message stays as it was.
   * @param {Conversation} conversation
   * @param {Draft} draft
   * @param {NonNullable<Draft["replaces"]>} original
   */
  async #replaceScheduled(conversation, draft, original) {
    const { drafts, subscriptions } = this.#controllers;
    const { request } = this.#connection;
    const cancel = () => request("cancel", { schedule_id: original.id });
    try {
      if (draft.time) {
        const channel = channelArgument(conversation.key);
        const { schedules } = await request("schedules", { match: channel });
        const current = schedules.find(({ id }) => id === original.id);
        // The composer shows JSON as text, and times without their seconds.
        const unchanged = toDraft(original, original.at);
        const { data, headers } = toContent(draft);
        const wanted = {
          at: draft.time === unchanged.time ? original.at : new Date(draft.time).toISOString(),
          data: draft.text === unchanged.text ? original.data : data,
          headers,
        };
        const opened = { at: original.at, data: original.data, headers: original.headers ?? {} };
        const stored = current && {
          at: current.at,
          data: current.data,
          headers: current.headers ?? {},
        };
        const changes = changesToSave("scheduled message", { opened, wanted, current: stored });
        const key = original.key ?? original.id;
        const { id } = await request("schedule", { ...stored, ...changes, channel, key });
        // A key replaces only the sender's own schedule, and an admin may edit anybody's.
        if (id !== original.id) await cancel();
      } else {
        await cancel();
        this.#dispatch(conversation, draft);
      }
      drafts.endEdit(conversation.key);
    } catch (error) {
      this.#store.setError(`Not saved: ${errorMessage(error)}`);
    }
    subscriptions.refreshDetails();
  }

  /**
   * Uploads the files of a draft, and sends one message for each. The first has the text.
   * @param {Conversation} conversation
   * @param {Draft} draft
   */
  async #sendFiles(conversation, draft) {
    const store = this.#store;
    const name = nameOf(conversation.key);
    const subject = kindOf(conversation.key) === "direct" ? `person:${name.split("@")[0]}` : name;
    const { identity, credentials } = store;
    const upload = { conversation, rest: draft };
    this.#uploads.add(upload);

    for (const file of draft.files) {
      const echo = store.conversations.addPending(conversation, { data: file.name }, Date.now());
      store.notify();
      try {
        const attachment = await toAttachment(file, subject, credentials.token);
        if (!this.#uploads.has(upload)) return;
        if (store.identity !== identity) throw new Error("your login has changed");

        const { rest } = upload;
        const { data, headers } = toContent(rest);
        // Only stored direct messages have headers, so otherwise the URL goes into the text.
        const content = conversation.channel
          ? {
              data: data || file.name,
              headers: { ...headers, attachment: JSON.stringify(attachment) },
            }
          : { data: `${data} ${attachment.url}`.trim() };
        this.#enqueue(conversation, content, { ...rest, files: [attachment] });
        deleteFile(file);
        upload.rest = { ...rest, text: "", files: rest.files.slice(1) };
      } catch (error) {
        this.#abandon(upload, errorMessage(error));
        return;
      } finally {
        store.conversations.removePending(conversation, echo);
        store.notify();
      }
    }
    this.#uploads.delete(upload);
  }

  /**
   * @param {Upload} upload
   * @param {string} reason
   */
  #abandon(upload, reason) {
    if (!this.#uploads.delete(upload)) return;
    const { conversation, rest } = upload;
    const error = `Not sent: could not upload ${rest.files[0]?.name}: ${reason}`;
    this.#controllers.drafts.add(conversation.key, { ...rest, error });
  }

  /**
   * @param {Conversation} conversation
   * @param {Content} content
   * @param {Draft} draft What the message was made from.
   */
  #enqueue(conversation, content, draft) {
    const { key, lastId, newestId } = conversation;
    const once = createKey();
    const headers = { ...content.headers, typed: "true", [KEY_HEADER]: once };
    const knownId = maxId(lastId, newestId);
    const message = {
      ...(kindOf(key) === "direct"
        ? { to: nameOf(key), headers: this.#isBetweenAccounts(conversation) ? headers : undefined }
        : { channel: channelArgument(key), headers }),
      data: content.data,
      dueAt: draft.time ? new Date(draft.time).toISOString() : undefined,
      once,
      author: this.#store.savedSession.author,
      after: knownId ? toHubId(knownId) : undefined,
    };
    this.#follow(conversation, message, this.#outbox.add(message), draft);
  }

  /** @param {Conversation} conversation A direct one. */
  #isBetweenAccounts({ key, channel }) {
    return Boolean(channel ?? findPerson(this.#store.state, nameOf(key))?.channel);
  }

  /**
   * Shows a message as pending until it leaves the outbox, and then what has become of it.
   * @param {Conversation} conversation
   * @param {Pick<UnsentMessage, "data" | "headers" | "dueAt">} message
   * @param {Promise<Outcome>} pendingOutcome
   * @param {Draft} draft
   */
  async #follow(conversation, { data, headers, dueAt }, pendingOutcome, draft) {
    const store = this.#store;
    const { drafts, subscriptions } = this.#controllers;
    const wasRead = !conversation.unreadCount;
    const echo = store.conversations.addPending(conversation, { data, headers }, Date.now());
    store.notify();

    const outcome = await pendingOutcome;
    if (store.state.error?.startsWith(DELAY_PREFIX)) store.setError(null);
    if (outcome.status === "sent" && !dueAt) {
      const id = this.#noteStorage(conversation, outcome);
      store.conversations.confirmPending(conversation, echo, id);
      this.#markOwnRead(conversation, wasRead || !skipsUnread(conversation) ? id : undefined);
    } else {
      store.conversations.removePending(conversation, echo);
    }

    if (outcome.status === "unsaved") {
      store.setError(`Sent: ${outcome.reason}`);
    } else if (outcome.status === "refused" || outcome.status === "unknown") {
      const verdict = outcome.status === "refused" ? "Not sent" : "May have been sent";
      drafts.add(conversation.key, { ...draft, error: `${verdict}: ${outcome.reason}` });
    } else if (dueAt) {
      subscriptions.refreshDetails();
    }
    store.notify();
  }

  /**
   * Records where the hub has stored a message. Returns its ID if this client can read that history.
   * @param {Conversation} conversation
   * @param {{ id?: string, channel?: string }} reply
   */
  #noteStorage(conversation, { id, channel }) {
    if (kindOf(conversation.key) !== "direct") return id;
    if (!this.#controllers.sync.isStoredOnHub) return undefined;
    if (!id && this.#isBetweenAccounts(conversation)) {
      this.#store.setError("Sent, but not saved: your other devices will not show this message.");
    }
    if (channel) this.#store.conversations.setDirectChannel(channel);
    conversation.channel ??= channel;
    return id;
  }

  /**
   * Advances the read marker, because the hub counts the user's own messages in a channel as unread.
   * @param {Conversation} conversation
   * @param {string} [id] The user's message, if all unread ones before it are in memory.
   */
  #markOwnRead(conversation, id) {
    const { navigation, sync } = this.#controllers;
    if (navigation.isViewing(conversation) && !skipsUnread(conversation)) {
      sync.markRead(conversation);
    } else if (id) {
      const unread = messagesOf(conversation, conversation.lastReadId);
      const skipsOthers = unread.some((other) => isNews(conversation, other) && other.id < id);
      if (!skipsOthers) sync.markRead(conversation, id);
    }
  }
}
