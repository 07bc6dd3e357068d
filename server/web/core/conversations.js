// The data model of conversations and their messages. Performs no I/O and reads no clock.
//
// Items that the client creates, such as notices and local echoes of outgoing messages, get IDs
// that sort directly after the newest message received so far.

/** @import { MessageHeaders } from "../lib/sanitize.js" */
/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { ChannelMessageEvent, DirectMessageEvent } from "./events.js" */
/** @import { SubscribeArgs } from "./protocol.js" */
/** @import { StoredMessage, WireMessage } from "./events.js" */
/** @import { NotifyLevel } from "./protocol.js" */
/** @import { Timeline } from "./timeline.js" */

import { isObject, sanitize } from "../lib/sanitize.js";
import { FIRST_ID, idAt, isDurableId, LAST_ID, maxId, toHubId } from "./ids.js";
import {
  channelKey,
  deletedPeerKey,
  directPeer,
  isAnonymous,
  isDirectChannel,
  isHub,
  isHubConversation,
  kindOf,
  matchesPattern,
  NOTICES_KEY,
  nameOf,
} from "./names.js";
import { notifiesAgain } from "./notifications.js";
import { discardStored, find, insert, messagesOf, remove, setRange, trim } from "./timeline.js";
import {
  countMessage,
  mentions,
  notePriority,
  recount,
  skipsUnread,
  uncountReplaced,
} from "./unread.js";

/**
 * @typedef {object} Message
 * @property {"message"} type
 * @property {string} id
 * @property {string} from
 * @property {string} at An ISO 8601 timestamp.
 * @property {unknown} data The sanitized payload: a string or any other JSON value.
 * @property {MessageHeaders} headers
 * @property {number} size In characters.
 * @property {boolean} isStored Whether the message is in the hub's history.
 * @property {boolean} isOwn Whether it was sent under the user's name.
 * @property {boolean} isMention Whether it is a direct message or mentions the user.
 * @property {boolean} isText Whether `data` is the complete original text.
 * @property {string} [channel]
 * @property {string} [origin]
 * @property {number} [seq]
 * @property {string} [delivery] The ID that acknowledges a work queue job.
 * @property {boolean} [quiet] Whether it is a notice from the hub that must not ring.
 * @property {boolean} [isUpdate] Whether it has replaced a message, and does not notify again.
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
/**
 * `isStored` marks a gap in the hub's history, which is found again when its page is reloaded.
 * @typedef {{ type: "notice", id: string, content: string | Gap, isStored?: boolean }} Notice
 */
/** @typedef {Message | CommandOutput | Notice} Item */
/**
 * Consecutive messages that a subscription has skipped, and that the history may still have.
 * @typedef {object} Hole
 * @property {Conversation} conversation
 * @property {string} channel
 * @property {string} origin
 * @property {string} after The ID of the message before the hole.
 * @property {number} firstSeq
 * @property {number} count
 * @property {Set<number>} filled The sequence numbers that have arrived since.
 * @property {{ id: string, content: Gap }} notice Counts the missing messages as lost.
 */
