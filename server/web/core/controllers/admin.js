// Loads the data of the admin area, derives rates from its counters, and runs the commands
// for accounts, tokens, rules, bans and servers.

/** @import { Changes } from "../changes.js" */
/** @import { Connection } from "../connection.js" */
/** @import { AccessArgs, AccessReply, AccountArgs, BanArgs, ChannelInfo } from "../protocol.js" */
/** @import { Request } from "../events.js" */
/** @import { AllowArgs, ClientInfo, ServerInfo, TokenArgs } from "../protocol.js" */
/** @import { Store } from "../store.js" */
/** @import { DeliveryController } from "./delivery.js" */
/** @import { PeopleController } from "./people.js" */

import { errorMessage } from "../../lib/format.js";
import { DISCONNECTED, hasCode } from "../connection.js";
import { adminTabOf } from "../names.js";
import { isOwnAccount } from "../people.js";

/**
 * Rates are in messages per second. Each history has one sample per poll.
 * @typedef {object} Load
 * @property {(ServerInfo & { loadHistory: number[] })[]} servers
 * @property {(ChannelInfo & { rate: number, rateHistory: number[] })[]} channels
 * @property {ClientInfo[]} clients
 * @property {ClientInfo[]} closedClients
 * @property {number | null} outboundRate The delivery rate of the connected server, not of the
 *   cluster. Null if the hub withholds it.
 * @property {string} paging `ok`, or the reason why the hub cannot page.
 */
/** @typedef {{ isLoaded: boolean, error?: string }} Progress `error` is that of the last poll. */
/** @typedef {{ access: Required<AccessReply> & Progress, load: Load & Progress }} AdminData */

/** @returns {AdminData} */
export const createAdminData = () => ({
  access: { accounts: [], tokens: [], rules: [], bans: [], isLoaded: false },
  load: {
    servers: [],
    channels: [],
    clients: [],
    closedClients: [],
    outboundRate: null,
    paging: "ok",
    isLoaded: false,
  },
});

const LOAD_POLL_INTERVAL_MS = 2000;
/**
 * The poll interval is at least this multiple of the last poll's duration, which limits the load on
 * a busy hub.
 */
const POLL_DURATION_MULTIPLIER = 20;
const MAX_SAMPLES = 360;
const MAX_CLIENTS = 1000;

/** The recent samples of one metric. */
class Series {
  /** @type {number[]} */
  samples = [];
  /** @type {{ total: number, time: number } | undefined} */
  #previous;

  /** @param {number} value */
  add(value) {
    this.samples.push(value);
    if (this.samples.length > MAX_SAMPLES) this.samples.shift();
  }

  /**
   * Adds and returns a counter's increase per second. The first call only sets the baseline.
   * @param {number} total
   * @param {number} time In milliseconds.
   */
  addRate(total, time) {
    const previous = this.#previous;
    this.#previous = { total, time };
    if (!previous) return 0;
    const rate = Math.max(0, ((total - previous.total) * 1000) / (time - previous.time));
    this.add(rate);
    return rate;
  }
}

export class AdminController {
  #store;
  #connection;
  #controllers;
  #pollTimer = 0;
  /** @type {Map<string, Series>} */
  #series = new Map();
  /** @type {Map<string, number> | undefined} Each channel's rank at the first poll. */
  #channelRanks;

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {{ delivery: DeliveryController, people: PeopleController }} controllers
   */
  constructor(store, connection, controllers) {
    this.#store = store;
    this.#connection = connection;
    this.#controllers = controllers;
    store.on("route", () => {
      // The charts start anew with each visit.
      store.state.admin.load = createAdminData().load;
      this.#series.clear();
      this.refresh();
    });
    store.on("accountChanged", () => {
      store.state.admin = createAdminData();
    });
  }

  /** @param {Changes} changes */
  start(changes) {
    const { state } = this.#store;
    changes.watch({
      kinds: ["database", "clients"],
      intervalMs: 10_000,
      reload: () => this.refresh(),
      isNeeded: () =>
        !document.hidden && state.page === "admin" && adminTabOf(state.query) !== "servers",
    });
  }

