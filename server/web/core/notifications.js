// The rules for alerts in messages and for notifications. Performs no I/O.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { Message } from "./conversations.js" */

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