/**
 * @typedef {object} ConversationState
 * @property {string} key A channel name, a pattern, or `@` followed by a user name.
 * @property {string} [channel] The hub's channel or pattern. A direct conversation has one only if
 *   it is between two accounts. That name is never displayed.
 * @property {string} lastId The greatest ID that the subscription has reached.
 * @property {string} [lastDurableId] The greatest ID of a durable message. This ID and `lastId`
 *   form the cursor from which a subscription resumes.
 * @property {string} [startId] The ID after which this page has subscribed to all messages.
 * @property {string} [replayStartId] The ID after which the latest replay has started.
 * @property {string} newestId The ID of the newest message that is known to exist.
 * @property {string} lastReadId The read marker.
 * @property {string} [countedId] The newest message in the hub's counts, once it has sent any.
 * @property {string} unreadDividerId The marker from before the user began to read. It keeps the
 *   "New" divider in place while the conversation is open.
 * @property {number} unreadCount
 * @property {number} mentionCount Unread direct messages, or unread messages that mention the user.
 * @property {number} maxUnreadPriority Among the unread messages in memory.
 * @property {NotifyLevel} notify
 * @property {NotifyLevel} [levelBeforeMute] As far as this browser knows.
 * @property {boolean} isMuted Derived from `notify`.
 * @property {Map<string, string>} latestIdBySequence The ID of the newest message in each
 *   notification sequence (a series of messages that replace each other).
 * @property {Map<string, Pick<Message, "isMention" | "isStored"> & {countedUntil: string}>} replaced
 *   By ID, the unread messages that are not displayed. See {@link uncountReplaced}.
 * @property {number} offlineSeconds How long the client was offline. Nonzero only while the hub
 *   replays the missed messages.
 * @property {Hole["notice"]} [gapNotice] The latest notice about missed messages.
 * @property {SubscribeArgs} [group] The consumer group that the subscription joins.
 * @property {number} [revision] Changes on the hub when a message is edited or deleted.
 * @property {string | null} [topic]
 * @property {string} [error] Why the hub rejected the subscription.
 * @property {boolean} [isPrivate] Whether only the channel's members can read it.
 * @property {boolean} [isListed] Whether the hub stores the conversation for the account.
 * @property {boolean} [isPreview] Whether the user is reading a channel without having joined it.
 *   A preview is not listed or saved, and causes no notifications.
 * @property {boolean} [isSubscribed] Whether the hub has accepted the latest `subscribe`.
 * @property {boolean} [isJoined] Whether subscribing and counting have finished at least once.
 * @property {boolean} [isLoaded] Whether an empty `items` means that there are no messages.
 * @property {boolean} [hasStorageNotice] Whether a storage error has already been displayed.
 * @property {boolean} [hasChecks] Whether it has had readings of a probe. Only its chart shows them.
 * @property {boolean} [isExpanded] Whether long messages are expanded by default.
 * @property {boolean} [isUnopened] Whether the user has yet to open this direct conversation.
 */
/** @typedef {ConversationState & Timeline} Conversation */
/**
 * A message that was added to a conversation. `isCopy` marks a matching pattern other than the one
 * through which the hub delivered it.
 * @typedef {{ conversation: Conversation, message: Message, isCopy: boolean }} Arrival
 */
/** @typedef {{ name: string, account?: string, server?: string }} User */

// All sizes are in characters.

const MAX_CHANNEL_SIZE = 32 << 20;
/** For direct conversations that the hub does not store, which anybody can start. */
const MAX_UNSTORED_SIZE = 2 << 20;
/**
 * The limit on direct conversations that the user has not opened. Without it, a sender could create
 * any number of them by changing names.
 */
export const MAX_UNOPENED = 100;
/** The entry count at which a lookup table is cleared to bound its memory. */
const MAX_TABLE_ENTRIES = 10_000;
const MAX_AMENDMENTS = 200;
const MAX_HOLES = 200;
/** How many of the newest items are searched for a local echo. */
const ECHO_SEARCH_DEPTH = 50;

/**
 * @param {string} key
 * @returns {Conversation}
 */
export const createConversation = (key) => ({
  key,
  channel: key && kindOf(key) !== "direct" ? nameOf(key) : undefined,
  items: [],
  parked: [],
  size: 0,
  lastId: "",
  newestId: "",
  lastReadId: "",
  unreadDividerId: "",
  unreadCount: 0,
  mentionCount: 0,
  maxUnreadPriority: 0,
  notify: "mentions",
  get isMuted() {
    return this.notify === "muted";
  },
  latestIdBySequence: new Map(),
  replaced: new Map(),
  offlineSeconds: 0,
});

