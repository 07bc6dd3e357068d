// The data model of conversations and their messages. Performs no I/O and reads no clock.
//
// A conversation's items are sorted by ID. The hub's message IDs sort chronologically. Items that
// the client creates, such as notices and local echoes of outgoing messages, get IDs that sort
// directly after the newest message received so far.

/** @import { MessageHeaders } from "../lib/sanitize.js" */
/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { ChannelMessageEvent, DirectMessageEvent } from "./protocol.js" */
/** @import { GroupOptions, WireMessage } from "./protocol.js" */

import { isObject, sanitize } from "../lib/sanitize.js";
import { channelKey, isAnonymous, kindOf, nameOf } from "./names.js";
import { isSilent } from "./notifications.js";

/**
 * @typedef {object} Message
 * @property {"message"} type
 * @property {string} id
 * @property {string} from
 * @property {string} at An ISO 8601 timestamp.
 * @property {unknown} data The sanitized payload: a string or any other JSON value.
 * @property {MessageHeaders} headers
 * @property {number} size In characters.
 * @property {string} [channel]
 * @property {string} [delivery] The ID that acknowledges a work queue job.
 * @property {boolean} [isPending] Whether this is a local echo that the hub has not acknowledged.
 */
/**
 * The result of a slash command, or an incoming service request. Visible only to this user.
 * @typedef {object} CommandOutput
 * @property {"output"} type
 * @property {string} id
 * @property {string} at An ISO 8601 timestamp.
 * @property {string} command
 * @property {unknown} [result]
 * @property {string} [error]
 * @property {number} [size] In characters.
 */
/** @typedef {{ offlineSeconds: number, recovered: number, lost: number }} Gap Missed messages. */
/** @typedef {{ type: "notice", id: string, content: string | Gap }} Notice */
/** @typedef {Message | CommandOutput | Notice} Item */
/**
 * @typedef {object} Conversation
 * @property {string} key A channel name, a pattern, or `@` followed by a user name.
 * @property {Item[]} items
 * @property {number} size The total size of `items`, in characters.
 * @property {string} draft
 * @property {string} lastId The greatest message ID received.
 * @property {string} [lastDurableId] The greatest ID of a durable message. This ID and `lastId`
 *   form the cursor from which a subscription resumes.
 * @property {string} lastReadId
 * @property {string} unreadDividerId The `lastReadId` from before the conversation was marked as
 *   read. It keeps the "New" divider in place while the conversation is open.
 * @property {number} unreadCount
 * @property {number} mentionCount Unread direct messages, or unread messages that mention the user.
 * @property {number} maxUnreadPriority
 * @property {Map<string, string>} latestIdBySequence The ID of the newest message in each
 *   notification sequence (a series of messages that replace each other).
 * @property {number} offlineSeconds How long the client was offline. Nonzero only while the hub
 *   replays the missed messages.
 * @property {Gap} [gap] The counters of the latest notice about missed messages.
 * @property {GroupOptions} [group] The consumer group that the subscription joins.
 * @property {string | null} [topic]
 * @property {string} [error] Why the hub rejected the subscription.
 * @property {number} [historyLimit] The `limit` of the last history request.
 * @property {boolean} [isLoaded]
 * @property {boolean} [isLoadingHistory]
 * @property {boolean} [isHistoryComplete]
 * @property {boolean} [hasStorageNotice] Whether a storage error has already been displayed.
 * @property {boolean} [isMuted]
 * @property {boolean} [isExpanded] Whether long messages are expanded by default.
 * @property {boolean} [isUnopened] Whether the user has yet to open this direct conversation.
 */
/**
 * A conversation in the format of local storage.
 * @typedef {object} SavedConversation
 * @property {string} key
 * @property {string} read The ID of the last read message.
 * @property {string} draft
 * @property {boolean} [muted]
 * @property {boolean} [isUnopened]
 * @property {WireMessage[]} items Empty except for direct conversations.
 */
/** @typedef {{ name: string, account?: string, server?: string }} User */

// All sizes are in characters.

export const MAX_ITEMS = 10_000;
const MAX_CHANNEL_SIZE = 32 << 20;
const MAX_DIRECT_SIZE = 2 << 20;
/**
 * The limit on direct conversations that the user has not opened. Without it, a sender could create
 * any number of them by changing names.
 */
