// Polls the hub for alerts, silences, monitors and routes, and runs their commands.

/** @import { Connection } from "../connection.js" */
/** @import { Level } from "../notifications.js" */
/** @import { AlertInfo, MonitorArgs, MonitorInfo, HubEvent } from "../protocol.js" */
/** @import { Request, RouteArgs, RouteInfo, SilenceInfo } from "../protocol.js" */
/** @import { Store } from "../store.js" */

import { errorMessage } from "../../lib/format.js";
import { DISCONNECTED, hasCode } from "../connection.js";
import { channelArgument, isDeliveryPage, nameOf } from "../names.js";
import { levelOf, personalRoutes } from "../notifications.js";

/**
 * The last reply to a list command.
 * @template T
 * @typedef {object} Listing
 * @property {T[]} items
 * @property {boolean} isLoaded
 * @property {boolean} isTruncated
 * @property {string} [error] Why the last request failed. Only the list's own page displays it.
 */
/**
 * @typedef {object} DeliveryData
 * @property {Listing<AlertInfo>} unresolved
 * @property {Listing<AlertInfo>} resolved
 * @property {Listing<AlertInfo>} selected The alert in the URL, with its deliveries.
 * @property {Listing<SilenceInfo>} silences
 * @property {Listing<MonitorInfo>} monitors
 * @property {Listing<RouteInfo>} routes
 */

const PAGE_POLL_INTERVAL_MS = 3000;
const MAX_PAGE_POLL_INTERVAL_MS = 15_000;
/** Other pages need only the number of alerts, for the sidebar. */
const BACKGROUND_POLL_INTERVAL_MS = 30_000;
/** Alert messages that arrive within this time cause one refresh. */
const MESSAGE_REFRESH_DELAY_MS = 1000;
/** The poll interval is at least this multiple of the last poll's duration, as on the dashboard. */
const POLL_DURATION_MULTIPLIER = 20;

const emptyListing = () => ({ items: [], isLoaded: false, isTruncated: false });

/** @returns {DeliveryData} */
export const createDeliveryData = () => ({
  unresolved: emptyListing(),
  resolved: emptyListing(),
  selected: emptyListing(),
  silences: emptyListing(),
  monitors: emptyListing(),
  routes: emptyListing(),
});

export class DeliveryController {
  #store;
  #connection;
  #pollTimer = 0;
  /** @type {number | undefined} */
  #messageTimer;
  /** @type {string | undefined} The account that the lists were fetched for. */
  #account;
  /** Whether the next refresh fetches the routes on any page, for the member list's choice. */
  #needsRoutes = false;

  /**
   * @param {Store} store
   * @param {Connection} connection
   */
  constructor(store, connection) {
    this.#store = store;
    this.#connection = connection;
  }