/**
 * Returns conversations in sidebar order: channels and patterns, then direct ones, then the hub's
 * own, each by name. Previews are omitted.
 * @template {DeepReadonly<Conversation>} T
 * @param {ReadonlyMap<string, T>} conversations
 */
export function sortConversations(conversations) {
  const listed = [...conversations.values()].filter(({ isPreview }) => !isPreview);
  return listed.sort(
    (a, b) =>
      Number(isHubConversation(a.key)) - Number(isHubConversation(b.key)) ||
      Number(kindOf(a.key) === "direct") - Number(kindOf(b.key) === "direct") ||
      nameOf(a.key).localeCompare(nameOf(b.key)),
  );
}

/**
 * Whether a conversation is in the user's list.
 * @param {ReadonlyMap<string, { readonly isPreview?: boolean }>} conversations
 * @param {string} key
 */
export const hasJoined = (conversations, key) =>
  conversations.has(key) && !conversations.get(key)?.isPreview;

/** @param {number} alertId */
const alertSequence = (alertId) => `\n${alertId}`;

/**
 * Returns the ID of the newest message about an alert that a conversation has received, or "".
 * @param {Conversation} conversation
 * @param {number} alertId
 */
export const latestIdOfAlert = ({ latestIdBySequence }, alertId) =>
  latestIdBySequence.get(alertSequence(alertId)) ?? "";

/** @param {Conversation} conversation */
const maxSizeOf = ({ channel }) => (channel ? MAX_CHANNEL_SIZE : MAX_UNSTORED_SIZE);

/**
 * Whether a direct message without an ID has arrived before. The hub sends it again if the
 * connection breaks soon afterwards, as it does when the page is reloaded.
 * @param {Conversation} conversation
 * @param {Message} message
 */
const isRedelivered = (conversation, { from, at, data }) =>
  messagesOf(conversation, idAt(at)).some(
    (other) =>
      other.at === at && other.from === from && JSON.stringify(other.data) === JSON.stringify(data),
  );

/**
 * Whether a message is one that a hole still lacks.
 * @param {Hole} hole
 * @param {StoredMessage} message
 */
export function isInHole({ channel, origin, firstSeq, count, filled }, message) {
  const { seq = 0 } = message;
  if (message.channel !== channel || message.origin !== origin) return false;
  return seq >= firstSeq && seq < firstSeq + count && !filled.has(seq);
}

export class Conversations {
  /** @type {Map<string, Conversation>} */
  byKey = new Map();
  /** @type {Set<string>} The names of senders that appear to be automated. */
  bots = new Set();
  /** @type {Set<Hole>} The holes for which the history has yet to be searched. */
  holes = new Set();
  /** @type {Set<Conversation>} The conversations that the hub has to count again. */
  miscounted = new Set();

  #user;
  /**
   * The last message, by channel and then by origin (the server process that numbered it).
   * @type {Map<string, Map<string, { seq: number, id: string }>>}
   */
  #lastSeq = new Map();
  /**
   * The latest edits and deletions, by channel and ID. They also apply to replies that the hub read
   * before the change, but sent after it.
   * @type {Map<string, StoredMessage>}
   */
  #amendments = new Map();
  /** @type {Map<string, string>} The direct channel with each existing account, by folded name. */
  #directChannels = new Map();
  #localIdCounter = 0;

  /** @param {Readonly<User>} user The current user. The caller updates this object in place. */
  constructor(user) {
    this.#user = user;
  }

  /**
   * Returns a conversation. The names of users are compared without regard to case.
   * @param {string} key
   */
  get(key) {
    if (this.byKey.has(key) || kindOf(key) !== "direct") return this.byKey.get(key);
    const folded = key.toLowerCase();
    return [...this.byKey.values()].find((other) => other.key.toLowerCase() === folded);
  }

  /** @param {string} key */
  getOrCreate(key) {
    const conversation = this.get(key) ?? createConversation(key);
    this.byKey.set(conversation.key, conversation);
    return conversation;
  }

