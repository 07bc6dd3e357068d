// Full-text search on the hub, merged with the messages that only this device has.

/** @import { Changes } from "../changes.js" */
/** @import { Connection } from "../connection.js" */
/** @import { Message } from "../conversations.js" */
/** @import { StoredMessage } from "../events.js" */
/** @import { Store } from "../store.js" */

import { errorMessage } from "../../lib/format.js";
import { phrasePatterns, singleLine } from "../../lib/text.js";
import { latestPerAlert } from "../alerts.js";
import { DISCONNECTED, hasCode } from "../connection.js";
import { messagesOf } from "../timeline.js";

/**
 * @typedef {object} SearchQuery
 * @property {string} text The words that a message must contain.
 * @property {string} [key] The conversation to search. By default, every readable channel.
 * @property {string} [from]
 * @property {string} [since] An ISO 8601 timestamp.
 * @property {string} [before] An ISO 8601 timestamp.
 */
/** @typedef {Message & { key: string }} SearchResult `key` identifies the conversation. */
/**
 * @typedef {object} Search
 * @property {SearchQuery} query
 * @property {SearchResult[]} items Oldest first.
 * @property {string} [older] The cursor of the next page, if there may be more results.
 * @property {boolean} [isLoading]
 * @property {boolean} [isPartial] Whether only the messages in memory could be searched.
 * @property {boolean} [isIncomplete] Whether the hub could not search its newest messages.
 * @property {boolean} [isTruncated] Whether no more pages will be loaded.
 * @property {string} [error]
 */

const PAGE_SIZE = 50;
/** Beyond this number of results, the user has to narrow the search. */
const MAX_RESULTS = 1000;
const MAX_REFRESH_PAGES = (2 * MAX_RESULTS) / PAGE_SIZE;

/** @param {Message} message */
const contentOf = ({ data, headers }) => JSON.stringify([data, headers]);

export class SearchController {
  #store;
  #connection;
  #isRefreshing = false;

  /**
   * @param {Store} store
   * @param {Connection} connection
   */
  constructor(store, connection) {
    this.#store = store;
    this.#connection = connection;
    store.on("amended", (message) => {
      const { search } = store.state;
      if (!search) return;
      search.items = search.items.flatMap((result) => {
        if (result.id !== message.id) return result;
        return message.headers.deletedBy ? [] : { ...message, key: result.key };
      });
    });
  }

  /** @param {Changes} changes */
  start(changes) {
    addEventListener("focus", () => this.#refresh());
    changes.watch({
      kinds: ["edits", "channels", "accounts"],
      intervalMs: 15_000,
      reload: () => this.#refresh(),
    });
  }

  /**
   * Starts a search, or ends it.
   * @param {SearchQuery | null} query
   */
  async find(query) {
    const { conversations, state } = this.#store;
    state.search = query && { query, items: [] };
    this.#store.notify();
    const { search } = state;
    if (!search) return;

    search.items = this.#findInMemory(search.query, ({ isStored }) => !isStored);
    const { key } = search.query;
    if (!key || conversations.get(key)?.channel) await this.#fetchPage(search);
  }

  /** Repeats the search after a reconnect, because its results may have been deleted meanwhile. */
  handleReady() {
    const { search } = this.#store.state;
    if (search) this.find(search.query);
  }

  /** Loads older results. Resolves to whether it did. */
  async loadOlder() {
    const { search } = this.#store.state;
    if (!search?.older || search.isLoading || search.isTruncated || search.error) return false;
    await this.#fetchPage(search);
    return !search.error && search === this.#store.state.search;
  }

  /**
   * Repeats the search, and applies edits and deletions to its results. It adds none and keeps the
   * identity of the unchanged ones, so that the list keeps its position and focus.
   */
  async #refresh() {
    const { conversations, state } = this.#store;
    const { search } = state;
    const shown = search?.items.filter(({ isStored }) => isStored) ?? [];
    if (!search || !shown[0] || this.#isRefreshing) return;

    /** @type {Map<string, StoredMessage>} */
    const found = new Map();
    /** @type {string | undefined} The results before this ID have not been checked. */
    let next;
    this.#isRefreshing = true;
    try {
      for (let page = 0; page < MAX_REFRESH_PAGES && search === state.search; page++) {
        const reply = await this.#request(search.query, next);
        for (const message of reply.messages) found.set(message.id, message);
        next = reply.next;
        if (!next || next <= shown[0].id) break;
      }
    } catch {
      // The pages that did arrive still apply, and the next refresh tries again.
      if (!next) return;
    } finally {
      this.#isRefreshing = false;
    }

    const checked = new Set(shown.filter(({ id }) => id >= (next ?? "")));
    search.items = search.items.flatMap((result) => {
      if (!checked.has(result)) return result;
      const stored = found.get(result.id);
      const message = stored && conversations.toMessage(stored);
      if (!message || message.headers.deletedBy) return [];
      return contentOf(message) === contentOf(result) ? result : { ...message, key: result.key };
    });
    this.#store.notify();
  }

  /**
   * @param {SearchQuery} query
   * @param {string} [cursor]
   */
  #request({ text, key, from, since, before }, cursor) {
    const channel = key && `#${this.#store.conversations.get(key)?.channel}`;
    const args = { text, channel, from, since, before: cursor ?? before, limit: PAGE_SIZE };
    return this.#connection.request("search", args);
  }

