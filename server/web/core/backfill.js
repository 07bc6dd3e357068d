// Fetches the messages that the subscriptions have missed from the history.
//
// A `gap` notice does not say what was lost. A round therefore reads the recent history of every
// subscription, and delivers what has not been received. An incomplete round is repeated.

/** @import { Connection } from "./connection.js" */
/** @import { Conversations, Hole } from "./conversations.js" */
/** @import { ChannelMessageEvent, HubEvent, StoredMessage } from "./protocol.js" */

import { DISCONNECTED, hasCode } from "./connection.js";
import { isInHole } from "./conversations.js";
import { isDurableId, maxId } from "./ids.js";
import { HEALTH_CHANNEL, kindOf, nameOf } from "./names.js";

/** How many of the latest messages a round reads again. */
const MAX_RECENT = 1000;
/** The same while a round is needed, whose start should stay where it is. */
const MAX_RECENT_WHILE_NEEDED = 20_000;
const PAGE_SIZE = 1000;
const RETRY_DELAY_MS = 3000;
const TEMPORARY_ERRORS = ["storage", "timeout", "too-many", "rate-limited", "draining", "internal"];
/** Matches the `gap` notices about messages that did not arrive, but that the history may have. */
const RECOVERABLE_GAP = /^(messages from|no response from|live messages) /;

/**
 * Whether a message is fetched if it was missed. Servers themselves fetch durable messages, which
 * include direct ones, and each server has its own copy of a system event.
 * @param {StoredMessage} message
 */
function isBackfilled({ id, channel }) {
  const isSystemEvent = channel.startsWith("$") && channel !== HEALTH_CHANNEL;
  return !isSystemEvent && !isDurableId(id);
}

export class Backfill {
  #conversations;
  #connection;
  #hooks;
  /** @type {Set<string>} The IDs of the messages received after `#horizon`, oldest first. */
  #recent = new Set();
  #horizon = "";
  /** @type {Map<string, string>} The horizon at which each server was declared down. */
  #outages = new Map();
  #isRequested = false;
  #isRunning = false;

  /**
   * @param {Conversations} conversations
   * @param {Pick<Connection, "request">} connection
   * @param {object} hooks
   * @param {() => boolean} hooks.isOnline
   * @param {(event: ChannelMessageEvent) => void} hooks.deliver Handles a message like a live one.
   */
  constructor(conversations, connection, hooks) {
    this.#conversations = conversations;
    this.#connection = connection;
    this.#hooks = hooks;
  }

  /**
   * Starts a round if `event` is a `gap` notice. Returns whether the event needs no other handling.
   * @param {HubEvent} event
   */
  handleNotice(event) {
    if (event.event !== "notice" || event.code !== "gap") return false;
    // This warning is for programs. It follows a crash whether or not anything was lost.
    if (event.message.includes("a server has crashed")) return true;
    if (!RECOVERABLE_GAP.test(event.message)) return false;
    this.#isRequested = true;
    this.resume();

    // A server that was only cut off may have accepted messages that the horizon has passed.
    const [subject = "", cause] = event.message.split(": ");
    const isTooLate = (this.#outages.get(subject) ?? this.#horizon) !== this.#horizon;
    if (cause === "the server is down") this.#outages.set(subject, this.#horizon);
    else if (this.#outages.delete(subject) && isTooLate) return false;
    // A member of a group cannot tell which messages were its own, so it has to be warned.
    return ![...this.#conversations.byKey.values()].some(({ group }) => group && !group.ack);
  }

  /**
   * Records a message that the conversations have received, and starts a round if it has revealed a
   * hole.
   * @param {HubEvent} event
   */
  handleMessage(event) {
    if (event.event !== "message") return;
    this.#recent.add(event.id);
    this.resume();

    const limit = this.#isRequested || this.#isRunning ? MAX_RECENT_WHILE_NEEDED : MAX_RECENT;
    for (const id of this.#recent) {
      if (this.#recent.size <= limit) break;
      this.#recent.delete(id);
      this.#horizon = maxId(this.#horizon, id);
    }
  }

  /** Runs rounds for as long as one is needed and the client is online. */
  async resume() {
    const { holes } = this.#conversations;
    if (this.#isRunning) return;
    this.#isRunning = true;
    try {
      while ((this.#isRequested || holes.size) && this.#hooks.isOnline()) {
        this.#isRequested = false;
        const searched = [...holes];
        if (await this.#runRound(searched)) {
          // Their notices remain, and count what is lost.
          for (const hole of searched) holes.delete(hole);
        } else {
          this.#isRequested = true;
          await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
        }
      }
    } finally {
      this.#isRunning = false;
    }
  }

  /**
   * Resolves to whether the database and all servers have responded.
   * @param {Hole[]} holes
   */
  async #runRound(holes) {
    let isComplete = true;
    for (const { pattern, startId } of this.#sources()) {
      const isMissed = (/** @type {StoredMessage} */ { id }) => id > this.#horizon;
      const after = maxId(startId, this.#horizon);
      if (!(await this.#read(pattern, after, pattern, isMissed))) isComplete = false;
    }
    // A hole may reach back beyond the horizon.
    for (const hole of holes) {
      if (!this.#conversations.holes.has(hole)) continue;
      const { conversation, channel, after } = hole;
      const isMissed = (/** @type {StoredMessage} */ message) => isInHole(hole, message);
      const pattern = nameOf(conversation.key);
      if (!(await this.#read(channel, after, pattern, isMissed))) isComplete = false;
    }
    return isComplete;
  }

  /**
   * Delivers the missed messages of a channel or pattern after an ID. Resolves to whether the
   * database and all servers have responded.
   * @param {string} channel
   * @param {string} start
   * @param {string} pattern The subscription for which it is read.
   * @param {(message: StoredMessage) => boolean} isMissed
   */
  async #read(channel, start, pattern, isMissed) {
    let isComplete = true;
    /** @type {string | undefined} */
    let after = start;
    try {
      while (after) {
        /** @type {{ messages: StoredMessage[], until?: string, missing?: string[] }} */
        const page = await this.#connection.request("history", {
          channel: `#${channel}`,
          after,
          limit: PAGE_SIZE,
        });
        for (const message of page.messages) {
          if (this.#recent.has(message.id) || !isBackfilled(message)) continue;
          if (isMissed(message)) this.#deliver(message, pattern);
        }
        if (page.missing?.length) isComplete = false;
        after = page.until;
      }
      return isComplete;
    } catch (error) {
      // Any other error means that there is no history, or none that the user may read.
      return ![DISCONNECTED, ...TEMPORARY_ERRORS].some((code) => hasCode(error, code));
    }
  }

  /**
   * @param {StoredMessage} message
   * @param {string} pattern
   */
  #deliver(message, pattern) {
    // Like the hub, prefer a subscription to the channel itself. The patterns get their copies.
    const conversations = this.#conversations;
    const isExact = conversations.get(conversations.keyOf(message.channel))?.isSubscribed;
    const event = { ...message, event: "message", via: isExact ? undefined : pattern };
    this.#hooks.deliver(/** @type {ChannelMessageEvent} */ (event));
  }

  /** Returns the subscriptions that a round reads, and where each has begun. */
  #sources() {
    const sources = [];
    for (const { key, isSubscribed, group, startId } of this.#conversations.byKey.values()) {
      if (!isSubscribed || group || !startId || kindOf(key) === "direct") continue;
      sources.push({ pattern: nameOf(key), startId });
    }
    return sources;
  }
}