  /**
   * Returns the key of the conversation that shows one of the hub's channels or patterns.
   * @param {string} channel
   */
  keyOf(channel) {
    if (!isDirectChannel(channel)) return channelKey(channel);
    const { account = "" } = this.#user;
    const name = directPeer(channel, account);
    const conversation = this.get(`@${name}`);
    const current = this.#directChannels.get(name) ?? conversation?.channel ?? channel;
    if (channel !== current) return deletedPeerKey(channel, account);
    return conversation?.key ?? `@${name}`;
  }

  /**
   * Records the direct channel with an account that exists now. If the conversation under its name
   * was with an earlier account, that one moves to a key of its own.
   * @param {string} channel
   */
  setDirectChannel(channel) {
    const { account = "" } = this.#user;
    const name = directPeer(channel, account);
    if (this.#directChannels.get(name) === channel) return;
    this.#directChannels.set(name, channel);
    const conversation = this.get(`@${name}`);
    if (!conversation?.channel || conversation.channel === channel) return;

    const { lastReadId, newestId, countedId, unreadCount, mentionCount } = conversation;
    const { channel: previous, notify, isListed, hasHistory } = conversation;
    Object.assign(this.getOrCreate(deletedPeerKey(previous, account)), {
      ...{ channel: previous, notify, isListed },
      ...{ lastReadId, newestId, countedId, unreadCount, mentionCount },
    });
    discardStored(conversation);
    Object.assign(conversation, { channel, hasHistory, notify: "mentions", isListed: undefined });
    recount(conversation, { read: "", unread: 0, mentions: 0 });
  }

  /** Forgets everything about the previous account. */
  clear() {
    this.byKey.clear();
    this.#lastSeq.clear();
    this.holes.clear();
    this.#amendments.clear();
    this.#directChannels.clear();
  }

  /** @param {string} key */
  delete(key) {
    this.byKey.delete(key);
    if (kindOf(key) === "pattern") this.#lastSeq.clear();
    else this.#lastSeq.delete(nameOf(key));
  }

  /**
   * Adds an incoming message to its conversations. Returns those with something new to display.
   * @param {ChannelMessageEvent | DirectMessageEvent} event
   * @param {number} size The length on the wire.
   * @param {number} now In Unix milliseconds.
   * @returns {Arrival[]}
   */
  receive(event, size, now) {
    const isDirect = event.event === "direct";
    const first = isDirect ? this.#senderConversation(event) : this.#subscriber(event);
    const others = isDirect ? [] : this.#otherPatterns(event, first);
    return (first ? [first, ...others] : others).flatMap((conversation) => {
      const message = this.#receiveIn(conversation, event, size, now);
      return message ? { conversation, message, isCopy: conversation !== first } : [];
    });
  }

  /**
   * Returns the message, or `null` if there is nothing new to display.
   * @param {Conversation} conversation
   * @param {ChannelMessageEvent | DirectMessageEvent} event
   * @param {number} size
   * @param {number} now
   */
  #receiveIn(conversation, event, size, now) {
    // A notice from the mailbox may be older than a stored one that is already known.
    const newestId = conversation.key === NOTICES_KEY ? "" : conversation.newestId;
    const id = event.id ?? this.#localId({ ...conversation, newestId }, now, idAt(event.at));
    const message = this.toMessage({ ...event, id }, size);
    if (!event.id && isRedelivered(conversation, message)) return null;
    // Transient messages have no sequence number.
    message.isStored = event.event === "direct" ? Boolean(event.id) : event.seq > 0;
    if (kindOf(conversation.key) === "direct") message.isMention = true;
    else if (event.event === "message") this.#advanceCursor(conversation, event, now);
    conversation.newestId = maxId(conversation.newestId, toHubId(id));

    if (message.isOwn) this.#removeEchoOf(conversation, message);
    const isNew = !find(conversation, id) && !conversation.replaced.has(id);
    if (isNew) countMessage(conversation, message);
    const isDisplayed = this.#addMessage(conversation, message);
    trim(conversation, "oldest", maxSizeOf(conversation));
    return isNew && isDisplayed ? message : null;
  }

