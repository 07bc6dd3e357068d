// Loads the state of alerts and on-call duty, and runs the commands for alerts, silences,
// monitors and routes.

/** @import { Changes } from "../changes.js" */
/** @import { KnownAlert } from "../alerts.js" */
/** @import { Outcome } from "../responses.js" */
/** @import { Connection } from "../connection.js" */
/** @import { HubEvent } from "../events.js" */
/** @import { AlertArgs, AlertInfo, ContactInfo, CoverageProblem } from "../protocol.js" */
/** @import { Request } from "../events.js" */
/** @import { MonitorArgs, MonitorInfo, PageEvent, PolicyInfo } from "../protocol.js" */
/** @import { Commands, ReportArgs } from "../protocol.js" */
/** @import { RotationInfo, RouteArgs, RouteInfo, SilenceArgs, SilenceInfo } from "../protocol.js" */
/** @import { Store } from "../store.js" */

import { MAX_ALERTS } from "../../lib/constants.js";
import { errorMessage, formatNumber } from "../../lib/format.js";
import { sanitize } from "../../lib/sanitize.js";
import { alertOf, hasAllOwnOpen, rememberAlert } from "../alerts.js";
import { DISCONNECTED, hasCode, ProtocolError } from "../connection.js";
import { adminTabOf, isDeliveryPage } from "../names.js";
import { describeOutcome } from "../responses.js";
import { spanOf } from "../uptime.js";
import { AlertListController, fetchAlertPages } from "./alert-list.js";

/** @typedef {Omit<PageEvent, "key" | "more">} Page */
/**
 * The last reply to a list command.
 * @template T
 * @typedef {object} Listing
 * @property {T[]} items
 * @property {boolean} isLoaded
 * @property {boolean} isTruncated
 * @property {number} [total] The number of items in the hub, if it counts them.
 * @property {boolean} [isRestricted] Whether there may be items that the user cannot read.
 * @property {string} [error] Why the last request failed. Only the list's own page displays it.
 */
/**
 * @typedef {object} DeliveryData
 * @property {Map<number, KnownAlert>} alerts By ID: the unresolved alerts, and those on display.
 * @property {Listing<AlertInfo>} unresolved The first page: the user's own and the most urgent.
 * @property {number | null} ownOpenCount The number of the user's open alerts, if that page lacks some.
 * @property {Listing<AlertInfo>} own The user's alerts on the page Alerts.
 * @property {Listing<AlertInfo>} others Other people's alerts on that page.
 * @property {{ alertId: number, text: string } | null} note What the user has typed on an alert's
 *   page. It is sent with their next change of that alert, whichever button makes it.
 * @property {Listing<AlertInfo>} selected The alert in the URL, with its deliveries.
 * @property {Listing<SilenceInfo>} silences
 * @property {Listing<MonitorInfo>} monitors
 * @property {Listing<RouteInfo>} routes
 * @property {Listing<PolicyInfo>} policies
 * @property {Listing<CoverageProblem>} problems
 * @property {Listing<RotationInfo>} onCall The rotations, with who is on call and who is next.
 * @property {Listing<RotationInfo>} rotations With their shifts in the next two weeks.
 * @property {Listing<ContactInfo>} contacts The user's own.
 * @property {number} contactsCurrentAt When `contacts` was last known to be current, in Unix milliseconds.
 * @property {Listing<ContactInfo>} othersContacts For an admin: those of the person in the URL, or
 *   else everybody's.
 * @property {string[]} contactKinds The kinds of contact method that are set up on this hub.
 * @property {Page[]} pages The pages of the user whose alerts are still open, worst first. One
 *   that another has only counted lacks its channel until the next reload.
 * @property {Outcome | null} outcome What the user's last response has done, unless that is obvious.
 */

/** The time between reloads of a page that keeps changing. */
const PAGE_INTERVAL_MS = 3000;
/** Other pages need only the numbers in the sidebar, and the silences. */
const SIDEBAR_INTERVAL_MS = 30_000;
/** `oncall` computes a two-week forecast, which is expensive on a large hub. */
const COVERAGE_INTERVAL_MS = 600_000;
/** Alert messages that arrive within this time cause one refresh. */
const MESSAGE_REFRESH_DELAY_MS = 1000;

