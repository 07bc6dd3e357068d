// Fetches the messages that the subscriptions have missed from the history.
//
// A `gap` notice does not say what was lost. A round therefore reads the recent history of every
// subscription, and delivers what has not been received. An incomplete round is repeated. If
// the servers could not reach each other at the time, the hub says how much further back to read.

/** @import { Code } from "./protocol.js" */
/** @import { Connection } from "./connection.js" */
/** @import { Conversations, Hole } from "./conversations.js" */
/** @import { ChannelMessageEvent, HubEvent, StoredMessage } from "./events.js" */
/** @import { HistoryReply } from "./protocol.js" */

import { CRASH_CAUSE, RECOVERABLE_GAPS } from "../lib/constants.js";
import { DISCONNECTED, hasCode } from "./connection.js";
import { isInHole } from "./conversations.js";
import { idAt, isDurableId, LAST_ID, maxId, minId } from "./ids.js";
import { HEALTH_CHANNEL, kindOf, nameOf } from "./names.js";
import { Received } from "./received.js";

/** A round reads at least this far back, in which time servers notice that a peer hangs. */
const HORIZON_MS = 30_000;
/** It also reads at least this many messages again, for a loss that is reported much later. */
const HORIZON_MESSAGES = 256;
/** The number of ranges at which the record of received messages is discarded. */
const MAX_RANGES = 100_000;
/** Pages start small and double, because the end of a range is often near. */
const FIRST_PAGE_SIZE = 32;
const MAX_PAGE_SIZE = 1000;
const RETRY_DELAY_MS = 3000;
/** @type {Code[]} */
const TEMPORARY_ERRORS = ["storage", "timeout", "too-many", "rate-limited", "draining", "internal"];

/**
 * Whether a message is fetched if it was missed. Servers themselves fetch durable messages, which
 * include direct ones, and each server has its own copy of a system event.
 * @param {StoredMessage} message
 */
function isBackfilled({ id, channel }) {
  const isSystemEvent = channel.startsWith("$") && channel !== HEALTH_CHANNEL;
  return !isSystemEvent && !isDurableId(id);
}

/** @typedef {"all" | "before-replay"} Extent Whether a round also reads what a replay has covered. */

export class Backfill {
  #conversations;
  #connection;
  #hooks;
  #received = new Received();
  /** The ID from which `#received` is complete. No round starts before it. */
  #floor = "";
  /** The ID after which a round starts. */
  #horizon = "";
  /** @type {{ id: string, count: number } | undefined} Its successor, and the messages since. */
  #nextHorizon;
  /** @type {number | undefined} The number of servers at the latest handshake. */
  #serverCount;
  /** The ID that lies `HORIZON_MS` before the latest message. */
  #settledId = "";
  /** @type {Extent | undefined} How far the next round must read, if one is needed. */
  #requested;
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
    if (event.message.endsWith(CRASH_CAUSE)) return true;
    if (!RECOVERABLE_GAPS.some((prefix) => event.message.startsWith(prefix))) return false;
    this.#requested = "all";
    this.#resume();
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
    if (isBackfilled(event)) this.#received.add(event);
    if (this.#received.size > MAX_RANGES) {
      this.#received = new Received();
      const conversations = [...this.#conversations.byKey.values()];
      this.#floor = maxId(...conversations.map(({ lastId }) => lastId));
    }
    this.#advanceHorizon(event);
    this.#resume();
  }

  /**
   * Starts a round after a reconnect, because a `gap` notice may have been missed meanwhile.
   * @param {string[]} servers The addresses of the hub's servers. Behind a proxy, there are none.
   */
  handleReady(servers) {
    const previous = this.#serverCount;
    this.#serverCount = servers.length;
    const mayBeCluster = previous !== 1 || servers.length !== 1;
    if (previous !== undefined && mayBeCluster) this.#requested ??= "before-replay";
    this.#resume();
  }

