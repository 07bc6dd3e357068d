// Loads the rows of the page Alerts. The hub filters and ranks them, and sends them in pages.

/** @import { Connection } from "../connection.js" */
/** @import { Commands } from "../protocol.js" */
/** @import { Store } from "../store.js" */

import { errorMessage } from "../../lib/format.js";
import { DISCONNECTED, hasCode } from "../connection.js";

/** @typedef {"own" | "others"} AlertGroup */

/** How many alerts of each group are loaded, until the user asks for more. */
const INITIAL_ROWS = 100;
/** Keys that are typed within this time cause one request. */
const SEARCH_DELAY_MS = 150;

/**
 * Lists alerts, and follows the hub's pages until it has `count` of them.
 * @param {Connection} connection
 * @param {Commands["alerts"]["args"]} filter
 * @param {number} count
 */
export async function fetchAlertPages(connection, filter, count = Infinity) {
  const limit = count < Infinity ? count : undefined;
  let page = await connection.request("alerts", { ...filter, limit });
  // An alert that is acknowledged between two requests appears on two pages.
  const byId = new Map(page.alerts.map((alert) => [alert.id, alert]));
  while (page.next && byId.size < count) {
    page = await connection.request("alerts", { ...filter, limit, after: page.next });
    for (const alert of page.alerts) byId.set(alert.id, alert);
  }
  return { ...page, alerts: [...byId.values()] };
}

export class AlertListController {
  #store;
  #connection;
  /** What the page asks for. A change replaces this object, so that late replies are recognized. */
  #query = { search: "", own: INITIAL_ROWS, others: INITIAL_ROWS };
  /** @type {number | undefined} */
  #searchTimer;

  /**
   * @param {Store} store
   * @param {Connection} connection
   */
  constructor(store, connection) {
    this.#store = store;
    this.#connection = connection;
  }

  /** Forgets the filter and the rows of an earlier visit. */
  reset() {
    const { own, others } = this.#store.state.delivery;
    this.#query = { search: "", own: INITIAL_ROWS, others: INITIAL_ROWS };
    for (const listing of [own, others]) {
      Object.assign(listing, { items: [], total: 0, isTruncated: false, error: undefined });
    }
    this.invalidate();
  }

  /** Withdraws the claim that a group is empty, until the hub has confirmed it. */
  invalidate() {
    const { own, others } = this.#store.state.delivery;
    for (const listing of [own, others]) listing.isLoaded &&= listing.items.length > 0;
  }

  /** @param {string} search The words that the listed alerts must contain. */
  setSearch(search) {
    this.#query = { ...this.#query, search };
    this.invalidate();
    clearTimeout(this.#searchTimer);
    this.#searchTimer = setTimeout(() => this.load(), SEARCH_DELAY_MS);
  }

  /**
   * Keeps at least `count` alerts of a group loaded.
   * @param {AlertGroup} group
   * @param {number} count
   */
  async extend(group, count) {
    if (!this.#store.state.delivery[group].isTruncated) return;
    this.#query = { ...this.#query, [group]: Math.max(count, this.#query[group]) };
    await this.load();
  }

  /** Makes later reloads fetch only the first rows again. */
  shrink() {
    this.#query = { ...this.#query, own: INITIAL_ROWS, others: INITIAL_ROWS };
  }

  /** Fetches both groups. After an error, the previous rows remain. */
  async load() {
    const { delivery, alertsView } = this.#store.state;
    const query = this.#query;
    const state = alertsView.showsResolved ? "resolved" : "unresolved";
    const search = query.search || undefined;
    try {
      const [own, others] = await Promise.all([
        fetchAlertPages(this.#connection, { state, search, mine: true }, query.own),
        fetchAlertPages(this.#connection, { state, search, mine: false }, query.others),
      ]);
      if (query !== this.#query) return;
      delivery.own = listingOf(own);
      delivery.others = listingOf(others);
    } catch (error) {
      if (!hasCode(error, DISCONNECTED)) delivery.own.error = errorMessage(error);
    }
    this.#store.emit("change");
  }
}

/** @param {Commands["alerts"]["result"]} reply */
const listingOf = ({ alerts, total, truncated = false, restricted = false }) => ({
  items: alerts,
  total,
  isLoaded: true,
  isTruncated: truncated,
  isRestricted: restricted,
});
