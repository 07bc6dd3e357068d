// The hub's warnings. The client shows each as the hub has worded it.
//
// The connection reports those of every reply, for the bar at the top. The exceptions belong to the
// place that asked: the preview of a dry run, and the output of a slash command.

/** @typedef {{ readonly warning?: string }} Warned A reply, or a row of a list. */

/**
 * Returns the warnings of a reply, one per line, or "" if it has none.
 * @param {Warned} reply
 */
export const warningText = ({ warning }) => (warning ? `Warning: ${warning}` : "");