/** How long the outcome of a response is displayed, if all went as expected. */
const OUTCOME_DURATION_MS = 8000;

/** The number of alerts that one command changes. The progress is shown after each. */
const BATCH_ALERTS = 50;
/** The longest pause for the hub's rate limit that a response accepts. */
const MAX_RATE_LIMIT_PAUSE_MS = 60_000;

/** How many pages a reload checks, with one request each. */
const MAX_PAGE_CHECKS = 20;

const DUTY_PAGES = ["oncall", "policy", "rotation", "contacts"];

/** @param {Store["state"]} state */
const showsPeople = ({ page, query }) => page === "admin" && adminTabOf(query) === "people";

const emptyListing = () => ({ items: [], isLoaded: false, isTruncated: false });

/**
 * @param {AlertInfo} alert
 * @returns {Page}
 */
const pageOf = ({ id, channel, title, text, priority, question }) => ({
  alert_id: id,
  channel,
  summary: question && title ? `${title}: ${text}` : title || text,
  priority,
  choices: question?.choices,
});

/**
 * @param {Page} a
 * @param {Page} b
 */
const worstFirst = (a, b) => b.priority - a.priority;

/** @returns {DeliveryData} */
export const createDeliveryData = () => ({
  alerts: new Map(),
  unresolved: emptyListing(),
  ownOpenCount: null,
  own: emptyListing(),
  others: emptyListing(),
  note: null,
  selected: emptyListing(),
  silences: emptyListing(),
  monitors: emptyListing(),
  routes: emptyListing(),
  policies: emptyListing(),
  problems: emptyListing(),
  onCall: emptyListing(),
  rotations: emptyListing(),
  contacts: emptyListing(),
  contactsCurrentAt: 0,
  othersContacts: emptyListing(),
  contactKinds: [],
  pages: [],
  outcome: null,
});

export class DeliveryController {
  #store;
  #connection;
  /** @type {number | undefined} */
  #messageTimer;
  /** @type {string | undefined} The account that the lists were fetched for. */
  #account;
  /** Whether the lists that only the sidebar needs may have changed. */
  #isSidebarStale = true;
  /** When the problems of coverage are due again, in Unix milliseconds. */
  #coverageDueAt = 0;
  /** @type {Map<number, KnownAlert>} The alerts whose messages are on display, by ID. */
  #watched = new Map();
  /** @type {Set<number>} The watched alerts that have yet to be looked up. */
  #stale = new Set();
  #isLookingUp = false;
  /** The number of bulk actions in progress. A reload for each change would hold them up. */
  #bulkActions = 0;
  /** The latest reload that a message has caused. */
  #messageRefresh = Promise.resolve();

