// The hub's warnings. The client shows each as the hub has worded it.
//
// The connection reports those about a change, for the bar at the top. The others belong to the place
// that asked: a preview, a list that is reloaded, and the output of a slash command.

/** @import { Warning } from "./protocol.js" */

/** @typedef {{ readonly warnings?: readonly Readonly<Warning>[] }} Warned A reply. */

/**
 * Returns the warnings of a reply, one per line, or "" if it has none.
 * @param {Warned} reply
 */
export const warningText = ({ warnings = [] }) =>
  warnings.map(({ message }) => `Warning: ${message}`).join("\n");
