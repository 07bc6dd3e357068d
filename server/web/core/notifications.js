// The rules for alerts in messages, for routes to the user, and for notifications. Performs no I/O.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { Message } from "./conversations.js" */
/** @import { RouteInfo } from "./protocol.js" */

/** @typedef {"all" | "alerts" | "mentions"} Level Which messages of a channel reach a person. */

/**
 * Whether a message must not ring: a heartbeat ping, or any alert message that opens nothing.
 * @param {DeepReadonly<Message>} message
 */
export function isSilent({ headers: { alert, isHeartbeat } }) {
  return alert ? alert.isDuplicate || alert.state !== "open" : isHeartbeat;
}

/**
 * Returns the tag that the hub gives a push for this message. Notifications with the same tag
 * replace each other.
 * @param {DeepReadonly<Message>} message
 */
export function pushTag({ id, channel, headers: { alert, sequence } }) {
  if (alert?.id) return `alert-${alert.id}`;
  return sequence ? `${channel}/${sequence}` : id;
}

/**
 * Returns the routes that send a channel to a person at once. Escalations are not among them.
 * @param {readonly Readonly<RouteInfo>[]} routes
 * @param {string} channel
 * @param {string} account
 */
export const personalRoutes = (routes, channel, account) =>
  routes.filter(
    ({ source, target, after_s }) =>
      source === channel && target.toLowerCase() === `person:${account.toLowerCase()}` && !after_s,
  );

/**
 * Returns the level that the result of {@link personalRoutes} amounts to.
 * @param {readonly Readonly<RouteInfo>[]} routes
 * @returns {Level}
 */
export function levelOf(routes) {
  if (!routes.length) return "mentions";
  return routes.some(({ after_s }) => after_s === undefined) ? "all" : "alerts";
}
