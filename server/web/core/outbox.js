// The messages that the hub has yet to acknowledge, and the rules for sending each exactly once.
//
// A message is saved before it is sent, and whichever tab is connected may send it. The hub
// recognizes a retry by its idempotency key, but only for two minutes. After that, the history shows
// whether the message has arrived.

/** @import { Connection } from "./connection.js" */
/** @import { StoredMessage } from "./events.js" */

import { UNSAVED } from "../lib/constants.js";
import { errorMessage } from "../lib/format.js";
import { DISCONNECTED, hasCode, ProtocolError } from "./connection.js";
import { idAt, LAST_ID, minId } from "./ids.js";
import { savedOutbox } from "./storage.js";

/**
 * A message in the format of local storage. It has either `channel` or `to`.
 * @typedef {object} UnsentMessage
 * @property {string} [channel]
 * @property {string} [to]
 * @property {string} data
 * @property {Record<string, string>} [headers]
 * @property {string} [dueAt] When the hub is to publish it, as an ISO 8601 timestamp.
 * @property {string} once The idempotency key.
 * @property {string} [author] The identity that wrote it. No other may send it.
 * @property {string} [after] The ID of a message that the hub had before this one.
 * @property {number} queuedAt In Unix milliseconds. Orders the messages.
 * @property {number} [at] When it was first sent, in Unix milliseconds.
 */
/**
 * How a message has left the outbox.
 * - `sent`: the hub has it. `id` and `channel` say where, if it is stored.
 * - `unsaved`: the subscribers have it, but the database has not.
 * - `refused`: the hub does not have it.
 * - `unknown`: the hub may have it.
 * - `gone`: another tab has dealt with it, or another account has logged in.
 * @typedef {{ status: "sent", id?: string, channel?: string }
 *   | { status: "unsaved" | "refused" | "unknown", reason: string }
 *   | { status: "gone" }} Outcome
 */
/**
 * @typedef {object} Entry
 * @property {UnsentMessage} message
 * @property {(outcome: Outcome) => void} resolve
 * @property {boolean} isSaved False if the browser's storage is full.
 * @property {boolean} [isSending] Whether it awaits a reply.
 * @property {string} [unsaved] The hub's report that it has delivered, but not saved, the message.
 */
/**
 * @typedef {object} OutboxContext
 * @property {() => { identity: string, name: string }} user Who is logged in.
 * @property {(to: string) => string | undefined} directChannel Returns the channel that stores the
 *   direct messages to somebody, if there is one.
 * @property {(reason: string) => void} onDelay Runs when the hub cannot take a message for now.
 * @property {(message: UnsentMessage, outcome: Promise<Outcome>) => void} onAdopt Runs for each
 *   message that is taken on from another tab or an earlier page load.
 */

/** The header by which a message is recognized in the history. It has the idempotency key. */
export const KEY_HEADER = "typed-id";

/** Slightly less than the two minutes for which the hub retains idempotency keys. */
const RETRY_WINDOW_MS = 110_000;
const RETRY_DELAY_MS = 3000;
/** Message IDs sort by time only approximately, so the history is read from a little earlier. */
const HISTORY_MARGIN_MS = 60_000;
const HISTORY_PAGE_SIZE = 1000;
/** @type {Outcome} */
const UNKNOWN = { status: "unknown", reason: "the connection was lost before the hub replied" };

/**
 * Whether an error leaves open if the command has taken effect.
 * @param {unknown} error
 */
const isInconclusive = (error) => hasCode(error, DISCONNECTED, "storage", "timeout");

/**
 * Whether the hub might not recognize a retry. A schedule's key ends when the message is due.
 * @param {UnsentMessage} message
 */
function hasExpiredKey({ at, dueAt }) {
  if (!at) return false;
  return Date.now() >= (dueAt ? Date.parse(dueAt) : at + RETRY_WINDOW_MS);
}

/** Returns a new idempotency key. */
export const createKey = () =>
  Array.from(crypto.getRandomValues(new Uint32Array(3)), (part) => part.toString(36)).join("-");