  /**
   * Replaces an edited or deleted message wherever it is in memory. Returns its new form, and its
   * previous payload if that was in memory.
   * @param {StoredMessage} amended
   */
  amend(amended) {
    const { id, channel } = amended;
    this.#amendments.set(`${channel} ${id}`, amended);
    const [oldest = ""] = this.#amendments.keys();
    if (this.#amendments.size > MAX_AMENDMENTS) this.#amendments.delete(oldest);

    const message = this.toMessage(amended);
    let previous;
    for (const conversation of this.byKey.values()) {
      const existing = find(conversation, id);
      if (existing?.type === "message" && existing.channel === channel) {
        previous = existing.data;
        insert(conversation, message);
      }
    }
    this.removeListings(id);
    return { message, previous };
  }

  /**
   * Removes the output of commands such as `/history`, which may quote text that has changed.
   * @param {string} [id] Removes only the output that lists this message.
   */
  removeListings(id) {
    this.removeOutput(({ result }) => {
      const listed = isObject(result) && result.messages;
      return Array.isArray(listed) && listed.some((row) => !id || row.id === id);
    });
  }

  /**
   * Removes the output of commands from all conversations.
   * @param {(output: CommandOutput) => boolean} predicate
   */
  removeOutput(predicate) {
    for (const conversation of this.byKey.values()) {
      for (const item of [...conversation.items, ...conversation.parked]) {
        if (item.type === "output" && predicate(item)) remove(conversation, item.id);
      }
    }
  }

  /**
   * Adds a page of the hub's history, and marks the gaps in it.
   * @param {Conversation} conversation
   * @param {StoredMessage[]} page Oldest first.
   * @param {Pick<Timeline, "older" | "newer">} range The timeline's range, including the page.
   * @param {"older" | "newer"} [side] The end of the previous range that the page adjoins, if any.
   */
  addPage(conversation, page, range, side) {
    const messages = page.map((message) => this.toMessage(message));
    const neighbor = side && find(conversation, conversation[side] ?? "");
    const run = [...messages];
    if (neighbor?.type === "message") run.splice(side === "older" ? run.length : 0, 0, neighbor);

    setRange(conversation, range);
    conversation.hasHistory = true;
    this.#markGaps(conversation, run);
    for (const message of messages) {
      // A page can overtake the live delivery of its newest messages.
      if (message.id > conversation.newestId) countMessage(conversation, message);
      else notePriority(conversation, message);
      this.#addMessage(conversation, message);
    }
    conversation.newestId = maxId(conversation.newestId, messages.at(-1)?.id ?? "");
    trim(conversation, side === "older" ? "newest" : "oldest", maxSizeOf(conversation));
    if (conversation.countedId === undefined) recount(conversation);
  }

  /**
   * Adds direct messages from local storage.
   * @param {Conversation} conversation
   * @param {WireMessage[]} messages
   */
  addUnstored(conversation, messages) {
    for (const message of messages) {
      insert(conversation, { ...this.toMessage(message), isStored: false, isMention: true });
      conversation.newestId = maxId(conversation.newestId, toHubId(message.id));
    }
    recount(conversation);
  }

  /**
   * @param {Conversation} conversation
   * @param {Notice["content"]} content
   * @param {number} now In Unix milliseconds.
   */
  addNotice(conversation, content, now) {
    if (!content) return;
    this.#addLocal(conversation, { type: "notice", id: this.#localId(conversation, now), content });
  }

  /**
   * @param {Conversation} conversation
   * @param {Omit<CommandOutput, "type" | "id" | "at">} output
   * @param {number} now In Unix milliseconds.
   */
  addOutput(conversation, output, now) {
    const id = this.#localId(conversation, now);
    const at = new Date(now).toISOString();
    this.#addLocal(conversation, { type: "output", id, at, ...output });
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
    const { channel } = conversation;
    const message = this.toMessage({ ...content, id, channel, from: this.#user.name, at }, 0);
    Object.assign(message, { isPending: true, isStored: false });
    this.#addLocal(conversation, message);
    conversation.unreadDividerId = "";
    return message;
  }

  /**
   * Ends the pending state of a local echo, unless the delivered message has already replaced it.
   * @param {Conversation} conversation
   * @param {Message} message
   * @param {string} [id] The ID under which the hub has stored the message.
   */
  confirmPending(conversation, message, id) {
    if (!this.removePending(conversation, message) || (id && find(conversation, id))) return;
    const stored = id && { id, channel: conversation.channel, isStored: true };
    this.#addLocal(conversation, { ...message, ...stored, isPending: false });
    conversation.newestId = maxId(conversation.newestId, id ?? "");
  }

  /**
   * Removes a local echo. Returns whether it was present.
   * @param {Conversation} conversation
   * @param {Message} message
   */
  removePending(conversation, message) {
    return remove(conversation, message.id);
  }

  /**
   * Records the cursor at which live delivery starts. In a new conversation, all earlier messages
   * count as read.
   * @param {Conversation} conversation
   * @param {{ id: string, position?: string }} cursor
   */
  setSubscribed(conversation, { id, position }) {
    conversation.isSubscribed = true;
    conversation.startId ??= id;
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
    conversation.replayStartId = toHubId(conversation.lastId);
    conversation.startId ??= conversation.replayStartId;
    conversation.offlineSeconds = offlineSeconds;
    conversation.gapNotice = undefined;
  }

  /** @param {Conversation} conversation */
  endReplay(conversation) {
    conversation.offlineSeconds = 0;
  }

  /**
   * Sanitizes a message from the hub's history.
   * @param {WireMessage} wire
   * @param {number} [size] The length on the wire, if known.
   * @returns {Message}
   */
  toMessage(wire, size) {
    /** @type {WireMessage} */
    const message = this.#amendments.get(`${wire.channel} ${wire.id}`) ?? wire;
    const { id, from, at, channel, origin, seq, delivery, quiet } = message;
    const content = sanitize(message);
    const { name, account = name } = this.#user;
    return {
      type: "message",
      ...{ id, from, at, channel, origin, seq, delivery, quiet },
      ...content,
      size: size ?? JSON.stringify(content).length,
      isStored: true,
      isOwn: [name, account].some((own) => own.toLowerCase() === from.toLowerCase()),
      isMention: isDirectChannel(channel ?? "") || mentions(content.data, account),
      isText: typeof content.data === "string" && content.data === message.data,
    };
  }

  /**
   * Generates an ID for an item that has none from the hub.
   * @param {Conversation} conversation
   * @param {number} now
   */
  #localId({ lastId, newestId, lastReadId }, now, minId = FIRST_ID) {
    const counter = (this.#localIdCounter++ % 36 ** 3).toString(36).padStart(3, "0");
    const base = maxId(toHubId(lastId), toHubId(lastReadId), newestId, minId);
    return `${base}~${now.toString(36)}${counter}`;
  }

  /**
   * Returns the conversation whose subscription delivered a message.
   * @param {ChannelMessageEvent} event
   */
  #subscriber({ channel, via, from }) {
    if (!isDirectChannel(channel)) return this.byKey.get(channelKey(via ?? channel));
    this.setDirectChannel(channel);
    // The channel's name has lost the case of the sender's.
    const key = this.keyOf(channel);
    const conversation = this.getOrCreate(key === `@${from.toLowerCase()}` ? `@${from}` : key);
    conversation.channel = channel;
    return conversation;
  }

  /**
   * Returns the other patterns that match a message, which the hub sends only once. A pattern that
   * is not subscribed yet is left to its own replay.
   * @param {ChannelMessageEvent} event
   * @param {Conversation} [first] The conversation whose subscription delivered the message.
   */
  #otherPatterns({ channel, via }, first) {
    // Wildcards never match a private channel. That is known once the hub has described it.
    const isDescribed = first?.isJoined || first?.countedId !== undefined;
    const isPublic = via !== undefined || (isDescribed && !first?.isPrivate);
    if (!isPublic || isDirectChannel(channel)) return [];
    return [...this.byKey.values()].filter((other) => {
      const { key, isSubscribed, group } = other;
      const isCandidate = other !== first && isSubscribed && !group && kindOf(key) === "pattern";
      return isCandidate && matchesPattern(nameOf(key), channel);
    });
  }

  /**
   * Returns the conversation with a sender, creating it if necessary. If there are already
   * {@link MAX_UNOPENED} unopened conversations, evicts the oldest.
   * @param {DirectMessageEvent} event
   */
  #senderConversation({ from, origin, id }) {
    if (isHub(from)) return this.getOrCreate(NOTICES_KEY);
    // Users without an account on other servers are addressed as NAME@SERVER. `origin` is the
    // server's name followed by a dash and a suffix.
    const server = origin.replace(/-[^-]*$/, "");
    const isLocal = id || !this.#user.server || server === this.#user.server;
    const key = isLocal ? `@${from}` : `@${from}@${server}`;
    const existing = this.get(key);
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
    const echo = [...conversation.items.slice(-ECHO_SEARCH_DEPTH), ...conversation.parked]
      .filter((item) => item.type === "message")
      .find(({ isPending, data }) => isPending && data === message.data);
    if (echo) this.removePending(conversation, echo);
  }