  /** @param {Search} search */
  async #fetchPage(search) {
    const { conversations, state } = this.#store;
    search.isLoading = true;
    try {
      // The hub limits its work for each request, so a page can be empty and still not the last.
      let found;
      do {
        const reply = await this.#request(search.query, search.older);
        found = reply.messages.map((message) => ({
          ...conversations.toMessage(message),
          key: conversations.keyOf(message.channel),
        }));
        search.older = reply.next;
        search.isIncomplete ||= reply.incomplete;
      } while (!found.length && search.older && search === state.search);
      search.items = [...found.filter(({ headers }) => !headers.deletedBy), ...search.items];
    } catch (error) {
      const isUnavailable = hasCode(error, "storage") || hasCode(error, DISCONNECTED);
      search.isPartial = isUnavailable && !search.older;
      if (search.isPartial) search.items = this.#findInMemory(search.query);
      else search.error = errorMessage(error);
    }
    search.items.sort((a, b) => (a.id < b.id ? -1 : 1));
    search.items = latestPerAlert(search.items);
    search.isTruncated = search.items.length >= MAX_RESULTS;
    search.isLoading = false;
    this.#store.notify();
  }

  /**
   * @param {SearchQuery} query
   * @param {(message: Message) => boolean} isCandidate
   * @returns {SearchResult[]}
   */
  #findInMemory({ text, key, from, since, before }, isCandidate = () => true) {
    const phrases = phrasePatterns(text).map((pattern) => new RegExp(pattern, "iu"));
    /** @param {Message} message */
    const matches = ({ at, data, headers, from: sender }) => {
      if (from && from.toLowerCase() !== sender.toLowerCase()) return false;
      if ((since && at < since) || (before && at >= before)) return false;
      const content = `${headers.title} ${singleLine(data)}`;
      return phrases.length > 0 && phrases.every((phrase) => phrase.test(content));
    };

    // A message is in several conversations if a pattern matches its channel.
    /** @type {Map<string, SearchResult>} */
    const byId = new Map();
    for (const conversation of this.#store.state.conversations.values()) {
      if (key && key !== conversation.key) continue;
      for (const message of messagesOf(conversation).filter(isCandidate).filter(matches)) {
        byId.set(message.id, { ...message, key: conversation.key });
      }
    }
    return [...byId.values()].sort((a, b) => (a.id < b.id ? -1 : 1)).slice(-MAX_RESULTS);
  }
}