  /** Reloads the open tab. The charts of the servers' load keep taking samples. */
  async refresh() {
    const { state } = this.#store;
    const tab = state.page === "admin" && adminTabOf(state.query);
    const showsLoad = tab === "servers";
    if (!state.connection.isOnline || !(showsLoad || tab === "people" || tab === "tokens")) return;

    const start = performance.now();
    const data = showsLoad ? state.admin.load : state.admin.access;
    try {
      const fresh = await (showsLoad ? this.#fetchLoad() : this.#fetchAccess());
      Object.assign(data, fresh, { isLoaded: true, error: undefined });
    } catch (error) {
      if (!hasCode(error, DISCONNECTED)) data.error = errorMessage(error);
    }
    this.#store.emit("change");

    if (!showsLoad) return;
    const interval = Math.max(
      LOAD_POLL_INTERVAL_MS,
      (performance.now() - start) * POLL_DURATION_MULTIPLIER,
    );
    clearTimeout(this.#pollTimer);
    this.#pollTimer = setTimeout(() => this.refresh(), interval);
  }

  async #fetchAccess() {
    const { state } = this.#store;
    const [access] = await Promise.all([
      this.#connection.request("access"),
      this.#controllers.people.refresh(),
    ]);
    const own = access.accounts?.find(({ name }) => isOwnAccount(state, name));
    if (own) state.isAdmin = own.role === "admin";
    return { bans: [], ...access };
  }

  /** @returns {Promise<Load>} */
  async #fetchLoad() {
    const { request } = this.#connection;
    const [{ servers }, stats, { clients }, closed, { channels }] = await Promise.all([
      request("servers"),
      request("stats"),
      request("clients", { limit: MAX_CLIENTS }),
      request("clients", { state: "closed", limit: MAX_CLIENTS }).catch(() => null),
      request("channels"),
    ]);
    const now = performance.now();
    return {
      servers: this.#sampleServers(servers),
      channels: this.#sampleChannels(channels, now),
      clients,
      closedClients: closed?.clients ?? [],
      paging: stats.paging,
      outboundRate: stats.redacted
        ? null
        : this.#seriesFor("outbound").addRate(stats.messages_out, now),
    };
  }

  /** Drains the server that the client is connected to. */
  async drain() {
    await this.#execute("drain");
  }

  /** @param {string} name */
  async kick(name) {
    await this.#execute("kick", { name });
  }

  /** @param {BanArgs} args */
  ban(args) {
    return this.#execute("ban", args);
  }

  /** @param {string} nameOrAddress */
  async unban(nameOrAddress) {
    await this.#execute("unban", { target: nameOrAddress });
  }

  /** @param {AccountArgs} account */
  async addAccount(account) {
    await this.#execute("account", { ...account, action: "add" });
  }

  /** @param {AccountArgs} account */
  changeAccount(account) {
    return this.#execute("account", { ...account, action: "change" });
  }

  /** @param {AccountArgs} account */
  deleteAccount(account) {
    return this.#execute("account", { ...account, action: "delete" });
  }

  /**
   * @param {string} account
   * @param {string} name
   */
  async setDisplayName(account, name) {
    await this.#execute("profile", { account, display_name: name });
  }

  /**
   * Creates a token and returns its secret and expiry.
   * @param {TokenArgs} args
   */
  async createToken(args) {
    const created = await this.#connection.request("token", { ...args, action: "create" });
    this.refresh();
    return created;
  }

  /** @param {string} id */
  async revokeToken(id) {
    await this.#execute("token", { of: id, action: "delete" });
  }

  async endOtherSessions() {
    await this.#execute("token", { of: this.#store.state.user.account, action: "logout" });
  }

  /** @param {string} account Another person's. */
  async removeSecondFactor(account) {
    await this.#execute("totp", { account, action: "off" });
  }

  /** Returns the accounts and rules as the hub has them now. */
  fetchAccess() {
    return this.#connection.request("access");
  }

  /** @param {AllowArgs} rule */
  async setRule(rule) {
    await this.#execute("allow", rule);
  }

  /**
   * Evaluates the ACL for an account, permission and channel.
   * @param {AccessArgs} args
   */
  checkAccess(args) {
    return this.#connection.request("access", args);
  }

  /**
   * Runs a command. Unless it is a dry run, waits until the lists show its effect.
   * @type {Request}
   */
  #execute = async (op, args) => {
    const result = await this.#connection.request(op, args);
    if (args && "dry_run" in args && args.dry_run) return result;
    this.#controllers.delivery.refresh({ isComplete: true });
    await this.refresh();
    return result;
  };

  /** @param {string} metric */
  #seriesFor(metric) {
    const series = this.#series.get(metric) ?? new Series();
    this.#series.set(metric, series);
    return series;
  }

  /** @param {ServerInfo[]} servers */
  #sampleServers(servers) {
    return servers.map((server) => {
      const series = this.#seriesFor(`server ${server.name}`);
      series.add(server.load);
      return { ...server, loadHistory: series.samples };
    });
  }

  /**
   * Samples each channel's rate. The order is fixed at the first poll, busiest first, so that rows
   * do not move.
   * @param {ChannelInfo[]} channels
   * @param {number} now
   */
  #sampleChannels(channels, now) {
    this.#channelRanks ??= new Map(
      channels.toSorted((a, b) => b.messages - a.messages).map(({ name }, rank) => [name, rank]),
    );
    const ranks = this.#channelRanks;
    return channels
      .toSorted((a, b) => (ranks.get(a.name) ?? ranks.size) - (ranks.get(b.name) ?? ranks.size))
      .map((channel) => {
        const series = this.#seriesFor(`channel ${channel.name}`);
        const rate = series.addRate(channel.messages, now);
        return { ...channel, rate, rateHistory: series.samples };
      });
  }
}