export const MAX_UNOPENED = 100;
/** The entry count at which a lookup table is cleared to bound its memory. */
const MAX_TABLE_ENTRIES = 10_000;
/** How many of the newest items are searched for a local echo. */
const ECHO_SEARCH_DEPTH = 50;

// Direct messages are saved locally because the hub does not store them.
const MAX_SAVED_MESSAGES = 50;
const MAX_SAVED_MESSAGE_SIZE = 10_000;
/** Browsers allow about five million characters per origin. */
const MAX_SAVED_TOTAL_SIZE = 1 << 20;

const ID_DIGITS = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";

/**
 * Whether `id` belongs to a durable message. The last five base-62 digits of such an ID are a
 * multiple of 65,536. See "Cursors" in docs/reference/protocol.md.
 * @param {string} id
 */
function isDurableId(id) {
  if (id.length !== 12) return false;
  const suffix = [...id.slice(7)].reduce(
    (value, digit) => value * 62 + ID_DIGITS.indexOf(digit),
    0,
  );
  return suffix % 65_536 === 0;
}

/**
 * @param {WireMessage} message
 * @param {number} [size] The length on the wire, if known.
 * @returns {Message}
 */
function toMessage(message, size) {
  const { id, from, at, channel, delivery } = message;
  const content = sanitize(message);
  size ??= JSON.stringify(content).length;
  return { type: "message", id, from, at, channel, delivery, ...content, size };
}

/** @param {Item} item */
const sizeOf = (item) => (item.type === "notice" ? 0 : (item.size ?? 0));

/**
 * Returns the index of the first item with an ID greater than `id`, by binary search.
 * @param {readonly { readonly id: string }[]} items
 * @param {string} id
 */
export function upperBound(items, id) {
  let low = 0;
  let high = items.length;
  // Most messages arrive in order.
  if ((items.at(-1)?.id ?? "") <= id) return high;
  while (low < high) {
    const middle = (low + high) >> 1;
    if ((items[middle]?.id ?? "") <= id) low = middle + 1;
    else high = middle;
  }
  return low;
}

/**
 * @param {string} key
 * @returns {Conversation}
 */
export const createConversation = (key) => ({
  key,
  items: [],
  size: 0,
  draft: "",
  lastId: "",
  lastReadId: "",
  unreadDividerId: "",
  unreadCount: 0,
  mentionCount: 0,
  maxUnreadPriority: 0,
  latestIdBySequence: new Map(),
  offlineSeconds: 0,
});

/**
 * Returns conversations in sidebar order: channels and patterns, then direct ones, each by name.
 * @template {DeepReadonly<Conversation>} T
 * @param {ReadonlyMap<string, T>} conversations
 */
export function sortConversations(conversations) {
  return [...conversations.values()].sort(
    (a, b) =>
      Number(kindOf(a.key) === "direct") - Number(kindOf(b.key) === "direct") ||
      nameOf(a.key).localeCompare(nameOf(b.key)),
  );
}

export class Conversations {
  /** @type {Map<string, Conversation>} */
  byKey = new Map();
  /** @type {Set<string>} The names of senders that appear to be automated. */
  bots = new Set();

  #user;
  /**
   * The last sequence number, by channel and then by origin (the server process that assigned it).
   * @type {Map<string, Map<string, number>>}
   */
  #lastSeq = new Map();
  #localIdCounter = 0;

  /** @param {Readonly<User>} user The current user. The caller updates this object in place. */
  constructor(user) {
    this.#user = user;
  }

  /** @param {string} key */
  getOrCreate(key) {
    const conversation = this.byKey.get(key) ?? createConversation(key);
    this.byKey.set(key, conversation);
    return conversation;
  }

  /** @param {string} key */
  delete(key) {
    this.byKey.delete(key);
    if (kindOf(key) === "pattern") this.#lastSeq.clear();
    else this.#lastSeq.delete(nameOf(key));
  }

