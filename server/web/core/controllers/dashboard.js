// Polls the hub while the dashboard is open, derives rates from its counters, and runs admin
// commands.

/** @import { Connection } from "../connection.js" */
/** @import { AccessArgs, AccessInfo, AccountArgs, ChannelInfo } from "../protocol.js" */
/** @import { ClientInfo, Request, Rule, ServerInfo, TokenArgs } from "../protocol.js" */
/** @import { InviteArgs, InviteInfo } from "../protocol.js" */
/** @import { Store } from "../store.js" */

import { createTokenWithPassword } from "../http.js";
import { invitationUrl } from "../names.js";

/**
 * Rates are in messages per second. Each history has one sample per poll.
 * @typedef {object} DashboardData
 * @property {(ServerInfo & { loadHistory: number[] })[]} servers
 * @property {(ChannelInfo & { rate: number, rateHistory: number[] })[]} channels
 * @property {ClientInfo[]} clients
 * @property {ClientInfo[]} closedClients
 * @property {Partial<AccessInfo> | null} access `null` if the user is not permitted to list it.
 * @property {InviteInfo[] | null} invites `null` if the user cannot invite.
 * @property {number | null} outboundRate The delivery rate of the connected server, not of the
 *   cluster. Null if the hub withholds it.
 * @property {string} paging `ok`, or the reason why the hub cannot page.
 */

const MIN_POLL_INTERVAL_MS = 2000;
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

export class DashboardController {
  #store;
  #connection;
  #pollTimer = 0;
  /** @type {Map<string, Series>} */
  #series = new Map();
  /** @type {Map<string, number> | undefined} Each channel's rank at the first poll. */
  #channelRanks;

  /**
   * @param {Store} store
   * @param {Connection} connection
   */
  constructor(store, connection) {
    this.#store = store;
    this.#connection = connection;
  }

  /** Polls now, and then periodically for as long as the dashboard is open. */
  async refresh() {
    const { state } = this.#store;
    const { request } = this.#connection;
    const start = performance.now();
    const [servers, stats, clients, closed, channels, access, invites] = await Promise.all([
      request("servers").catch(() => null),
      request("stats").catch(() => null),
      request("clients", { limit: MAX_CLIENTS }).catch(() => null),
      request("clients", { state: "closed", limit: MAX_CLIENTS }).catch(() => null),
      request("channels").catch(() => null),
      request("access").catch(() => null),
      state.isAdmin ? request("invites").catch(() => null) : null,
    ]);

    if (servers && stats) {
      const now = performance.now();
      state.dashboard = {
        servers: this.#sampleServers(servers.servers),
        channels: this.#sampleChannels(channels?.channels ?? [], now),
        clients: clients?.clients ?? [],
        closedClients: closed?.clients ?? [],
        access,
        invites: invites?.invites ?? null,
        paging: stats.paging,
        outboundRate: stats.redacted
          ? null
          : this.#seriesFor("outbound").addRate(stats.messages_out, now),
      };
      this.#store.emit("dashboardUpdated");
      this.#store.notify();
    }

    clearTimeout(this.#pollTimer);
    if (state.page !== "dashboard") return;
    const interval = Math.max(
      MIN_POLL_INTERVAL_MS,
      (performance.now() - start) * POLL_DURATION_MULTIPLIER,
    );
    this.#pollTimer = setTimeout(() => this.refresh(), interval);
  }

  /** Drains the server that the client is connected to. */
  async drain() {
    await this.#execute("drain");
  }

  /** @param {string} name */
  async kick(name) {
    await this.#execute("kick", { name });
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
  async updateAccount(account) {
    await this.#execute("account", { ...account, action: "change" });
  }

  /** @param {string} name */
  async deleteAccount(name) {
    await this.#execute("account", { name, action: "delete" });
  }

  /**
   * Creates a token and returns its secret and expiry.
   * @param {TokenArgs} args
   * @param {string} [password] The user's own password. Without it, the new token cannot outlive
   *   the current login.
   */
  async createToken(args, password) {
    const { account } = this.#store.state.user;
    const created =
      account && password
        ? await createTokenWithPassword(args, account, password)
        : await this.#connection.request("token", { ...args, action: "create" });
    this.refresh();
    return created;
  }

  /** @param {string} id */
  async revokeToken(id) {
    await this.#execute("token", { of: id, action: "delete" });
  }

  /**
   * Creates an invitation. Returns its link and, unless that fails, the rows of the link's QR code.
   * @param {InviteArgs} args
   */
  async createInvite(args) {
    const invite = await this.#execute("invite", { ...args, action: "create" });
    const url = invitationUrl(invite);
    const code = await this.#connection.request("qr", { text: url }).catch(() => null);
    return { url, qrRows: code?.rows };
  }

  /** @param {string} id */
  async deleteInvite(id) {
    await this.#execute("invite", { label: id, action: "delete" });
  }

  /** @param {Partial<Rule>} rule */
  async setRule(rule) {
    await this.#execute("allow", rule);
  }

  /** @param {Readonly<Rule>} rule */
  async deleteRule({ who, subject }) {
    await this.#execute("allow", { who, subject, access: "default" });
  }

  /**
   * Evaluates the ACL for an account, permission and channel.
   * @param {Required<AccessArgs>} args
   */
  async checkAccess(args) {
    const { allowed = false, reason = "" } = await this.#connection.request("access", args);
    return { isAllowed: allowed, reason };
  }

  /**
   * Runs a command and refreshes the dashboard.
   * @type {Request}
   */
  #execute = async (op, args) => {
    const result = await this.#connection.request(op, args);
    this.refresh();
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
