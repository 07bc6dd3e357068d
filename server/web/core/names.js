// Conversation keys, the URLs of conversations and pages, and conventions for client names.
//
// A conversation's key is a channel name, a pattern, or `@` followed by a user name. The empty key
// identifies the start page.

/** @import { ClientInfo } from "./protocol.js" */

import { HUB_ALERTS } from "../lib/constants.js";
import { singleLine } from "../lib/text.js";

/** The program name that the web client sends in `hello`. */
export const CLIENT_NAME = "hubbub web";

/** The name under which the hub appears, whichever of its parts has acted. */
export const HUB_NAME = "Hubbub";
/** The channel of the alerts that the hub opens about itself. */
export const HEALTH_CHANNEL = HUB_ALERTS;
/** The sender of the texts that the hub writes itself. */
const HUB_SENDER = "$hub";
/** The conversation in which the hub's notices to the user appear. */
export const NOTICES_KEY = `@${HUB_SENDER}`;

/** Longer than any valid name. */
const MAX_KEY_LENGTH = 2100;
/** Top-level paths that the server does not treat as channels. */
const RESERVED_PATHS = ["v1", "static", "file", "metrics", "openapi.json"];

/** @param {string} key */
export function kindOf(key) {
  if (key.startsWith("@")) return "direct";
  return /(^|\.)(\*(\.|$)|>$)/.test(key) ? "pattern" : "channel";
}

/**
 * Returns the channel, pattern or user name of a key, or the start page's title.
 * @param {string} key
 */
