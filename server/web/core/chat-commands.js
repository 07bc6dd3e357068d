// The slash commands that the composer offers. The protocol's others run when typed in full.

/** @import { AlertInfo, HelpRow } from "./protocol.js" */

import { singleLine } from "../lib/text.js";
import { channelTitle } from "./names.js";

/** @type {readonly HelpRow[]} */
export const CHAT_COMMANDS = [
  { name: "ack", usage: "[ALERT]", description: "Acknowledge an alert" },
  { name: "join", usage: "CHANNEL", description: "Join a channel" },
  { name: "leave", usage: "", description: "Leave this channel" },
  { name: "dm", usage: "NAME", description: "Write to somebody", aliases: ["query"] },
  { name: "search", usage: "[WORDS…]", description: "Search all messages" },
  { name: "mute", usage: "", description: "Mute or unmute this conversation" },
  { name: "topic", usage: "[TEXT…]", description: "Show or set this channel's topic" },
  { name: "me", usage: "TEXT…", description: "Say what you do: /me waves" },
  { name: "away", usage: "[TEXT…]", description: "Say that you are away, or back" },
  { name: "password", usage: "", description: "Change your password" },
  { name: "keys", usage: "", description: "Show the keyboard shortcuts" },
  { name: "help", usage: "", description: "List these commands" },
].map((command) => ({ aliases: [], arguments: [], ...command }));

const MAX_LISTED_ALERTS = 10;
const MAX_SUMMARY_LENGTH = 80;

/**
 * Names an alert: "“disk full” in ops".
 * @param {AlertInfo} alert
 */
export const describeAlert = ({ title, text, channel }) =>
  `“${singleLine(title || text, MAX_SUMMARY_LENGTH)}” in ${channelTitle(channel)}`;

/**
 * Returns the words that qualify "no alerts" for a user who cannot read all channels.
 * @param {boolean | undefined} isRestricted
 */
export const scopeOf = (isRestricted) => (isRestricted ? " in the channels that you can read" : "");

/**
 * Returns the alert that `/ack` means. Unless there is exactly one, throws an error for the user.
 * @param {AlertInfo[]} alerts The unresolved ones.
 * @param {string} name An alert's number, key or channel. Without one, the alert is that of the
 *   current channel, or else the one that pages the user.
 * @param {{ channel: string | undefined, pagedIds: number[], restricted?: boolean }} situation
 *   `restricted` means that the user cannot read all channels.
 */
export function chooseAlert(alerts, name, { channel, pagedIds, restricted }) {
  const open = alerts.filter(({ state }) => state === "open");
  const here = open.filter((alert) => alert.channel === channel);
  const choices = name
    ? [
        open.filter(({ id }) => String(id) === name),
        open.filter((alert) => alert.key === name || alert.channel === name.replace(/^#/, "")),
      ]
    : [here, open.filter(({ id }) => pagedIds.includes(id))];
  const found = choices.find(({ length }) => length > 0) ?? [];
  if (found[0] && found.length === 1) return found[0];

  if (found.length) throw new Error(`Several alerts are open. Which one?${listAlerts(found)}`);
  if (!open.length) throw new Error(`No alert${scopeOf(restricted)} needs an acknowledgment.`);
  const problem = name
    ? `No open alert matches “${name}”.`
    : "No alert is open here or is paging you.";
  throw new Error(`${problem} These are open:${listAlerts(open)}`);
}

/**
 * Returns a line with the command for each alert.
 * @param {AlertInfo[]} alerts
 */
function listAlerts(alerts) {
  const lines = alerts
    .slice(0, MAX_LISTED_ALERTS)
    .map((it) => `/ack ${it.id} for ${describeAlert(it)}`);
  if (alerts.length > lines.length) lines.push("The page Alerts lists the others.");
  return `\n${lines.join("\n")}`;
}
