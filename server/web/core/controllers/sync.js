// Keeps the list of conversations, their read markers and their notification levels in step with
// the hub.
//
// The hub stores them for an account, and announces each change to all of the account's devices.
// Without an account, this device keeps them, and the hub only counts the unread messages.

/** @import { Changes } from "../changes.js" */
/** @import { Connection } from "../connection.js" */
/** @import { Conversation } from "../conversations.js" */
/** @import { HubEvent } from "../events.js" */
/** @import { ConversationChange, ConversationInfo } from "../protocol.js" */
/** @import { NoticeEvent, Request } from "../events.js" */
/** @import { NotifyLevel } from "../protocol.js" */
/** @import { Store } from "../store.js" */
/** @import { SubscribeResult, SubscriptionController } from "./subscriptions.js" */

import { errorMessage } from "../../lib/format.js";
import { DISCONNECTED, hasCode } from "../connection.js";
import { maxId, toHubId } from "../ids.js";
import {
  channelKey,
  directPeer,
  isAnonymous,
  isDeletedPeer,
  isDirectChannel,
  kindOf,
  matchesPattern,
  NOTICES_KEY,
  nameOf,
} from "../names.js";
import { discardStored, latestMessage } from "../timeline.js";
import { advanceMarker, recount } from "../unread.js";

/** The least time between two updates of the hub's markers. */
const READ_INTERVAL_MS = 1000;
/** Changes that arrive within this time cause one request for each conversation. */
const REFRESH_DELAY_MS = 100;
/** How often an account checks whether the hub's database has become available. */
const STORAGE_RETRY_MS = 30_000;
/** The most markers that the hub accepts in one request. */
const MAX_MARKERS = 1000;
/** The least time between two attempts to subscribe, while the access rules keep changing. */
const REJOIN_INTERVAL_MS = 5000;

/**
 * Ignores an error reply, but rethrows the loss of the connection.
 * @param {unknown} error
 */
function unlessDisconnected(error) {
  if (hasCode(error, DISCONNECTED)) throw error;
  return null;
}

export class SyncController {
  #store;
  #connection;
  #subscriptions;
  /** @type {string | undefined} The channel on which the hub announces the account's changes. */
  #changes;
  /** The identity of the latest handshake, whose permissions the messages in memory reflect. */
  #identity = "";
  /** @type {WeakMap<Conversation, Promise<SubscribeResult>>} For the current connection. */
  #joins = new WeakMap();
  /** @type {WeakSet<Conversation>} Those whose subscription the hub has refused or revoked. */
  #denied = new WeakSet();
  /** @type {WeakSet<Conversation>} Those that the user is leaving on this page. */
  #leaving = new WeakSet();
  /** @type {Set<Conversation>} The conversations whose marker the hub has yet to receive. */
  #unsentMarkers = new Set();
  /**
   * Each conversation's `newestId` when the connection was lost, until a handshake succeeds. Live
   * messages raise the current value past the missed ones.
   * @type {Map<Conversation, string> | undefined}
   */
  #newestAtDisconnect;
  /** @type {Set<string>} The channels to fetch again. */
  #staleChannels = new Set();
  /** @type {number | undefined} */
  #readTimer;
  /** @type {number | undefined} */
  #refreshTimer;
  /** @type {number | undefined} */
  #storageTimer;

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {SubscriptionController} subscriptions
   */
  constructor(store, connection, subscriptions) {
    this.#store = store;
    this.#connection = connection;
    this.#subscriptions = subscriptions;
  }

  /** Whether the hub stores the conversations, including the direct ones. */
  get isStoredOnHub() {
    return this.#changes !== undefined;
  }

  /** Whether missed messages may be arriving, because a handshake has begun and not succeeded. */
  get isCatchingUp() {
    return this.#newestAtDisconnect !== undefined;
  }

