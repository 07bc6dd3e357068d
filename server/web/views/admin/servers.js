// The servers with their load, the connected clients, and the traffic of each channel.

/** @import { ReadonlyState } from "../../core/app.js" */
/** @import { ServerInfo } from "../../core/protocol.js" */
/** @import { Section } from "./page.js" */

import {
  CLIENT_NAME,
  channelKey,
  channelTitle,
  isAnonymous,
  isBot,
  urlOf,
} from "../../core/names.js";
import {
  formatDuration,
  formatNumber,
  formatRelative,
  formatRounded,
  formatTime,
  pluralize,
} from "../../lib/format.js";
import { h } from "../../lib/tree.js";
import { line, listingNote, problem, section, soft, status } from "../controls.js";
import { renderSparkline } from "./sparkline.js";
import { findField, Table } from "./table.js";

/** @typedef {ReadonlyState["admin"]["load"]} Load */

const OVERLOAD_THRESHOLD = 0.8;
const INITIAL_ROWS = 8;
const MAX_LISTED_CHANNELS = 3;
/** The channels that every chat client of an account subscribes to. */
const ACCOUNT_CHANNEL = /^\$(account|dm)\./;
const IPV4_MAPPED_PREFIX = /^::ffff:(?=\d+\.)/;
const SLOW_CONSUMER = /^slow-consumer(: )?/;
/** @type {Record<string, string>} */
const ENCODING_LABELS = { json: "JSON", frame: "frames" };

/** @param {Readonly<ServerInfo>} server */
const isUnhealthy = ({ load, state }) => load > OVERLOAD_THRESHOLD || state !== "alive";

/**
 * Returns a summary such as "1,284 connections on 3 servers. 2,310 messages per second."
 * @param {Load} load
 */
function summarize({ servers, channels, outboundRate }) {
  const connections = servers.reduce((sum, { clients }) => sum + clients, 0);
  const inboundRate = channels.reduce((sum, { rate }) => sum + rate, 0);
  // The outbound rate covers only one server, so it would be misleading for a cluster.
  const hasOutbound = servers.length === 1 && outboundRate !== null;
  const outbound = hasOutbound ? ` in, ${formatNumber(Math.round(outboundRate))} out` : "";
  return (
    `${pluralize(connections, "connection")} on ${pluralize(servers.length, "server")}. ` +
    `${pluralize(Math.round(inboundRate), "message")} per second${outbound}.`
  );
}

/** @param {readonly string[]} subscriptions */
function describeSubscriptions(subscriptions) {
  const channels = subscriptions.filter((name) => !ACCOUNT_CHANNEL.test(name));
  const omitted = channels.length - MAX_LISTED_CHANNELS;
  const names = channels.slice(0, MAX_LISTED_CHANNELS).join(", ");
  return omitted > 0 ? `${names} and ${omitted} more` : names || soft("None");
}

/** @type {Section} */
export function serversSection({ state, actions: { admin } }) {
  const since = formatTime(Date.now());
  const serverTable = new Table("servers", [
    `Load since ${since}`,
    "Load",
    "Connections",
    "All channels",
    "Uptime",
  ]);
  const slowTable = new Table("slow", ["Disconnected", "Reason"], INITIAL_ROWS);
  const clientTable = new Table(
    "clients",
    ["Address", "Protocol", "Channels", "Uptime"],
    INITIAL_ROWS,
  );
  const channelTable = new Table(
    "channels",
    [`Messages since ${since}`, "Per second", "Subscribers", "Topic"],
    INITIAL_ROWS,
  );
  const filter = { text: "" };

  /** @param {Load["clients"][number]} client */
  const addressOf = ({ name, server }) =>
    state.admin.load.servers.length > 1 ? `${name}@${server}` : name;

  /** @param {Load["servers"][number]} server */
  function describeServer(server) {
    const load = server.state === "alive" ? `${Math.round(server.load * 100)}%` : server.state;
    const prompt = {
      question: `Drain ${server.name}?`,
      consequence: "It disconnects all its clients, and stops.",
      answer: "Drain",
      refusal: "Keep it running",
    };
    const mayDrain = server.self && state.isAdmin;
    return {
      key: server.id,
      name: server.name,
      cells: [
        renderSparkline(server.loadHistory, 1),
        isUnhealthy(server) ? status("warn", load) : load,
        formatNumber(server.clients),
        server.channels === undefined ? "–" : formatNumber(server.channels),
        formatDuration(server.uptime_s),
      ],
      actions: [mayDrain && serverTable.askingButton(server.id, prompt, () => admin.drain())],
    };
  }

  /** @param {Load["clients"][number]} client */
  function describeClient(client) {
    const { client_id: key, encoding } = client;
    const address = addressOf(client);
    const prompt = {
      question: `Kick ${address}?`,
      consequence: "It is disconnected, and may connect again.",
      answer: "Kick",
      refusal: "Cancel",
    };
    return {
      key,
      name: h(isBot(client) ? "code" : "span", {}, address),
      cells: [
        client.ip.replace(IPV4_MAPPED_PREFIX, ""),
        client.client === CLIENT_NAME ? "browser" : (ENCODING_LABELS[encoding] ?? encoding),
        describeSubscriptions(client.channels),
        formatDuration(client.duration_s),
      ],
      actions: [state.isAdmin && clientTable.askingButton(key, prompt, () => admin.kick(address))],
    };
  }

  /** @param {Load["clients"][number]} client */
  const describeSlowClient = (client) => ({
    key: client.client_id,
    name: addressOf(client),
    cells: [
      client.closed_at && formatRelative(client.closed_at),
      client.reason?.replace(SLOW_CONSUMER, ""),
    ],
  });

  /** @param {Load["channels"][number]} channel */
  const describeChannel = ({ name, rate, rateHistory, subscribers, topic }) => ({
    key: name,
    name: h("a", { href: urlOf(channelKey(name)) }, channelTitle(name)),
    cells: [
      renderSparkline(rateHistory),
      formatRounded(rate),
      formatNumber(subscribers),
      topic && soft(topic),
    ],
  });

  return () => {
    const { load } = state.admin;
    const trouble = listingNote(load);
    if (!load.isLoaded) return line(null, trouble);

    const wanted = filter.text.trim().toLowerCase();
    const clients = load.clients
      .filter(({ name, ip, channels }) =>
        [name, ip, ...channels].some((text) => text.toLowerCase().includes(wanted)),
      )
      .sort((a, b) => Number(isAnonymous(a.name)) - Number(isAnonymous(b.name)));
    const slow = load.closedClients.filter(({ reason }) => SLOW_CONSUMER.test(reason ?? ""));
    const unhealthy = load.servers.filter(isUnhealthy).map(({ name }) => name);
    return h(
      "div",
      { class: "sections" },
      line(
        null,
        h("p", { class: "lead" }, summarize(load)),
        trouble,
        load.paging !== "ok" && problem("The hub cannot page", load.paging),
        unhealthy.length > 0 && problem("Overloaded or unreachable", unhealthy.join(", ")),
      ),
      section(
        { title: "Servers", note: "Counts include HTTP connections and system channels." },
        serverTable.render(load.servers, describeServer, null),
      ),
      slow.length > 0 &&
        section({ title: "Slow clients" }, slowTable.render(slow, describeSlowClient, null)),
      section(
        { title: "Clients", controls: [findField(filter, "Find a client")] },
        clientTable.render(clients, describeClient, "No client found."),
      ),
      section(
        { title: "Channels" },
        channelTable.render(load.channels, describeChannel, "No channels yet."),
      ),
    );
  };
}
