// The rules for alerts in messages and for notifications. Performs no I/O.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { Message } from "./conversations.js" */
/** @import { AlertInfo } from "./protocol.js" */

import { RENOTIFY_AFTER_S } from "../lib/constants.js";

/**
 * Whether a message notifies, although the one that it replaces already has. The hub applies the
 * same rule, in shared/src/message/update.rs.
 * @param {DeepReadonly<Message>} message
 * @param {DeepReadonly<Message>} replaced
 */
export const notifiesAgain = (message, replaced) =>
  message.headers.priority > replaced.headers.priority ||
  (message.isMention && !replaced.isMention) ||
  Date.parse(message.at) - Date.parse(replaced.at) >= RENOTIFY_AFTER_S * 1000;

/**
 * Whether a message must not ring: a heartbeat ping, a quiet notice from the hub, or any alert
 * message that opens nothing.
 * @param {DeepReadonly<Message>} message
 */
export function isSilent({ quiet, headers: { alert, isHeartbeat } }) {
  if (quiet) return true;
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
 * Whether an alert has paged an account. One without a usable contact method is skipped, but is still
 * paged in its open clients.
 * @param {AlertInfo} alert
 * @param {string} account
 */
export function hasPaged({ deliveries = [], skipped = [] }, account) {
  const unpaged = ["deleted", "banned", "cannot-read", "silenced"];
  return (
    deliveries.some(({ policy, person }) => policy && person === account) ||
    skipped.some(({ recipient, obstacle }) => recipient === account && !unpaged.includes(obstacle))
  );
}