export const nameOf = (key) => key.replace(/^[#@]/, "") || "Channels";

/**
 * Returns the key of a channel. A name that starts with `@` is prefixed with `#`, to distinguish it
 * from a direct conversation. The hub ignores that prefix.
 * @param {string} channel
 */
export const channelKey = (channel) => (channel.startsWith("@") ? `#${channel}` : channel);

/**
 * Whether a conversation is a channel that scripts can publish to, and not one of the hub's own.
 * @param {string} key
 */
export const acceptsScripts = (key) => /^[^$]/.test(key) && kindOf(key) === "channel";

/**
 * Returns the name under which people know a channel.
 * @param {string} channel
 */
export function channelTitle(channel) {
  if (isQuestionsChannel(channel)) return "Questions for you";
  return channel === HEALTH_CHANNEL ? "Hub health" : channel;
}

/**
 * Whether a channel has the questions to one person, which appear only as alerts.
 * @param {string} channel
 */
export const isQuestionsChannel = (channel) => channel.startsWith("$ask.");

/**
 * Whether a sender or an actor is a part of the hub. No client or account can have such a name.
 * @param {string} name
 */
export const isHub = (name) => name.startsWith("$");

/**
 * Whether only the hub writes to a conversation.
 * @param {string} key
 */
export const isHubConversation = (key) => key === HEALTH_CHANNEL || key === NOTICES_KEY;

/**
 * Whether a channel holds the direct messages between two accounts.
 * @param {string} channel
 */
export const isDirectChannel = (channel) => channel.startsWith("$dm.");

/**
 * Returns the lowercase name of the participant of a direct channel who is not `account`, or
 * `account` in a conversation with oneself. See shared/src/names/direct.rs.
 * @param {string} channel
 * @param {string} account
 */
export function directPeer(channel, account) {
  const names = channel
    .split(".")
    .slice(1)
    .map((key) => decodeURIComponent(key.slice(0, key.lastIndexOf("~"))));
  return names.find((name) => name !== account.toLowerCase()) ?? account.toLowerCase();
}

/**
 * Returns the key for a direct channel whose other participant has been deleted, and whose name
 * another account has taken. The end of the serial number tells several such accounts apart.
 * @param {string} channel
 * @param {string} account
 */
export function deletedPeerKey(channel, account) {
  const name = directPeer(channel, account);
  const keys = channel.split(".").map(decodeURIComponent);
  const serial = keys.find((key) => key.startsWith(`${name}~`))?.slice(name.length + 1) ?? "";
  return `@${name} (deleted account ${serial.slice(-4)})`;
}

/** @param {string} key */
export const isDeletedPeer = (key) => /^@\S+ \(deleted account \w+\)$/.test(key);

/**
 * Whether a pattern matches a public channel. A leading wildcard skips system channels.
 * @param {string} pattern
 * @param {string} channel
 */
export function matchesPattern(pattern, channel) {
  if (channel.startsWith("$") && !pattern.startsWith("$")) return false;
  const expected = pattern.split(".");
  const tokens = channel.split(".");
  const fits =
    expected.at(-1) === ">" ? tokens.length >= expected.length : tokens.length === expected.length;
  return fits && expected.every((token, index) => ["*", ">", tokens[index]].includes(token));
}

/**
 * Returns a key as the `channel` argument of a command. Throws for a direct conversation, whose
 * name would select a channel that others can read.
 * @param {string} key
 */
export function channelArgument(key) {
  if (kindOf(key) === "direct") throw new Error("a direct conversation is not a channel");
  return `#${nameOf(key)}`;
}

/**
 * Returns the form in which keys are compared. The case of a user's name does not matter.
 * @param {string} key
 */
export const foldKey = (key) => (kindOf(key) === "direct" ? key.toLowerCase() : key);

/**
 * Returns the URL of a conversation: `/ops`, or `/#%40bob` if the key is not a safe path.
 * @param {string} key
 */
export function urlOf(key) {
  const isSafePath = /^[\p{L}\p{N}_~.:=+-]*$/u.test(key) && !RESERVED_PATHS.includes(key);
  return isSafePath ? `/${key}` : `/#${encodeURIComponent(key)}`;
}

/** The query of a URL that opens a channel without joining it. */
export const PREVIEW_QUERY = "?preview";

/**
 * Returns the URL that opens a channel without joining it.
 * @param {string} key
 */
export const previewUrl = (key) => `/${PREVIEW_QUERY}#${encodeURIComponent(key)}`;

/**
 * Returns the key in a URL, or the empty key if the URL is malformed.
 * @param {{ hash: string, pathname: string }} url
 */
export function keyFromUrl({ hash, pathname }) {
  try {
    // Do not decode `%2E`: channel names use it for a literal dot, since `.` is their separator.
    const encoded = (hash.slice(1) || pathname.slice(1)).replace(/%(?=2E)/g, "%25");
    return singleLine(decodeURIComponent(encoded), MAX_KEY_LENGTH).toWellFormed().normalize();
  } catch {
    return "";
  }
}

/** The titles of the pages that replace the conversation. */
export const PAGE_TITLES = Object.freeze({
  inbox: "Inbox",
  channels: "All channels",
  channel: "Channel",
  alerts: "Alerts",
  oncall: "On call",
  policy: "Policy",
  rotation: "Rotation",
  monitors: "Monitors",
  contacts: "How I am reached",
  setup: "Set-up",
  admin: "Admin",
});
/** @typedef {"conversation" | "sidebar" | keyof typeof PAGE_TITLES} PageName */
/** @typedef {{ id: number | null, showsResolved: boolean }} AlertsView `id` selects one alert. */

const DELIVERY_PAGES = /** @type {const} */ ([
  "inbox",
  "alerts",
  "oncall",
  "policy",
  "rotation",
  "monitors",
  "contacts",
  "setup",
  "admin",
  "channel",
]);
/** @type {[parameter: string, page: PageName][]} */
const PAGE_BY_PARAMETER = [
  ["channels", "channels"],
  ["list", "sidebar"],
  ...DELIVERY_PAGES.map((page) => /** @type {[string, PageName]} */ ([page, page])),
];

/**
 * Returns the page that a URL's query selects.
 * @param {string} search
 * @returns {{ page: PageName, alertsView: AlertsView, query: Record<string, string> }}
 */
export function pageFromQuery(search) {
  const query = new URLSearchParams(search);
  const page = PAGE_BY_PARAMETER.find(([name]) => query.has(name))?.[1] ?? "conversation";
  const id = /^\d{1,15}$/.test(query.get("alerts") ?? "") ? Number(query.get("alerts")) : null;
  return {
    page,
    alertsView: { id, showsResolved: query.has("resolved") },
    query: Object.fromEntries(query),
  };
}

/** @param {number} id */
export const alertUrl = (id) => `/?alerts=${id}`;

/**
 * Returns the URL of a channel's monitor or, with a field, of the form that adds a condition on it.
 * @param {string} channel
 * @param {string} [field]
 */
export const monitorUrl = (channel, field) =>
  `/?${new URLSearchParams({ monitors: channel, ...(field !== undefined && { field }) })}`;

/** @param {string} tab */
export const adminUrl = (tab) => `/?admin=${tab}`;

/** @param {Readonly<Record<string, string>>} query */
export const adminTabOf = (query) => query.admin || "people";

/** @param {string} channel */
export const channelSettingsUrl = (channel) => `/?channel=${encodeURIComponent(channel)}`;

/** Returns the URL of the editor of a policy, by default of a new one. */
export const policyUrl = (name = "") => `/?policy${name && `=${name}`}`;

/** Returns the URL of the editor of a rotation, by default of a new one. */
export const rotationUrl = (name = "") => `/?rotation${name && `=${name}`}`;

/** Returns the URL of a person's contact methods, by default of the user's own. */
export const contactsUrl = (person = "") =>
  `/?contacts${person && `&person=${encodeURIComponent(person)}`}`;

/**
 * Returns the link of an invitation. The hub provides it only if it knows its own address.
 * @param {{ token?: string, url?: string }} reply
 */
export const invitationUrl = ({ token, url }) => url ?? `${location.origin}/?invite#${token}`;

/** @param {PageName} page */
export const showsConversation = (page) => page === "conversation" || page === "sidebar";

/**
 * @param {PageName} page
 * @returns {page is (typeof DELIVERY_PAGES)[number]}
 */
export const isDeliveryPage = (page) => DELIVERY_PAGES.some((name) => name === page);

/**
 * Whether the hub generated this client name.
 * @param {string} name
 */
export const isAnonymous = (name) => name.startsWith("anon-");

/**
 * Guesses whether a client is automated. Web clients count as users, and so do named terminal and
 * text protocol clients.
 * @param {Readonly<Pick<ClientInfo, "name" | "client" | "encoding">>} info
 */
export function isBot({ name, client, encoding }) {
  if (client === CLIENT_NAME) return false;
  return isAnonymous(name) || !(client?.startsWith("hubbub ") || encoding === "text");
}

/**
 * Whether a URL works only on the machine on which it is opened.
 * @param {string} url
 */
export const isLoopbackUrl = (url) => /^https?:\/\/(localhost|127\.|\[::1\])/.test(url);