export class Outbox {
  #connection;
  #context;
  /** @type {Map<string, Entry>} By idempotency key. */
  #entries = new Map();
  /** Runs one flush after the other, so that no message overtakes one that is being looked up. */
  #flushes = Promise.resolve();
  /** @type {number | undefined} */
  #retryTimer;

  /**
   * @param {Connection} connection
   * @param {OutboxContext} context
   */
  constructor(connection, context) {
    this.#connection = connection;
    this.#context = context;
  }

  /**
   * Saves a new message, and sends it as soon as possible.
   * @param {Omit<UnsentMessage, "queuedAt">} fields
   */
  add(fields) {
    const earlier = [...this.#entries.values()].map(({ message }) => message.queuedAt + 1);
    const message = { ...fields, queuedAt: Math.max(Date.now(), ...earlier) };
    const outcome = this.#track(message, savedOutbox.set(message.once, message));
    this.flush();
    return outcome;
  }

  /**
   * Deletes the messages of everybody else.
   * @param {string} identity
   */
  keepOnly(identity) {
    for (const [once, { author }] of savedOutbox.entries()) {
      if (author !== identity) savedOutbox.delete(once);
    }
    for (const entry of this.#entries.values()) {
      if (entry.message.author !== identity) this.#settle(entry, { status: "gone" });
    }
  }

  /**
   * Sends the waiting messages in order, if the client is online. That includes those that another
   * tab is sending, because the hub keeps the order only within one connection.
   */
  flush() {
    this.#adopt();
    this.#flushes = this.#flushes.then(async () => {
      const entries = [...this.#entries.values()];
      for (const entry of entries.sort((a, b) => a.message.queuedAt - b.message.queuedAt)) {
        if (!this.#connection.status.isOnline) return;
        if (entry.isSending || !this.#entries.has(entry.message.once)) continue;
        try {
          const outcome = await this.#check(entry);
          if (outcome) this.#settle(entry, outcome);
          else this.#send(entry);
        } catch (error) {
          if (isInconclusive(error)) this.#retryLater(error);
          else this.#settle(entry, UNKNOWN);
        }
      }
    });
  }

  /** Takes on the messages that other tabs and earlier page loads have saved, oldest first. */
  #adopt() {
    const messages = savedOutbox
      .entries()
      .flatMap(([once, message]) => (this.#entries.has(once) ? [] : message))
      .sort((a, b) => a.queuedAt - b.queuedAt);
    for (const message of messages) this.#context.onAdopt(message, this.#track(message, true));
  }

  /**
   * @param {UnsentMessage} message
   * @param {boolean} isSaved
   * @returns {Promise<Outcome>}
   */
  #track(message, isSaved) {
    return new Promise((resolve) => {
      this.#entries.set(message.once, { message, resolve, isSaved });
    });
  }

  /**
   * Returns the outcome of a message that must not be sent, or `null` if it is safe to send.
   * @param {Entry} entry
   * @returns {Promise<Outcome | null>}
   */
  async #check(entry) {
    // Another tab may have sent it.
    const message = entry.isSaved ? savedOutbox.get(entry.message.once) : entry.message;
    if (!message) return { status: "gone" };
    entry.message = message;

    const { identity } = this.#context.user();
    if ((message.author ?? identity) !== identity) {
      return { status: message.at ? "unknown" : "refused", reason: "your login has changed" };
    }
    if (!hasExpiredKey(message)) return null;
    return entry.unsaved ? { status: "unsaved", reason: entry.unsaved } : this.#lookUp(message);
  }

  /**
   * Searches the history for a message. Returns `null` if it has certainly not arrived.
   * @param {UnsentMessage} message
   * @returns {Promise<Outcome | null>}
   */
  async #lookUp({ channel, to = "", data, headers, at = 0, after: previousId }) {
    const directChannel = this.#context.directChannel(to);
    channel ??= directChannel && `#${directChannel}`;
    if (!channel) return UNKNOWN;

    const key = headers?.[KEY_HEADER];
    const { name } = this.#context.user();
    /** @param {StoredMessage} stored */
    const isCandidate = ({ from, id }) => from === name && id > (previousId ?? "");
    /** @param {StoredMessage} stored */
    const isSame = (stored) =>
      key ? stored.headers?.[KEY_HEADER] === key : isCandidate(stored) && stored.data === data;
    /**
     * Whether a message has lost what would identify it: a deletion removes the key, and an edit
     * the text.
     * @param {StoredMessage} stored
     */
    const isUnrecognizable = ({ headers = {} }) =>
      "deleted-by" in headers || (!key && "edited" in headers);
    let mayHaveArrived = false;

    // This device's clock may be ahead of the hub's.
    const sentId = idAt(new Date(at - HISTORY_MARGIN_MS).toISOString());
    /** @type {string | undefined} */
    let after = minId(sentId, previousId ?? LAST_ID);
    while (after) {
      /** @type {{ channel: string, after: string, limit: number }} */
      const args = { channel, after, limit: HISTORY_PAGE_SIZE };
      const page = await this.#connection.request("history", args);
      const stored = page.messages.find(isSame);
      if (stored) return { status: "sent", id: stored.id, channel: stored.channel };
      if (page.expired || page.missing?.length) return UNKNOWN;
      mayHaveArrived ||= page.messages.filter(isCandidate).some(isUnrecognizable);
      after = page.until;
    }
    return mayHaveArrived ? UNKNOWN : null;
  }