  /**
   * Adds an incoming message. Returns `null` if there is nothing new to display.
   * @param {ChannelMessageEvent | DirectMessageEvent} event
   * @param {number} size The length on the wire.
   * @param {number} now In Unix milliseconds.
   */
  receive(event, size, now) {
    const conversation =
      event.event === "direct"
        ? this.#directConversation(event)
        : this.byKey.get(channelKey(event.via ?? event.channel));
    if (!conversation) return null;

    const id = event.id ?? this.#localId(conversation, now);
    const message = toMessage({ ...event, id }, size);
    if (event.event === "message") {
      this.#detectGap(conversation, event, now);
      if (id > conversation.lastId) conversation.lastId = id;
      const { lastDurableId } = conversation;
      if (lastDurableId !== undefined && isDurableId(id) && id > lastDurableId) {
        conversation.lastDurableId = id;
      }
    }
    if (message.from === this.#user.name) this.#removeEchoOf(conversation, message);
    return this.#addMessage(conversation, message) ? { conversation, message } : null;
  }

  /**
   * Adds stored messages. Messages newer than `lastReadId` count as unread.
   * @param {Conversation} conversation
   * @param {WireMessage[]} messages
   */
  addHistory(conversation, messages) {
    for (const message of messages) this.#addMessage(conversation, toMessage(message));
  }

  /**
   * @param {Conversation} conversation
   * @param {Notice["content"]} content
   * @param {number} now In Unix milliseconds.
   */
  addNotice(conversation, content, now) {
    if (!content) return;
    this.#insert(conversation, { type: "notice", id: this.#localId(conversation, now), content });
  }

  /**
   * @param {Conversation} conversation
   * @param {Omit<CommandOutput, "type" | "id" | "at">} output
   * @param {number} now In Unix milliseconds.
   */
  addOutput(conversation, output, now) {
    const id = this.#localId(conversation, now);
    this.#insert(conversation, { type: "output", id, at: new Date(now).toISOString(), ...output });
  }

  /**
   * Adds a local echo of an outgoing message. Follow with `confirmPending` or `removePending`.
   * @param {Conversation} conversation
   * @param {{ data: string, headers?: Record<string, string> }} content
   * @param {number} now In Unix milliseconds.
   */
  addPending(conversation, content, now) {
    const id = this.#localId(conversation, now);
    const at = new Date(now).toISOString();
    const message = toMessage({ ...content, id, from: this.#user.name, at }, 0);
    message.isPending = true;
    this.#insert(conversation, message);
    conversation.unreadDividerId = "";
    return message;
  }

  /**
   * Gives a local echo its final ID, unless the delivered message has already replaced it.
   * @param {Conversation} conversation
   * @param {Message} message
   */
  confirmPending(conversation, message, id = message.id) {
    if (this.removePending(conversation, message)) {
      this.#insert(conversation, { ...message, id, isPending: false });
    }
  }

  /**
   * Removes a local echo. Returns whether it was present.
   * @param {Conversation} conversation
   * @param {Message} message
   */
  removePending(conversation, message) {
    const index = conversation.items.lastIndexOf(message);
    if (index >= 0) this.#removeAt(conversation, index);
    return index >= 0;
  }

  /**
   * Records the cursor at which live delivery starts. In a new conversation, all earlier messages
   * count as read.
   * @param {Conversation} conversation
   * @param {{ id: string, position?: string }} cursor
   */
  setSubscribed(conversation, { id, position }) {
    conversation.lastDurableId = position;
    if (id > conversation.lastId) conversation.lastId = id;
    conversation.lastReadId ||= id;
  }

  /**
   * Counts incoming messages as recovered from an outage, until `endReplay`.
   * @param {Conversation} conversation
   * @param {number} offlineSeconds
   */
  beginReplay(conversation, offlineSeconds) {
    conversation.offlineSeconds = offlineSeconds;
    conversation.gap = undefined;
  }

  /** @param {Conversation} conversation */
  endReplay(conversation) {
    conversation.offlineSeconds = 0;
  }

  /** @param {Conversation} conversation */
  markRead(conversation) {
    conversation.lastReadId = conversation.items.at(-1)?.id ?? conversation.lastReadId;
    conversation.unreadCount = 0;
    conversation.mentionCount = 0;
    conversation.maxUnreadPriority = 0;
  }

  /**
   * Like `markRead`, but the "New" divider stays above the messages that were unread.
   * @param {Conversation} conversation
   */
  markReadWithDivider(conversation) {
    conversation.unreadDividerId = conversation.lastReadId;
    this.markRead(conversation);
  }

  /**
   * Whether a message is direct, or contains the user's name as a whole word.
   * @param {Conversation} conversation
   * @param {Message} message
   */
  isMention(conversation, { data, headers }) {
    if (kindOf(conversation.key) === "direct") return true;
    const name = this.#user.name.toLowerCase();
    if (!name) return false;

    const text = `${headers.title} ${typeof data === "string" ? data : ""}`.toLowerCase();
    for (let index = text.indexOf(name); index >= 0; index = text.indexOf(name, index + 1)) {
      const adjacentChars = text.charAt(index - 1) + text.charAt(index + name.length);
      if (!/[\w-]/.test(adjacentChars)) return true;
    }
    return false;
  }

  /** @returns {SavedConversation[]} */
  serialize() {
    let budget = MAX_SAVED_TOTAL_SIZE;
    /** @param {Item[]} items */
    const newestWithinBudget = (items) => {
      const candidates = items
        .filter((item) => item.type === "message")
        .filter(({ isPending, size }) => !isPending && size <= MAX_SAVED_MESSAGE_SIZE);
      const saved = [];
      for (const { id, from, at, data } of candidates.slice(-MAX_SAVED_MESSAGES).reverse()) {
        if (budget > 0) budget -= JSON.stringify({ id, from, at, data }).length;
        if (budget <= 0) break;
        saved.unshift({ id, from, at, data });
      }
      return saved;
    };

    // Opened conversations are saved first, so that unopened ones cannot use up the size limit.
    return sortConversations(this.byKey)
      .sort((a, b) => Number(a.isUnopened ?? false) - Number(b.isUnopened ?? false))
      .map(({ key, lastReadId, isMuted, draft, isUnopened, items }) => ({
        key,
        read: lastReadId,
        muted: isMuted,
        draft,
        isUnopened,
        items: kindOf(key) === "direct" ? newestWithinBudget(items) : [],
      }));
  }

  /** @param {SavedConversation[]} saved */
  restore(saved) {
    for (const { key, read, muted, draft = "", isUnopened, items } of saved) {
      const conversation = this.getOrCreate(key);
      Object.assign(conversation, { lastReadId: read, isMuted: muted, draft, isUnopened });
      this.addHistory(conversation, items);
    }
  }

  /**
   * Generates an ID for an item that has none from the hub.
   * @param {Conversation} conversation
   * @param {number} now
   */
  #localId({ key, lastId }, now) {
    const counter = (this.#localIdCounter++ % 36 ** 3).toString(36).padStart(3, "0");
    const suffix = now.toString(36) + counter;
    // Until the first message arrives, "0" sorts local items before the history.
    return kindOf(key) === "direct" ? suffix : `${lastId || "0"}~${suffix}`;
  }

  /**
   * Returns the conversation with a sender, creating it if necessary. If there are already
   * {@link MAX_UNOPENED} unopened conversations, evicts the oldest.
   * @param {DirectMessageEvent} event
   */
  #directConversation({ from, origin }) {
    // Users on other servers are addressed as NAME@SERVER. `origin` is the server's name followed
    // by a dash and a suffix.
    const server = origin.replace(/-[^-]*$/, "");
    const isLocal = !this.#user.server || server === this.#user.server;
    const key = isLocal ? `@${from}` : `@${from}@${server}`;
    const existing = this.byKey.get(key);
    if (existing) return existing;

    const unopened = [...this.byKey.values()].filter(({ isUnopened }) => isUnopened);
    if (unopened[0] && unopened.length >= MAX_UNOPENED) this.byKey.delete(unopened[0].key);
    const conversation = this.getOrCreate(key);
    conversation.isUnopened = true;
    return conversation;
  }

  /**
   * Removes the local echo that matches a message delivered back to its sender.
   * @param {Conversation} conversation
   * @param {Message} message
   */
  #removeEchoOf(conversation, message) {
    const echo = conversation.items
      .slice(-ECHO_SEARCH_DEPTH)
      .filter((item) => item.type === "message")
      .find(({ isPending, data }) => isPending && data === message.data);
    if (echo) this.removePending(conversation, echo);
  }

  /**
   * Adds or updates a gap notice if sequence numbers were skipped or a replay is in progress.
   * @param {Conversation} conversation
   * @param {ChannelMessageEvent} event
   * @param {number} now
   */
  #detectGap(conversation, { channel, origin, seq }, now) {
    // Transient messages have no sequence number.
    if (seq === 0) return;
    if (this.#lastSeq.size > MAX_TABLE_ENTRIES) this.#lastSeq.clear();
    const byOrigin = this.#lastSeq.get(channel) ?? new Map();
    this.#lastSeq.set(channel, byOrigin);

    const previous = byOrigin.get(origin) ?? seq;
    byOrigin.set(origin, Math.max(previous, seq));
    const lost = Math.max(0, seq - previous - 1);
    const { offlineSeconds } = conversation;
    if (!lost && !offlineSeconds) return;

    if (!conversation.gap || !offlineSeconds) {
      conversation.gap = { offlineSeconds, recovered: 0, lost: 0 };
      this.addNotice(conversation, conversation.gap, now);
    }
    conversation.gap.lost += lost;
    if (offlineSeconds) conversation.gap.recovered++;
  }

  /**
   * Inserts a message and updates the unread counters. Returns whether it was inserted.
   * @param {Conversation} conversation
   * @param {Message} message
   */
  #addMessage(conversation, message) {
    if (message.headers.sequence && !this.#supersede(conversation, message)) return false;
    if (!this.#insert(conversation, message)) return false;

    if (this.bots.size > MAX_TABLE_ENTRIES) this.bots.clear();
    if (isObject(message.data)) this.bots.add(message.from);

    if (message.id > conversation.lastReadId && message.from !== this.#user.name) {
      conversation.unreadCount++;
      if (this.isMention(conversation, message)) conversation.mentionCount++;
      const priority = isSilent(message) ? 0 : message.headers.priority;
      conversation.maxUnreadPriority = Math.max(conversation.maxUnreadPriority, priority);
    }
    return true;
  }

  /**
   * Removes the sender's earlier notification with the same sequence ID, or anyone's earlier
   * message about the same alert. Returns whether the new message should be displayed.
   * @param {Conversation} conversation
   * @param {Message} message
   */
  #supersede(conversation, { id, from, channel, headers }) {
    const { latestIdBySequence, items } = conversation;
    // All anonymous senders count as one sender, because each HTTP request gets a new name.
    const scope = isAnonymous(from) ? "" : from.toLowerCase();
    const sequenceKey = headers.alert?.id
      ? `${channel}\n${headers.alert.id}`
      : `${channel} ${scope} ${headers.sequence}`;
    const previousId = latestIdBySequence.get(sequenceKey) ?? "";
    if (previousId >= id) return false;
    if (latestIdBySequence.size > MAX_TABLE_ENTRIES) latestIdBySequence.clear();
    latestIdBySequence.set(sequenceKey, id);

    const index = upperBound(items, previousId) - 1;
    if (items[index]?.id === previousId) {
      this.#removeAt(conversation, index);
      const wasUnread = previousId > conversation.lastReadId && from !== this.#user.name;
      if (wasUnread && conversation.unreadCount > 0) conversation.unreadCount--;
    }
    return !headers.isRemoval;
  }

  /**
   * Inserts an item in ID order and evicts the oldest items beyond the limits. Returns `false` for
   * a duplicate.
   * @param {Conversation} conversation
   * @param {Item} item
   */
  #insert(conversation, item) {
    const { items, key } = conversation;
    const index = upperBound(items, item.id);
    if (items[index - 1]?.id === item.id) return false;
    items.splice(index, 0, item);
    conversation.size += sizeOf(item);

    const maxSize = kindOf(key) === "direct" ? MAX_DIRECT_SIZE : MAX_CHANNEL_SIZE;
    while (items.length > MAX_ITEMS || (conversation.size > maxSize && items.length > 1)) {
      this.#removeAt(conversation, 0);
    }
    return true;
  }

  /**
   * @param {Conversation} conversation
   * @param {number} index
   */
  #removeAt(conversation, index) {
    for (const item of conversation.items.splice(index, 1)) conversation.size -= sizeOf(item);
  }
}