  /**
   * @param {Conversation} conversation
   * @param {ChannelMessageEvent} event
   * @param {number} now
   */
  #advanceCursor(conversation, event, now) {
    const { id } = event;
    this.#detectGap(conversation, event, now);
    if (id > conversation.lastId) conversation.lastId = id;
    const { lastDurableId } = conversation;
    if (lastDurableId !== undefined && isDurableId(id) && id > lastDurableId) {
      conversation.lastDurableId = id;
    }
  }

  /**
   * Adds or updates a gap notice if sequence numbers were skipped or a replay is in progress.
   * @param {Conversation} conversation
   * @param {ChannelMessageEvent} event
   * @param {number} now
   */
  #detectGap(conversation, event, now) {
    const { id, channel, origin, seq } = event;
    if (seq === 0 || conversation.group) return;
    if (this.#lastSeq.size > MAX_TABLE_ENTRIES) this.#lastSeq.clear();
    const byOrigin = this.#lastSeq.get(channel) ?? new Map();
    this.#lastSeq.set(channel, byOrigin);

    const previous = byOrigin.get(origin) ?? { seq, id };
    if (seq < previous.seq) this.#fillHole(event);
    else byOrigin.set(origin, { seq, id });
    const count = Math.max(0, seq - previous.seq - 1);
    const { offlineSeconds } = conversation;
    if (!count && !offlineSeconds) return;

    if (!conversation.gapNotice || !offlineSeconds) {
      // The hub's counts may already include the messages that are being replayed, so `newestId`
      // would place the notice after them.
      conversation.gapNotice = {
        id: this.#localId({ ...conversation, newestId: "", lastReadId: "" }, now),
        content: { offlineSeconds, recovered: 0, lost: 0 },
      };
      this.#addLocal(conversation, { type: "notice", ...conversation.gapNotice });
    }
    const notice = conversation.gapNotice;
    notice.content.lost += count;
    if (offlineSeconds) notice.content.recovered++;
    if (count && this.holes.size < MAX_HOLES) {
      const range = { after: previous.id, firstSeq: previous.seq + 1, count };
      this.holes.add({ conversation, channel, origin, ...range, filled: new Set(), notice });
    }
  }

  /**
   * Stops counting a late message as lost, and removes a notice that has nothing left to report.
   * @param {ChannelMessageEvent} event
   */
  #fillHole(event) {
    const hole = [...this.holes].find((candidate) => isInHole(candidate, event));
    if (!hole) return;
    hole.filled.add(event.seq);
    if (hole.filled.size === hole.count) this.holes.delete(hole);

    const { id, content } = hole.notice;
    content.lost--;
    if (content.offlineSeconds) content.recovered++;
    else if (!content.lost) remove(hole.conversation, id);
  }

  /**
   * Adds a notice wherever consecutive stored messages of one channel and origin skip sequence numbers.
   * @param {Conversation} conversation
   * @param {Message[]} messages
   */
  #markGaps(conversation, messages) {
    /** @type {Map<string, number>} */
    const lastSeq = new Map();
    let previousId = "";
    for (const { id, channel, origin, seq = 0 } of messages) {
      const stream = `${channel} ${origin}`;
      const lost = seq - (lastSeq.get(stream) ?? seq) - 1;
      if (lost > 0) {
        const content = { offlineSeconds: 0, recovered: 0, lost };
        insert(conversation, { type: "notice", id: `${previousId}~gap`, content, isStored: true });
      }
      lastSeq.set(stream, seq);
      previousId = id;
    }
  }

  /**
   * Inserts a message. Returns `false` if a later one has superseded it, or it is a removal or the
   * reading of a probe.
   * @param {Conversation} conversation
   * @param {Message} message
   */
  #addMessage(conversation, message) {
    if (message.headers.isCheck) {
      conversation.hasChecks = true;
      return false;
    }
    if (message.headers.sequence && !this.#supersede(conversation, message)) return false;
    insert(conversation, message);
    if (this.bots.size > MAX_TABLE_ENTRIES) this.bots.clear();
    if (isObject(message.data)) this.bots.add(message.from);
    return true;
  }

  /**
   * @param {Conversation} conversation
   * @param {Item} item
   */
  #addLocal(conversation, item) {
    insert(conversation, item);
    trim(conversation, "oldest", maxSizeOf(conversation));
  }

  /**
   * Removes the sender's earlier notification with the same key, or anyone's earlier
   * message about the same alert. Returns whether the new message should be displayed.
   * @param {Conversation} conversation
   * @param {Message} message
   */
  #supersede(conversation, message) {
    const { id, from, channel, headers } = message;
    const { latestIdBySequence } = conversation;
    // All anonymous senders count as one sender, because each HTTP request gets a new name.
    const scope = isAnonymous(from) ? "" : from.toLowerCase();
    const sequenceKey = headers.alert?.id
      ? alertSequence(headers.alert.id)
      : `${channel} ${scope} ${headers.sequence}`;
    const previousId = latestIdBySequence.get(sequenceKey) ?? "";
    const replaced = previousId > id ? message : find(conversation, previousId);
    if (conversation.replaced.size > MAX_TABLE_ENTRIES) conversation.replaced.clear();
    if (previousId !== id && replaced?.type === "message") {
      // The hub counts every message about an alert.
      uncountReplaced(conversation, replaced, headers.alert ? LAST_ID : id);
      message.isUpdate = !headers.alert && !notifiesAgain(message, replaced);
    }
    // It may replace a message that the hub has counted, and that is not loaded.
    const isUncounted = id > (conversation.countedId ?? LAST_ID);
    if (isUncounted && !replaced && !headers.alert && skipsUnread(conversation)) {
      this.miscounted.add(conversation);
    }
    if (headers.isRemoval) uncountReplaced(conversation, message, id);
    if (previousId > id) return false;
    if (latestIdBySequence.size > MAX_TABLE_ENTRIES) latestIdBySequence.clear();
    latestIdBySequence.set(sequenceKey, id);

    if (previousId !== id) remove(conversation, previousId);
    return !headers.isRemoval;
  }
}