  /** @param {Entry} entry */
  async #send(entry) {
    const { message } = entry;
    const { channel, to, data, headers, dueAt, once } = message;
    // `repeat` marks a retry, so that the server checks whether a peer has accepted the message.
    const repeat = message.at ? true : undefined;
    const [op, args] = dueAt
      ? ["schedule", { channel, at: dueAt, key: once }]
      : [to ? "msg" : "publish", { channel, to, once, repeat }];

    // A lookup may have taken long enough for another tab to finish.
    if (this.#isGone(entry)) return this.#settle(entry, { status: "gone" });
    message.at ??= Date.now();
    if (entry.isSaved) savedOutbox.set(once, message);
    entry.isSending = true;
    try {
      const reply = await this.#connection.requestUntyped(op, { ...args, data, headers });
      this.#settle(entry, { .../** @type {{ id?: string }} */ (reply), status: "sent" });
    } catch (error) {
      // Only a retry can notify the routes of a message that was not saved.
      const isUnsaved = error instanceof ProtocolError && error.message === UNSAVED;
      if (isUnsaved) entry.unsaved = error.message;
      if (isInconclusive(error)) this.#retryLater(error);
      else this.#settle(entry, await this.#judgeRefusal(entry, errorMessage(error), repeat));
    }
    entry.isSending = false;
  }

  /**
   * Returns the outcome of an attempt that the hub has refused. It may have taken an earlier one.
   * @param {Entry} entry
   * @param {string} reason
   * @param {boolean} [isRetry]
   * @returns {Promise<Outcome>}
   */
  async #judgeRefusal(entry, reason, isRetry) {
    const earlier = isRetry ? await this.#lookUp(entry.message).catch(() => UNKNOWN) : null;
    if (this.#isGone(entry)) return { status: "gone" };
    if (earlier?.status === "sent") return earlier;
    return { status: earlier ? "unknown" : "refused", reason };
  }

  /** @param {Entry} entry */
  #isGone({ message: { once }, isSaved }) {
    return !this.#entries.has(once) || (isSaved && !savedOutbox.get(once));
  }

  /** @param {unknown} error */
  #retryLater(error) {
    // The next connection flushes.
    if (hasCode(error, DISCONNECTED)) return;
    this.#context.onDelay(errorMessage(error));
    clearTimeout(this.#retryTimer);
    this.#retryTimer = setTimeout(() => this.flush(), RETRY_DELAY_MS);
  }

  /**
   * @param {Entry} entry
   * @param {Outcome} outcome
   */
  #settle({ message, resolve }, outcome) {
    this.#entries.delete(message.once);
    savedOutbox.delete(message.once);
    resolve(outcome);
  }
}