  /** Fetches the data for a new connection, which may belong to another account. */
  handleReady() {
    const { state } = this.#store;
    if (state.user.account !== this.#account) state.delivery = createDeliveryData();
    this.#account = state.user.account;
    this.#needsRoutes = Boolean(this.#account);
    this.refresh();
  }

  /** Fetches the data for a new URL. */
  handleRoute() {
    const { state } = this.#store;
    state.delivery.selected = emptyListing();
    if (isDeliveryPage(state.page)) this.refresh();
  }

  /** @param {HubEvent} event */
  handleEvent(event) {
    if (event.event !== "message" || !event.headers?.alert) return;
    this.#messageTimer ??= setTimeout(() => {
      this.#messageTimer = undefined;
      this.refresh();
    }, MESSAGE_REFRESH_DELAY_MS);
  }

  /** Polls now, and then periodically. A hidden tab skips this until it becomes visible. */
  async refresh() {
    const { state } = this.#store;
    if (document.hidden || !state.connection.isOnline) return;
    const start = performance.now();
    await Promise.all(this.#fetchForPage());
    this.#store.emit("change");

    const interval = Math.max(
      isDeliveryPage(state.page) ? PAGE_POLL_INTERVAL_MS : BACKGROUND_POLL_INTERVAL_MS,
      Math.min((performance.now() - start) * POLL_DURATION_MULTIPLIER, MAX_PAGE_POLL_INTERVAL_MS),
    );
    clearTimeout(this.#pollTimer);
    this.#pollTimer = setTimeout(() => this.refresh(), interval);
  }

  /**
   * @param {Readonly<Pick<AlertInfo, "id" | "channel">>} alert
   * @param {string} [duration] The time after which the alert reopens, such as `2h`.
   */
  async acknowledge({ id, channel }, duration) {
    await this.#execute("alert", { action: "ack", channel, alert_id: id, for: duration });
  }

  /** @param {Readonly<Pick<AlertInfo, "id" | "channel">>} alert */
  async resolve({ id, channel }) {
    await this.#execute("alert", { action: "resolve", channel, alert_id: id });
  }

  /** @param {{ channel?: string, for?: string, reason?: string }} silence */
  async addSilence(silence) {
    await this.#execute("silence", silence);
  }

  /** @param {string} channel */
  async liftSilence(channel) {
    await this.#execute("silence", { channel, for: "off" });
  }

  /** @param {MonitorArgs} monitor */
  addMonitor(monitor) {
    return this.#execute("monitor", { ...monitor, action: "add" });
  }

  /**
   * Returns the latest runs of a monitor, newest first.
   * @param {string} channel
   */
  async fetchRuns(channel) {
    const { monitors } = await this.#connection.request("monitors", { match: channel });
    return monitors.find((monitor) => monitor.channel === channel)?.runs ?? [];
  }

  /** @param {string} channel */
  async deleteMonitor(channel) {
    await this.#execute("monitor", { action: "delete", channel });
  }

  /** @param {RouteArgs} route */
  addRoute(route) {
    return this.#execute("route", { ...route, action: "add" });
  }

  /** @param {number} id */
  async deleteRoute(id) {
    await this.#execute("route", { action: "delete", route_id: id });
  }

  /**
   * Sends a test notification, and returns the response of each target.
   * @param {number} id
   */
  async testRoute(id) {
    return (await this.#execute("route", { action: "test", route_id: id })).results;
  }

  /**
   * Sends a route's waiting deliveries now.
   * @param {number} id
   */
  async retryRoute(id) {
    await this.#execute("route", { action: "retry", route_id: id });
  }

  /**
   * Chooses which messages of a conversation reach the user's devices.
   * @param {string} key A channel or pattern.
   * @param {Level} level
   */
  async setLevel(key, level) {
    const { request } = this.#connection;
    const { account = "" } = this.#store.state.user;
    const existing = personalRoutes((await request("routes")).routes, nameOf(key), account);
    const obsolete = existing.filter((route) => levelOf([route]) !== level);
    try {
      // Add before deleting, so that no alert falls between the two routes.
      if (level !== "mentions" && obsolete.length === existing.length) {
        await request("route", {
          action: "add",
          source: channelArgument(key),
          target: `person:${account}`,
          after: level === "alerts" ? "0s" : undefined,
        });
      }
      for (const { id } of obsolete) await request("route", { action: "delete", route_id: id });
    } finally {
      this.#needsRoutes = true;
      await this.refresh();
    }
  }

  /**
   * Runs a command and refreshes the lists.
   * @type {Request}
   */
  #execute = async (op, args) => {
    const result = await this.#connection.request(op, args);
    this.#needsRoutes ||= op === "route";
    this.refresh();
    return result;
  };

  /** Requests the lists that the current page displays. */
  #fetchForPage() {
    const { page, alertsView, delivery } = this.#store.state;
    const { request } = this.#connection;
    const requests = [load(delivery.unresolved, "alerts", request("alerts"))];
    if (page === "alerts" && alertsView.id) {
      const reply = request("alerts", { alert_id: alertsView.id });
      requests.push(load(delivery.selected, "alerts", reply));
    } else if (page === "alerts") {
      requests.push(load(delivery.silences, "silences", request("silences")));
      if (alertsView.showsResolved) {
        requests.push(load(delivery.resolved, "alerts", request("alerts", { state: "resolved" })));
      }
    } else if (page === "monitors") {
      requests.push(load(delivery.monitors, "monitors", request("monitors")));
    }
    if (page === "routes" || this.#needsRoutes) requests.push(this.#fetchRoutes());
    return requests;
  }

  async #fetchRoutes() {
    const { routes } = this.#store.state.delivery;
    this.#needsRoutes = false;
    await load(routes, "routes", this.#connection.request("routes"));
    if (routes.isLoaded && !routes.error && !routes.isTruncated) {
      this.#store.emit("routesLoaded", routes.items);
    }
  }
}

/**
 * Stores the reply to a list command in `listing`. After an error, the previous items remain.
 * @template T
 * @template {string} Key
 * @param {Listing<T>} listing
 * @param {Key} key The reply's field that contains the items.
 * @param {Promise<Record<NoInfer<Key>, T[]> & { truncated?: boolean }>} pendingReply
 */
async function load(listing, key, pendingReply) {
  try {
    const reply = await pendingReply;
    listing.items = reply[key];
    listing.isLoaded = true;
    listing.isTruncated = reply.truncated ?? false;
    listing.error = undefined;
  } catch (error) {
    if (!hasCode(error, DISCONNECTED)) listing.error = errorMessage(error);
  }
}
