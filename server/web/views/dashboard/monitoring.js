// The dashboard's sections for servers, clients and channels.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { ServerInfo } from "../../core/protocol.js" */
/** @import { Data } from "./section.js" */

import { CLIENT_NAME, channelKey, isAnonymous, isBot, urlOf } from "../../core/names.js";
import { el, icon } from "../../lib/dom.js";
import { formatDuration, formatNumber, formatRounded, formatTime } from "../../lib/format.js";
import { ACTION_COLUMN, formatAge, Section } from "./section.js";
import { renderSparkline } from "./sparkline.js";

/** @typedef {Data["clients"][number]} Client */

const OVERLOAD_THRESHOLD = 0.8;
const MAX_LISTED_CHANNELS = 3;
const SLOW_CONSUMER = /^slow-consumer(: )?/;
/** @type {Record<string, string>} */
const ENCODING_LABELS = { json: "JSON", frame: "frames" };

/** @param {Readonly<ServerInfo>} server */
export const isUnhealthy = ({ load, state }) => load > OVERLOAD_THRESHOLD || state !== "alive";

export const warningIcon = () => icon("high", "Warning", "high");

/** @param {string} heading */
const numericColumn = (heading) => ({ heading, className: "numeric compact" });

/** @param {string} text */
const dimmed = (text) => el("span", { class: "dimmed" }, text);

/**
 * @param {Client} client
 * @param {Data} data
 */
function renderClientName(client, { servers }) {
  const name = el("span", { class: isBot(client) ? "bot" : "name" }, client.name);
  return el("span", {}, name, servers.length > 1 && dimmed(`@${client.server}`));
}

/** @param {readonly string[]} channels */
function renderSubscriptions(channels) {
  if (!channels.length) return dimmed("none");
  const omitted = channels.length - MAX_LISTED_CHANNELS;
  const names = channels.slice(0, MAX_LISTED_CHANNELS).join(", ");
  return el("span", {}, names, omitted > 0 && dimmed(` and ${omitted} more`));
}

/** @param {ViewContext} context */
export function serversSection({ state, actions }) {
  /** @param {Data["servers"][number]} server */
  const row = (server) => {
    const status = server.state === "alive" ? `${Math.round(server.load * 100)}%` : server.state;
    const drain = {
      label: "Drain",
      confirmation: `Disconnect all clients and stop ${server.name}?`,
      run: () => actions.dashboard.drain(),
    };
    return {
      key: server.id,
      className: isUnhealthy(server) ? "unhealthy" : "",
      cells: [
        el("b", {}, server.name),
        renderSparkline(server.loadHistory, 1),
        el("span", {}, isUnhealthy(server) && warningIcon(), status),
        formatNumber(server.clients),
        server.channels === undefined ? "–" : formatNumber(server.channels),
        formatDuration(server.uptime_s),
      ],
      actions: server.self && state.isAdmin ? [drain] : [],
    };
  };
  return new Section({
    id: "servers",
    title: "Servers",
    tableClass: "servers-table",
    columns: [
      { heading: "Name" },
      { heading: `Load since ${formatTime(Date.now())}` },
      ...["Load", "Clients", "Channels", "Uptime"].map(numericColumn),
      ACTION_COLUMN,
    ],
    rows: ({ servers }) => servers.map(row),
  });
}

export function slowConsumersSection() {
  return new Section({
    id: "slow",
    title: "Slow clients",
    columns: [{ heading: "Name" }, { heading: "Disconnected" }, { heading: "Reason" }],
    emptyText: () => null,
    rows: (data) =>
      data.closedClients
        .filter(({ reason }) => SLOW_CONSUMER.test(reason ?? ""))
        .map((client) => ({
          key: client.client_id,
          cells: [
            renderClientName(client, data),
            formatAge(client.closed_at),
            client.reason?.replace(SLOW_CONSUMER, ""),
          ],
        })),
  });
}

/** @param {ViewContext} context */
export function clientsSection({ state, actions }) {
  const filter = el("input", {
    class: "field",
    type: "search",
    placeholder: "Name, address or channel",
    "aria-label": "Filter clients",
  });
  /** @param {Client} client */
  const matchesFilter = ({ name, ip, channels }) =>
    [name, ip, ...channels].some((text) => text.toLowerCase().includes(filter.value.toLowerCase()));

  /**
   * @param {Client} client
   * @param {Data} data
   */
  const row = (client, data) => {
    const { name, server, encoding } = client;
    const kick = {
      label: "Kick",
      confirmation: `Kick ${name}?`,
      run: () => actions.dashboard.kick(data.servers.length > 1 ? `${name}@${server}` : name),
    };
    return {
      key: client.client_id,
      cells: [
        renderClientName(client, data),
        client.ip,
        client.client === CLIENT_NAME ? "browser" : (ENCODING_LABELS[encoding] ?? encoding),
        renderSubscriptions(client.channels),
        formatDuration(client.duration_s),
      ],
      actions: state.isAdmin ? [kick] : [],
    };
  };

  const section = new Section({
    id: "clients",
    title: "Clients",
    tableClass: "clients-table",
    controls: [el("div", { class: "row" }, filter)],
    columns: [
      { heading: "Name" },
      { heading: "Address" },
      { heading: "Protocol" },
      { heading: "Channels" },
      numericColumn("Uptime"),
      ACTION_COLUMN,
    ],
    rows: (data) =>
      data.clients
        .filter(matchesFilter)
        .sort((a, b) => Number(isAnonymous(a.name)) - Number(isAnonymous(b.name)))
        .map((client) => row(client, data)),
  });
  filter.oninput = () => {
    if (state.dashboard) section.update(state.dashboard);
  };
  return section;
}

export function channelsSection() {
  return new Section({
    id: "channels",
    title: "Channels",
    columns: [
      { heading: "Name" },
      { heading: `Messages since ${formatTime(Date.now())}` },
      numericColumn("Msg/s"),
      { heading: "Subscribers", className: "numeric medium" },
      { heading: "Topic" },
    ],
    rows: ({ channels }) =>
      channels.map(({ name, rate, rateHistory, subscribers, topic }) => ({
        key: name,
        cells: [
          el("a", { href: urlOf(channelKey(name)) }, name),
          renderSparkline(rateHistory),
          formatRounded(rate),
          formatNumber(subscribers),
          dimmed(topic),
        ],
      })),
  });
}