  /**
   * Lets the horizon follow the received messages at a distance.
   * @param {ChannelMessageEvent} event
   */
  #advanceHorizon({ id, at }) {
    const settledAt = new Date(Date.parse(at) - HORIZON_MS);
    this.#settledId = maxId(this.#settledId, idAt(settledAt.toISOString()));
    this.#nextHorizon ??= { id, count: 0 };
    const next = this.#nextHorizon;
    next.count++;
    // A replay must not move the horizon before the round that follows it.
    const isNeeded = this.#requested || this.#isRunning || !this.#hooks.isOnline();
    if (next.count < HORIZON_MESSAGES || next.id > this.#settledId || isNeeded) return;
    this.#horizon = maxId(this.#horizon, next.id);
    this.#nextHorizon = { id, count: 0 };
  }

  /** Runs rounds for as long as one is needed and the client is online. */
  async #resume() {
    const { holes } = this.#conversations;
    if (this.#isRunning) return;
    this.#isRunning = true;
    try {
      while ((this.#requested || holes.size) && this.#hooks.isOnline()) {
        const extent = holes.size ? "all" : this.#requested;
        this.#requested = undefined;
        const searched = [...holes];
        const settledId = this.#settledId;
        if (await this.#runRound(extent === "all", searched)) {
          // Their notices remain, and count what is lost.
          for (const hole of searched) holes.delete(hole);
          if (!this.#requested) this.#horizon = maxId(this.#horizon, settledId);
        } else {
          this.#requested = "all";
          await new Promise((resolve) => setTimeout(resolve, RETRY_DELAY_MS));
        }
      }
    } finally {
      this.#isRunning = false;
    }
  }

  /**
   * Resolves to whether the database and all servers have responded.
   * @param {boolean} includesReplay
   * @param {Hole[]} holes
   */
  async #runRound(includesReplay, holes) {
    let isComplete = true;
    const isMissed = (/** @type {StoredMessage} */ message) =>
      message.id > this.#floor && !this.#received.has(message);
    for (const { pattern, startId, replayStartId } of this.#sources()) {
      const end = includesReplay ? LAST_ID : replayStartId;
      if (end <= startId) continue;
      const after = maxId(startId, minId(this.#horizon, end));
      const range = { after, earliest: startId, end };
      if (!(await this.#read(pattern, range, pattern, isMissed))) isComplete = false;
    }
    // A hole may reach back beyond the horizon.
    for (const hole of holes) {
      if (!this.#conversations.holes.has(hole)) continue;
      const { conversation, channel, after } = hole;
      const isInThisHole = (/** @type {StoredMessage} */ message) => isInHole(hole, message);
      const pattern = nameOf(conversation.key);
      const range = { after, earliest: after, end: LAST_ID };
      if (!(await this.#read(channel, range, pattern, isInThisHole))) isComplete = false;
    }
    return isComplete;
  }

  /**
   * Delivers the missed messages of a channel or pattern in a range. Resolves to whether the
   * database and all servers have responded.
   * @param {string} channel
   * @param {{ after: string, earliest: string, end: string }} range A partition moves `after` back,
   *   but not beyond `earliest`.
   * @param {string} pattern The subscription for which it is read.
   * @param {(message: StoredMessage) => boolean} isMissed
   */
  async #read(channel, range, pattern, isMissed) {
    let isComplete = true;
    /** @type {string | undefined} */
    let after = range.after;
    let mayRewind = range.earliest < after;
    try {
      for (let limit = FIRST_PAGE_SIZE; after; limit = Math.min(2 * limit, MAX_PAGE_SIZE)) {
        /** @type {HistoryReply} */
        const page = await this.#connection.request("history", {
          channel: `#${channel}`,
          after,
          limit,
        });
        if (mayRewind && page.partition_start && page.partition_start < range.after) {
          mayRewind = false;
          after = maxId(range.earliest, page.partition_start);
          continue;
        }
        for (const message of page.messages) {
          if (isBackfilled(message) && isMissed(message)) this.#deliver(message, pattern);
        }
        if (page.missing?.length) isComplete = false;
        after = page.until && page.until < range.end ? page.until : undefined;
      }
      return isComplete;
    } catch (error) {
      // Any other error means that there is no history, or none that the user may read.
      return !hasCode(error, DISCONNECTED, ...TEMPORARY_ERRORS);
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
    for (const conversation of this.#conversations.byKey.values()) {
      const { key, isSubscribed, group, startId, replayStartId = "" } = conversation;
      if (!isSubscribed || group || !startId || kindOf(key) === "direct") continue;
      sources.push({ pattern: nameOf(key), startId, replayStartId });
    }
    return sources;
  }
}