  /** @param {Changes} changes */
  start(changes) {
    const denied = () =>
      [...this.#store.state.conversations.values()].filter((entry) => this.#denied.has(entry));
    changes.watch({
      kinds: ["accounts"],
      intervalMs: REJOIN_INTERVAL_MS,
      isNeeded: () => denied().length > 0,
      reload: () => Promise.all(denied().map((entry) => this.#retryJoin(entry))),
    });
  }

  /** Must be called before a new connection delivers any event. */
  handleOpen() {
    const all = [...this.#store.state.conversations.values()];
    this.#newestAtDisconnect ??= new Map(all.map((entry) => [entry, entry.newestId]));
  }

  /**
   * Merges the device's conversations with the hub's, and subscribes to all of them. Throws only if
   * the connection is lost.
   * @param {Request} request
   */
  async handshake(request) {
    this.#changes = undefined;
    this.#joins = new WeakMap();
    this.#forgetOtherAccount();
    this.#discardOtherLogin();

    if (this.#store.state.user.account) await this.#fetchDirectChannels(request);
    const reply = await this.#fetchAll(request);
    if (reply?.changes) {
      const channels = [reply.changes, ...(reply.direct ?? [])];
      this.#changes = reply.changes;
      await request("subscribe", { channels }).catch((error) => {
        this.#changes = undefined;
        return unlessDisconnected(error);
      });
    }
    const all = [...this.#store.state.conversations.values()];
    const results = await Promise.all(all.map((entry) => this.#join(entry, request)));
    // Counts are exact only if the hub computes them after the subscriptions have started.
    if (reply) await this.#fetchAll(request);
    return results;
  }

  /** Sends and fetches what was deferred while the client was offline. */
  handleReady() {
    this.#newestAtDisconnect = undefined;
    for (const conversation of this.#store.state.conversations.values()) {
      if (this.#joins.has(conversation)) conversation.isJoined = true;
      else this.join(conversation).catch(() => {});
    }
    this.sendMarkers();
    this.#refreshStale();
  }

  /**
   * Applies a change that one of the account's devices made, or passes on a page or a silence.
   * Returns whether the event needs no other handling.
   * @param {HubEvent} event
   */
  handleEvent(event) {
    if (event.event === "notice") return this.#handleNotice(event);
    // A stored direct message also arrives on its channel.
    if (event.event === "direct") return this.isStoredOnHub && event.id !== undefined;
    if (event.event !== "message" || event.channel !== this.#changes) return false;

    const { conversations } = this.#store;
    /** @type {ConversationChange} */
    const change = typeof event.data === "string" ? JSON.parse(event.data) : event.data;
    const conversation = conversations.get(conversations.keyOf(change.channel));
    if (change.change === "paged") {
      this.#store.emit("paged", change);
    } else if (change.change === "silence") {
      this.#store.emit("silencesChanged");
    } else if (change.change === "removed") {
      if (conversation?.isListed) this.#drop(conversation);
    } else if (change.change === "read" && conversation) {
      if (advanceMarker(conversation, change.read)) this.#store.emit("read", conversation);
      if (change.read < conversation.newestId) this.refresh(change.channel);
    } else {
      this.refresh(change.channel);
    }
    return true;
  }

  /**
   * Subscribes to a conversation and adds it to the account's list, unless that has been done on
   * this connection. A preview is only subscribed. Throws only if the connection is lost.
   * @param {Conversation} conversation
   */
  async join(conversation, request = this.#connection.request) {
    const isNew = !this.#joins.has(conversation);
    const result = await this.#join(conversation, request);
    const { channel } = conversation;
    if (isNew && channel && result !== "rejected") await this.#fetchOne(channel, request);
    if (!conversation.isJoined) {
      conversation.isJoined = true;
      this.#store.emit("joined", conversation);
    }
    return result;
  }

  /**
   * Like {@link join}, but subscribes again if the conversation's options have changed.
   * @param {Conversation} conversation
   */
  rejoin(conversation) {
    this.#joins.delete(conversation);
    return this.join(conversation);
  }

  /**
   * Adds a conversation to the user's list, if it is a preview.
   * @param {Conversation} conversation
   */
  endPreview(conversation) {
    if (!conversation.isPreview) return;
    conversation.isPreview = false;
    this.#joins.delete(conversation);
    // Otherwise, the next handshake joins it.
    if (this.#store.state.connection.isOnline) this.join(conversation).catch(() => {});
    this.#store.notify();
  }

  /**
   * Removes a conversation from all of the account's devices.
   * @param {Conversation} conversation
   */
  async leave(conversation) {
    const { channel, isListed } = conversation;
    // The hub may announce the removal before it replies.
    this.#leaving.add(conversation);
    try {
      if (isListed && this.isStoredOnHub) {
        const args = /** @type {const} */ ({ action: "remove", channel: `#${channel}` });
        await this.#connection.request("conversation", args);
      }
      this.#drop(conversation);
    } catch (error) {
      this.#store.setError(`Could not leave: ${errorMessage(error)}`);
    } finally {
      this.#leaving.delete(conversation);
    }
  }

  /**
   * Sets the notification level of a conversation, by default of the current one.
   * @param {NotifyLevel | "unmuted"} notify `unmuted` restores the level from before `muted`.
   */
  async setNotify(notify, conversation = this.#store.state.current) {
    const { channel, notify: previous } = conversation;
    if (previous !== "muted") conversation.levelBeforeMute = previous;
    conversation.notify =
      notify === "unmuted" ? (conversation.levelBeforeMute ?? "mentions") : notify;
    this.endPreview(conversation);
    this.#store.notify();
    if (!this.isStoredOnHub || !channel) return;
    try {
      const reply = await this.#connection.request("conversation", {
        action: "add",
        channel: `#${channel}`,
        notify,
      });
      // Another device may have muted the conversation.
      if (notify === "unmuted") {
        conversation.notify = reply.conversations[0]?.notify ?? conversation.notify;
        this.#store.notify();
      }
    } catch (error) {
      conversation.notify = previous;
      this.#store.setError(`Notifications not changed: ${errorMessage(error)}`);
    }
  }

  toggleMute() {
    this.setNotify(this.#store.state.current.isMuted ? "unmuted" : "muted");
  }

  /**
   * Marks a conversation as read on all of the account's devices.
   * @param {Conversation} conversation
   * @param {string} [id] The last message that has been read. By default, the newest.
   */
  markRead(conversation, id) {
    const latest = latestMessage(conversation);
    id ??= maxId(conversation.newestId, latest && !latest.isPending ? latest.id : "");
    if (!advanceMarker(conversation, id)) return;

    this.#unsentMarkers.add(conversation);
    if (this.#readTimer === undefined) this.sendMarkers();
    this.#store.emit("read", conversation);
    this.#store.notify();
  }

  /** Sends the markers that have advanced, without waiting for {@link READ_INTERVAL_MS}. */
  sendMarkers() {
    clearTimeout(this.#readTimer);
    this.#readTimer = undefined;
    if (!this.#unsentMarkers.size || !this.#store.state.connection.isOnline) return;

    for (const { channel, isListed, lastReadId, unreadCount } of this.#unsentMarkers) {
      if (channel && isListed && this.isStoredOnHub) {
        // If this fails, the next handshake finds the hub's marker behind and repeats it.
        this.#connection
          .request("read", { channel: `#${channel}`, message_id: toHubId(lastReadId) })
          .catch(() => {});
      } else if (channel && unreadCount) {
        this.refresh(channel);
      }
    }
    this.#unsentMarkers.clear();
    this.#readTimer = setTimeout(() => this.sendMarkers(), READ_INTERVAL_MS);
  }

  /**
   * Fetches a conversation's counts and settings soon.
   * @param {string} channel
   */
  refresh(channel) {
    this.#staleChannels.add(channel);
    this.#refreshTimer ??= setTimeout(() => this.#refreshStale(), REFRESH_DELAY_MS);
  }

  /**
   * Returns whether the notice needs no other handling.
   * @param {NoticeEvent} notice
   */
  #handleNotice({ code, channel: subject, message }) {
    const channel = subject ?? "";
    const { conversations } = this.#store;
    const named = conversations.get(channelKey(channel));
    if (code === "access" && named && !named.group) {
      // Unlike a notice among the messages, the error ends when the hub accepts a subscription.
      named.error = message;
      this.#denied.add(named);
      return true;
    }
    if (code !== "deleted") return false;

    for (const conversation of conversations.byKey.values()) {
      const name = nameOf(conversation.key);
      if (kindOf(conversation.key) === "direct" || !matchesPattern(name, channel)) continue;
      this.#discardMessages(conversation);
      this.refresh(name);
      this.#store.emit("joined", conversation);
    }
    if (named) conversations.addNotice(named, message, Date.now());
    return true;
  }

  /**
   * Subscribes to a conversation that was denied, and has it loaded if the hub now accepts.
   * @param {Conversation} conversation
   */
  async #retryJoin(conversation) {
    const result = await this.rejoin(conversation);
    if (result === "accepted") this.#store.emit("joined", conversation);
  }

  #refreshStale() {
    clearTimeout(this.#refreshTimer);
    this.#refreshTimer = undefined;
    if (!this.#store.state.connection.isOnline) return;
    for (const channel of this.#staleChannels) {
      this.#fetchOne(channel, this.#connection.request).catch(() => {});
    }
    this.#staleChannels.clear();
  }

  /**
   * Deletes the conversations and unsent input that another account has left in this browser. An
   * anonymous session keeps them, because it may be the owner's, in a tab without the token.
   */
  #forgetOtherAccount() {
    const { savedSession, state, identity } = this.#store;
    if (!identity) return;
    const isOther = savedSession.owner !== undefined && savedSession.owner !== identity;
    savedSession.owner = identity;
    if (!isOther) return;
    this.#unsentMarkers.clear();
    this.#staleChannels.clear();
    this.#store.conversations.clear();
    this.#store.emit("accountChanged");
    this.#store.emit("conversationRemoved", state.current, true);
  }

  /** Discards what the hub has sent to an earlier login, which this one may not be able to read. */
  #discardOtherLogin() {
    const { conversations, identity } = this.#store;
    if (this.#identity && this.#identity !== identity) {
      for (const conversation of conversations.byKey.values()) this.#discardMessages(conversation);
      conversations.removeOutput(() => true);
    }
    this.#identity = identity;
  }

  /**
   * @param {Conversation} conversation
   * @param {Request} request
   */
  #join(conversation, request) {
    const run = async () => {
      const result = await this.#subscriptions.subscribe(conversation, request);
      if (result === "rejected") this.#denied.add(conversation);
      else this.#denied.delete(conversation);
      if (result === "rejected" || conversation.isListed) return result;
      if (conversation.isPreview) await this.#fetchPrivacy(conversation, request);
      else if (this.isStoredOnHub) await this.#add(conversation, request);
      return result;
    };
    const join = this.#joins.get(conversation) ?? run();
    this.#joins.set(conversation, join);
    return join;
  }

  /**
   * Adds a conversation to the account's list, with the marker and level that it has on this
   * device. If the hub refuses, it remains on this device only.
   * @param {Conversation} conversation
   * @param {Request} request
   */
  async #add(conversation, request) {
    const name = nameOf(conversation.key);
    if (!conversation.channel && !isAnonymous(name) && !name.includes("@")) {
      const reply = await request("people", { name }).catch(unlessDisconnected);
      const person = reply?.people.find((other) => other.name.toLowerCase() === name.toLowerCase());
      conversation.channel ??= person?.channel;
    }

    const { channel, notify, lastReadId } = conversation;
    if (!channel) return;
    const reply = await request("conversation", {
      action: "add",
      channel: `#${channel}`,
      notify: notify === "mentions" ? undefined : notify,
      read: lastReadId && !isDirectChannel(channel) ? toHubId(lastReadId) : undefined,
    }).catch((error) => {
      if (hasCode(error, "too-many")) this.#store.setError(errorMessage(error));
      return unlessDisconnected(error);
    });
    const info = reply?.conversations[0];
    if (!info) return;
    this.#update(conversation, info);
    // The user may have read or sent a message during the request.
    if (toHubId(conversation.lastReadId) > info.read) {
      this.#unsentMarkers.add(conversation);
      if (this.#readTimer === undefined) this.sendMarkers();
    }
  }

  /**
   * Learns whether a preview is of a private channel, whose messages must not appear in patterns.
   * @param {Conversation} conversation
   * @param {Request} request
   */
  async #fetchPrivacy(conversation, request) {
    const channel = `#${conversation.channel}`;
    const reply = await request("members", { channel }).catch(unlessDisconnected);
    if (reply) conversation.isPrivate = reply.private;
  }

  /**
   * Returns the markers that the hub needs in order to count for a device without an account.
   * @param {Conversation[]} conversations
   */
  #markers(conversations) {
    if (this.isStoredOnHub) return undefined;
    const entries = conversations
      .filter(({ isPreview }) => !isPreview)
      .filter(({ key, lastReadId, error }) => kindOf(key) !== "direct" && lastReadId && !error)
      .map(({ key, lastReadId }) => [nameOf(key), toHubId(lastReadId)]);
    return Object.fromEntries(entries.slice(0, MAX_MARKERS));
  }

  /**
   * Fetches all conversations during a handshake, and discards the messages that changed while the
   * client was offline. Returns `null` if the hub cannot list them.
   * @param {Request} request
   */
  async #fetchAll(request) {
    const { conversations, state } = this.#store;
    const markers = this.#markers([...state.conversations.values()]);
    const reply = await request("conversations", { markers }).catch((error) => {
      if (hasCode(error, "storage") && state.user.account) this.#awaitStorage();
      return unlessDisconnected(error);
    });
    if (!reply) return null;

    const unlisted = new Set(state.conversations.values());
    for (const info of reply.conversations) {
      const conversation = conversations.getOrCreate(this.#keyOf(info));
      unlisted.delete(conversation);
      // Direct conversations share their subscriptions, which replay nothing.
      const newestId = this.#newestAtDisconnect?.get(conversation) ?? "";
      const hasMissed = info.with !== undefined && (info.last ?? "") > newestId;
      const { revision = info.revision } = conversation;
      if (revision !== info.revision) this.#discardMessages(conversation);
      else if (hasMissed) discardStored(conversation, info.last);
      this.#update(conversation, info, reply.changes !== undefined);
      if (conversation.isListed && toHubId(conversation.lastReadId) > info.read) {
        this.#unsentMarkers.add(conversation);
      }
    }
    for (const conversation of unlisted) {
      if (reply.changes && conversation.isListed) this.#drop(conversation);
      // A preview has no revision that would reveal an edit or a deletion.
      else if (conversation.isPreview) this.#discardMessages(conversation);
    }
    return reply;
  }

  /**
   * Discards a conversation's stored messages, so that they are loaded again.
   * @param {Conversation} conversation
   */
  #discardMessages(conversation) {
    discardStored(conversation);
    this.#store.conversations.removeListings();
  }

  /**
   * Learns which direct channels are with existing accounts, since a name can be reused.
   * @param {Request} request
   * @param {string} [name] By default, all accounts.
   */
  async #fetchDirectChannels(request, name) {
    const reply = await request("people", { name }).catch(unlessDisconnected);
    for (const { channel } of reply?.people ?? []) {
      if (channel) this.#store.conversations.setDirectChannel(channel);
    }
  }

  /**
   * @param {string} channel
   * @param {Request} request
   */
  async #fetchOne(channel, request) {
    const { conversations, state } = this.#store;
    if (isDeletedPeer(conversations.keyOf(channel))) {
      await this.#fetchDirectChannels(request, directPeer(channel, state.user.account ?? ""));
    }
    const known = conversations.get(conversations.keyOf(channel));
    const markers = this.#markers(known ? [known] : []);
    const wasListed = known?.isListed;
    const reply = await request("conversations", { channel: `#${channel}`, markers }).catch(
      unlessDisconnected,
    );

    const info = reply?.conversations.find((entry) => entry.channel === channel);
    const hasLeft = known && conversations.get(known.key) !== known;
    if (info && !hasLeft) {
      const conversation = conversations.getOrCreate(this.#keyOf(info));
      this.#update(conversation, info);
      if (!this.#joins.has(conversation)) await this.join(conversation, request);
      else if (this.#denied.has(conversation)) await this.#retryJoin(conversation);
      // The hub's notices have a history only from the first one that it stores.
      else if (conversation.key === NOTICES_KEY && !conversation.hasHistory)
        this.#store.emit("joined", conversation);
    } else if (known && wasListed && reply?.changes && !info) {
      this.#drop(known);
    } else if (known && known.countedId === undefined) {
      recount(known);
    }
    this.#store.notify();
  }

  /** @param {ConversationInfo} info */
  #keyOf(info) {
    const key = this.#store.conversations.keyOf(info.channel);
    return info.with === undefined || isDeletedPeer(key) ? key : `@${info.with}`;
  }

  /**
   * @param {Conversation} conversation
   * @param {ConversationInfo} info
   */
  #update(conversation, info, isListed = this.isStoredOnHub) {
    const marker = conversation.lastReadId;
    conversation.channel = info.channel;
    conversation.isPrivate = info.private;
    conversation.revision = info.revision;
    if (isListed) {
      Object.assign(conversation, { isListed, isUnopened: undefined, notify: info.notify });
      conversation.isPreview = false;
    }
    recount(conversation, info);
    if (conversation.lastReadId !== marker) this.#store.emit("read", conversation);
  }

  /**
   * Removes a conversation from this device.
   * @param {Conversation} conversation
   */
  #drop(conversation) {
    if (this.#store.conversations.get(conversation.key) !== conversation) return;
    this.#subscriptions.unsubscribe(conversation.key);
    this.#store.emit("conversationRemoved", conversation, !this.#leaving.has(conversation));
    this.#store.notify();
  }

  /** Reconnects as soon as the hub can list the account's conversations. */
  #awaitStorage() {
    clearTimeout(this.#storageTimer);
    this.#storageTimer = setTimeout(async () => {
      const reply = await this.#connection.request("conversations").catch(() => null);
      if (!reply) this.#awaitStorage();
      else if (reply.changes && !this.isStoredOnHub) this.#connection.connect();
    }, STORAGE_RETRY_MS);
  }
}