  /**
   * @param {Store} store
   * @param {Connection} connection
   */
  constructor(store, connection) {
    this.#store = store;
    this.#connection = connection;
    this.list = new AlertListController(store, connection);
    store.on("paged", (page) => this.#addPage(page));
    store.on("silencesChanged", () => this.#refreshSoon());
  }

  /** @param {Changes} changes */
  start(changes) {
    const { state } = this.#store;
    changes.watch({
      kinds: ["alerts"],
      intervalMs: SIDEBAR_INTERVAL_MS,
      reload: async () => {
        await this.#loadAlerts();
        this.#store.emit("change");
      },
    });
    changes.watch({
      kinds: ["monitors", "paging", "accounts"],
      intervalMs: SIDEBAR_INTERVAL_MS,
      reload: () => {
        this.#isSidebarStale = true;
        return this.refresh();
      },
    });
    // The forecast moves with time, which nothing announces.
    setInterval(() => {
      if (Date.now() >= this.#coverageDueAt) this.refresh();
    }, SIDEBAR_INTERVAL_MS);
    this.#store.on("change", () => {
      const { delivery, connection } = state;
      const isWatching = !document.hidden && connection.isOnline && !delivery.contacts.error;
      if (isWatching && delivery.contactsCurrentAt) delivery.contactsCurrentAt = Date.now();
    });
    // No message announces the changes of an alert in a channel that the user has not joined.
    const showsDetails = () =>
      isDeliveryPage(state.page) || (!!state.search && this.#watched.size > 0);
    changes.watch({
      kinds: ["database"],
      intervalMs: PAGE_INTERVAL_MS,
      reload: () => this.refresh(),
      isNeeded: () => state.delivery.pages.length > 0 || (!document.hidden && showsDetails()),
    });
  }

  /** Fetches the data for a new connection, which may belong to another account. */
  handleReady() {
    const { state } = this.#store;
    if (state.user.account !== this.#account) state.delivery = createDeliveryData();
    this.#account = state.user.account;
    this.list.invalidate();
    this.refresh({ isComplete: true });
    // The next connection tries again, and an alert that repeats pages again.
    this.#restorePages().catch(() => {});
  }

  /** Fetches the data for a new URL. */
  handleRoute() {
    const { state } = this.#store;
    state.delivery.selected = emptyListing();
    if (state.delivery.note?.alertId !== state.alertsView.id) state.delivery.note = null;
    state.delivery.othersContacts = emptyListing();
    // An editor must not start from an outdated record.
    if (state.page === "policy") state.delivery.policies = emptyListing();
    if (state.page === "rotation") state.delivery.rotations = emptyListing();
    if (DUTY_PAGES.includes(state.page) || showsPeople(state)) this.#coverageDueAt = 0;
    if (isDeliveryPage(state.page)) this.refresh();
  }

  /** @param {HubEvent} event */
  handleEvent(event) {
    if (event.event !== "message" || !event.headers?.alert) return;
    const alert = alertOf({ channel: event.channel, headers: sanitize(event).headers });
    if (!alert) return;
    rememberAlert(this.#store.state.delivery.alerts, alert);
    this.#lookUp([alert.id]);
    this.#refreshSoon();
  }

  /**
   * Keeps the state of these alerts up to date, instead of those of the previous call.
   * @param {KnownAlert[]} alerts
   */
  watchAlerts(alerts) {
    const added = alerts.filter(({ id }) => !this.#watched.has(id));
    this.#watched = new Map(alerts.map((alert) => [alert.id, alert]));
    this.#lookUp(added.map(({ id }) => id));
  }

  /**
   * Fetches the watched alerts among `ids`, one at a time and newest first.
   * @param {number[]} ids
   */
  async #lookUp(ids) {
    for (const id of ids) this.#stale.add(id);
    if (this.#isLookingUp) return;
    this.#isLookingUp = true;
    try {
      while (this.#stale.size) {
        const id = Math.max(...this.#stale);
        this.#stale.delete(id);
        const { alerts } = this.#store.state.delivery;
        const watched = this.#watched.get(id);
        if (!watched || alerts.get(id)?.resolved_at) continue;
        if (!(await this.fetchAlert(id))) rememberAlert(alerts, { ...watched, state: "resolved" });
        this.#store.emit("change");
      }
    } catch {
      // The next reload tries again.
    } finally {
      this.#isLookingUp = false;
    }
  }

  dismissPages() {
    this.#store.state.delivery.pages = [];
    this.#store.emit("change");
  }

  dismissOutcome() {
    this.#store.state.delivery.outcome = null;
    this.#store.emit("change");
  }

  /** @param {Page} page */
  #addPage(page) {
    const { delivery } = this.#store.state;
    const others = delivery.pages.filter(({ alert_id }) => alert_id !== page.alert_id);
    const known = new Set(others.map(({ alert_id }) => alert_id));
    const counted = (page.more_ids ?? [])
      .filter((id) => !known.has(id))
      .map((id) => ({ alert_id: id, channel: "", summary: "Loading…", priority: 0 }));
    delivery.pages = [...others, page, ...counted].sort(worstFirst).slice(0, MAX_ALERTS);
    this.#refreshSoon();
  }

  /** Finds the open alerts that paged the user before this connection. */
  async #restorePages() {
    const { state } = this.#store;
    const { account } = state.user;
    if (!account) return;
    const { alerts } = await fetchAlertPages(this.#connection, { state: "open", paged: true });
    if (state.user.account !== account) return;
    const restored = new Set(alerts.map(({ id }) => id));
    const newer = state.delivery.pages.filter(({ alert_id }) => !restored.has(alert_id));
    state.delivery.pages = [...alerts.map(pageOf), ...newer].sort(worstFirst);
    this.#store.emit("change");
  }

  #refreshSoon() {
    this.#messageTimer ??= setTimeout(async () => {
      // In a storm, a reload can take longer than the delay.
      await this.#messageRefresh;
      this.#messageTimer = undefined;
      if (!this.#bulkActions) this.#messageRefresh = this.refresh();
    }, MESSAGE_REFRESH_DELAY_MS);
  }

  /**
   * Reloads the lists. A hidden tab skips this, unless its title shows a page.
   * @param {{ isComplete?: boolean }} options Whether to include the sidebar's lists.
   */
  async refresh({ isComplete = false } = {}) {
    const { state } = this.#store;
    if (isComplete) {
      this.#isSidebarStale = true;
      this.#coverageDueAt = 0;
    }
    if ((document.hidden && !state.delivery.pages.length) || !state.connection.isOnline) return;
    await Promise.all(this.#fetchForPage());
    this.#store.emit("change");
  }

  /**
   * Acknowledges or resolves exactly these occurrences, and displays the outcome. If there are
   * several, one that fails does not stop the others.
   * @param {"ack" | "resolve"} action
   * @param {readonly Readonly<Pick<AlertInfo, "id" | "channel">>[]} alerts
   * @param {object} options
   * @param {string} [options.duration] The time after which an acknowledged alert reopens, such as `2h`.
   * @param {boolean} [options.isBulk] Whether the outcome says which alerts are left.
   */
  async respond(action, alerts, { duration, isBulk = alerts.length > 1 } = {}) {
    const { state } = this.#store;
    const replies = [];
    const errors = [];
    if (isBulk) this.#bulkActions++;
    try {
      for (const [index, { id, channel: known }] of alerts.entries()) {
        // An earlier command has covered this alert.
        if (index < replies.length + errors.length) continue;
        if (index >= BATCH_ALERTS) this.#showProgress(index, alerts.length);
        const others = alerts.slice(index + 1, index + BATCH_ALERTS);
        // A note that the user has typed is for one alert only.
        const isAlone = others.length === 0 || state.delivery.note?.text.trim();
        const more_ids = isAlone ? undefined : others.map((other) => other.id);
        try {
          const channel = known || (await this.fetchAlert(id))?.channel;
          if (!channel) throw new Error("There is no such alert.");
          const args = { action, channel, alert_id: id, for: duration, more_ids };
          const reply = await this.changeAlert(args);
          replies.push(reply, ...(reply.more ?? []));
        } catch (error) {
          if (alerts.length === 1) throw error;
          errors.push(errorMessage(error));
        }
      }
    } finally {
      if (isBulk) this.#bulkActions--;
    }

    if (isBulk) this.list.shrink();
    const left = isBulk ? await this.#countLeft(action).catch(() => undefined) : undefined;
    const outcome = describeOutcome(state, action, replies, errors, left);
    const isObvious = outcome.isExpected && !isBulk;
    this.#showOutcome(isObvious ? null : outcome);
  }

  /**
   * @param {number} done
   * @param {number} total
   */
  #showProgress(done, total) {
    const text = `Working: ${formatNumber(done)} of ${formatNumber(total)} alerts. Keep this page open.`;
    this.#store.state.delivery.outcome = { text, isExpected: false, successors: [] };
  }

  /**
   * Counts the alerts that an action could still change.
   * @param {"ack" | "resolve"} action
   */
  async #countLeft(action) {
    const state = action === "ack" ? "open" : "unresolved";
    return { own: await this.#count(state, true), others: await this.#count(state, false) };
  }

  /**
   * @param {"open" | "unresolved"} state
   * @param {boolean} mine
   */
  async #count(state, mine) {
    return (await this.#connection.request("alerts", { state, mine, limit: 1 })).total;
  }

  /**
   * Starts the next step of an alert's policy, and says so.
   * @param {Readonly<Pick<AlertInfo, "id" | "channel">>} alert
   */
  async escalate({ id, channel }) {
    await this.changeAlert({ action: "escalate", channel, alert_id: id });
    const text = "The next step is being paged. The alert is open until somebody acknowledges it.";
    this.#showOutcome({ text, isExpected: true, successors: [] });
  }

  /**
   * Records what the user has typed as a note on an alert.
   * @param {number} alertId
   * @param {string} text
   */
  typeNote(alertId, text) {
    this.#store.state.delivery.note = { alertId, text };
  }

  /**
   * Adds the typed note to an alert, and changes nothing else.
   * @param {Readonly<Pick<AlertInfo, "id" | "channel">>} alert
   */
  async addNote({ id, channel }) {
    if (!this.#store.state.delivery.note?.text.trim()) return;
    await this.changeAlert({ action: "note", channel, alert_id: id });
    this.refresh();
  }

  /** @param {Outcome | null} outcome */
  #showOutcome(outcome) {
    const { delivery } = this.#store.state;
    delivery.outcome = outcome;
    if (outcome?.isExpected) {
      setTimeout(() => delivery.outcome === outcome && this.dismissOutcome(), OUTCOME_DURATION_MS);
    }
    this.#store.emit("change");
    this.refresh();
  }

  /**
   * Changes an alert, and adds the note that has been typed for it.
   * @param {AlertArgs} args
   */
  async changeAlert(args) {
    const { delivery } = this.#store.state;
    const typed = delivery.note?.alertId === args.alert_id ? delivery.note : null;
    const reply = await this.#sendChange({ ...args, note: typed?.text.trim() || undefined });
    if (delivery.note === typed) delivery.note = null;
    for (const { alert } of [reply, ...(reply.more ?? [])]) rememberAlert(delivery.alerts, alert);
    this.#refreshSoon();
    this.#store.emit("change");
    return reply;
  }

  /**
   * Answers a question, and records its new state.
   * @param {number} id
   * @param {string} choice
   */
  async answer(id, choice) {
    const { delivery } = this.#store.state;
    const { alert } = await this.#execute("answer", { alert_id: String(id), choice });
    rememberAlert(delivery.alerts, alert);
    delivery.pages = delivery.pages.filter((page) => page.alert_id !== id);
    this.#store.emit("change");
  }

  /**
   * Runs `alert`. If the hub's rate limit rejects it, waits as long as the hub asks, and tries again.
   * @param {AlertArgs} args
   */
  async #sendChange(args) {
    const deadline = Date.now() + MAX_RATE_LIMIT_PAUSE_MS;
    while (true) {
      try {
        return await this.#connection.request("alert", args);
      } catch (error) {
        const isLimited = error instanceof ProtocolError && error.code === "rate-limited";
        const pauseMs = isLimited ? error.retryMs : undefined;
        if (pauseMs === undefined || Date.now() + pauseMs > deadline) throw error;
        await new Promise((resolve) => setTimeout(resolve, pauseMs));
      }
    }
  }

  /**
   * Returns an alert with its whole text and its deliveries.
   * @param {number} id
   */
  async fetchAlert(id) {
    return (await this.fetchAlerts({ alert_id: id })).alerts[0];
  }

  /**
   * Lists one page of alerts, by default of the unresolved ones, and records their state.
   * @param {Commands["alerts"]["args"]} [filter]
   */
  async fetchAlerts(filter) {
    const { alerts } = this.#store.state.delivery;
    const reply = await this.#connection.request("alerts", filter);
    for (const alert of reply.alerts) rememberAlert(alerts, alert);
    return reply;
  }

  /** Lists all open alerts, however many pages they fill. */
  fetchOpenAlerts() {
    return fetchAlertPages(this.#connection, { state: "open" });
  }

  /**
   * Returns the unresolved alerts of a channel, and then its newest resolved ones.
   * @param {string} channel
   */
  async fetchAlertsOf(channel) {
    return (await this.#connection.request("alerts", { match: channel, state: "all" })).alerts;
  }

  /**
   * Returns the report of a period, whose days are those of the browser's time zone.
   * @param {ReportArgs} period
   */
  fetchReport(period) {
    return this.#connection.request("report", period);
  }

  /** @param {SilenceArgs} silence */
  async addSilence(silence) {
    await this.#execute("silence", silence);
  }

  /** @param {Readonly<SilenceInfo>} silence */
  async liftSilence({ channel, by, since, hours, tz }) {
    const from = !hours && Date.parse(since) > Date.now() ? since : undefined;
    await this.#execute("silence", { channel, by, from, hours, tz, for: "off" });
  }

  /** @param {MonitorArgs} monitor */
  addMonitor(monitor) {
    return this.#execute("monitor", { ...monitor, action: "add" });
  }

  /**
   * Changes some options of a monitor, which keeps the others.
   * @param {string} channel
   * @param {MonitorArgs} changes An option that is `undefined` or an empty list is removed.
   */
  changeMonitor(channel, changes) {
    const options = Object.entries(changes).map(([name, value]) => {
      const isRemoved = value === undefined || (Array.isArray(value) && !value.length);
      return [name, isRemoved ? "off" : value];
    });
    return this.addMonitor({ ...Object.fromEntries(options), channel });
  }

  /**
   * @param {string} match A channel, a pattern or an MQTT topic.
   * @param {string} [span] The period of the uptimes.
   */
  async fetchMonitors(match, span) {
    return (await this.#connection.request("monitors", { match, span })).monitors;
  }

  /**
   * Returns the monitor of a channel or pattern, with its latest runs or all of its devices.
   * @param {string} channel
   * @param {string} [span] The period of the uptimes.
   */
  async fetchMonitor(channel, span) {
    return (await this.fetchMonitors(channel, span)).find((monitor) => monitor.channel === channel);
  }

  /**
   * Returns the verdict that a monitor would have, without adding it. A probe checks its address.
   * @param {MonitorArgs} monitor
   */
  tryMonitor(monitor) {
    return this.#connection.request("monitor", {
      ...monitor,
      action: "add",
      replace: true,
      dry_run: true,
    });
  }

  /**
   * Drops a device from the patterns that cover it, until its next reading.
   * @param {string} channel
   */
  async forgetDevice(channel) {
    await this.#execute("monitor", { action: "forget", channel });
  }

  /**
   * Replaces the ping URL of a monitor, and returns the new one.
   * @param {string} channel
   */
  async regeneratePingUrl(channel) {
    return (await this.#execute("monitor", { action: "regenerate", channel })).ping_url ?? "";
  }

  /** @param {string} channel */
  async deleteMonitor(channel) {
    await this.#execute("monitor", { action: "delete", channel });
  }

  /** @param {number} id */
  async fetchRoute(id) {
    return (await this.#connection.request("routes")).routes.find((route) => route.id === id);
  }

  /**
   * Returns the route from this source to this target, if there is one. The list cannot tell, because
   * its targets are masked.
   * @param {RouteArgs} args
   */
  async findRoute(args) {
    const reply = await this.#connection.request("route", {
      ...args,
      action: "add",
      dry_run: true,
    });
    return reply.created ? undefined : reply.route;
  }

  /**
   * Adds a route, or changes the one with this `id`.
   * @param {RouteArgs} route
   * @param {number} [id]
   */
  saveRoute(route, id) {
    return this.#execute("route", { ...route, action: id ? "set" : "add", route_id: id });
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
   * Sends a route's waiting deliveries now, and resumes it if it has ended.
   * @param {number} id
   */
  async retryRoute(id) {
    await this.#execute("route", { action: "retry", route_id: id });
  }

  /**
   * Runs a command and refreshes the lists.
   * @type {Request}
   */
  #execute = async (op, args) => {
    const result = await this.#connection.request(op, args);
    this.refresh();
    return result;
  };

  /** Requests the lists that the current page displays, and those of the sidebar if they are due. */
  #fetchForPage() {
    const { page, alertsView, query, delivery, user, isAdmin } = this.#store.state;
    const { request } = this.#connection;
    const isDue = this.#isSidebarStale;
    this.#isSidebarStale = false;
    const listsPeople = showsPeople(this.#store.state);
    const showsDuty = DUTY_PAGES.includes(page) || listsPeople;

    const requests = [this.#loadAlerts(), load(delivery.silences, "silences", request("silences"))];
    if (page === "alerts" && alertsView.id) {
      const reply = this.fetchAlerts({ alert_id: alertsView.id });
      requests.push(load(delivery.selected, "alerts", reply));
    } else if (page === "alerts" && !("report" in query)) {
      requests.push(this.list.load());
    } else if (query.admin === "routes" && isAdmin) {
      requests.push(load(delivery.routes, "routes", request("routes")));
    }
    if (isDue || page === "monitors" || page === "setup") {
      const reply = request("monitors", { span: spanOf(query) });
      requests.push(load(delivery.monitors, "monitors", reply));
    }
    const needsRetry = isDue && delivery.problems.error;
    if (page === "oncall" || needsRetry || Date.now() >= this.#coverageDueAt) {
      this.#coverageDueAt = Date.now() + COVERAGE_INTERVAL_MS;
      const reply = request("oncall");
      requests.push(
        load(delivery.policies, "policies", reply),
        load(delivery.problems, "problems", reply),
        load(delivery.onCall, "rotations", reply),
      );
    }
    if (user.account && (isDue || showsDuty || page === "setup")) {
      requests.push(this.#fetchContacts(user.account));
    }
    if (showsDuty) requests.push(load(delivery.rotations, "rotations", request("rotations")));
    if (isAdmin && (page === "policy" || page === "rotation" || listsPeople || query.person)) {
      const reply = request("contacts", { person: query.person });
      requests.push(load(delivery.othersContacts, "contacts", reply));
    }
    return requests;
  }

  /** Fetches the unresolved alerts, and ends the pages that no longer need an acknowledgment. */
  async #loadAlerts() {
    const { delivery } = this.#store.state;
    /** @type {Set<Page>} */
    const ended = new Set();
    /**
     * @param {Page} page
     * @param {AlertInfo | undefined} alert
     */
    const updatePage = (page, alert) => {
      if (alert?.state === "open") Object.assign(page, pageOf(alert));
      else ended.add(page);
    };
    // The list may be truncated, so the alerts of the worst pages are looked up one by one.
    const unchecked = delivery.pages.slice(MAX_PAGE_CHECKS);
    const checks = delivery.pages.slice(0, MAX_PAGE_CHECKS).map(async (page) => {
      const reply = await this.fetchAlerts({ alert_id: page.alert_id }).catch(() => null);
      if (reply) updatePage(page, reply.alerts[0]);
    });
    const knownBefore = [...delivery.alerts.keys()];
    const pendingList = this.fetchAlerts();
    await Promise.all([load(delivery.unresolved, "alerts", pendingList), ...checks]);

    const list = await pendingList.catch(() => null);
    delivery.pages = delivery.pages.filter((page) => !ended.has(page));
    if (!list) return;
    const listed = new Map(list.alerts.map((alert) => [alert.id, alert]));
    for (const id of knownBefore) {
      if (!listed.has(id) && !this.#watched.has(id)) delivery.alerts.delete(id);
    }
    /** @param {number} id */
    const mayHaveChanged = (id) => !listed.has(id) && delivery.alerts.get(id)?.state !== "resolved";
    this.#lookUp([...this.#watched.keys()].filter(mayHaveChanged));

    // An alert that has paged the user is theirs.
    const isComplete = hasAllOwnOpen(list);
    for (const page of unchecked) {
      const alert = listed.get(page.alert_id);
      if (alert || isComplete) updatePage(page, alert);
    }
    delivery.pages = delivery.pages.filter((page) => !ended.has(page));
    delivery.ownOpenCount = isComplete
      ? null
      : await this.#count("open", true).catch(() => delivery.ownOpenCount);
  }

  /** @param {string} person The user's account. */
  async #fetchContacts(person) {
    const { delivery } = this.#store.state;
    const reply = this.#connection.request("contacts", { person });
    await load(delivery.contacts, "contacts", reply);
    const { contacts, available } = (await reply.catch(() => null)) ?? {};
    if (!contacts || !available) return;
    delivery.contactsCurrentAt = Date.now();
    delivery.contactKinds = available;
    this.#store.emit("contactsLoaded", contacts);
  }
}

/**
 * Stores the reply to a list command in `listing`. After an error, the previous items remain.
 * @template T
 * @template {string} Key
 * @param {Listing<T>} listing
 * @param {Key} key The reply's field that contains the items.
 * @param {Promise<Record<NoInfer<Key>, T[]> & { truncated?: boolean, restricted?: boolean }>} pendingReply
 */
async function load(listing, key, pendingReply) {
  try {
    const reply = await pendingReply;
    listing.items = reply[key];
    listing.isLoaded = true;
    listing.isTruncated = reply.truncated ?? false;
    listing.isRestricted = reply.restricted ?? false;
    listing.error = undefined;
  } catch (error) {
    if (!hasCode(error, DISCONNECTED)) listing.error = errorMessage(error);
  }
}
