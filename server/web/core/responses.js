// Says what acknowledging or resolving alerts has done.

/** @import { ReadonlyState } from "./app.js" */
/** @import { AlertArgs, AlertInfo } from "./protocol.js" */

import { formatNumber, pluralize } from "../lib/format.js";
import { describeAlert } from "./chat-commands.js";
import { displayName } from "./people.js";

/**
 * @typedef {object} Outcome
 * @property {string} text
 * @property {boolean} isExpected Whether every alert has changed as requested, and no other
 *   people's pages have stopped.
 * @property {number[]} successors The open alerts that have followed resolved ones.
 */
/**
 * The numbers of the user's and of other people's alerts that a bulk action could still change.
 * @typedef {{ own: number, others: number }} Remainder
 */

/**
 * @param {ReadonlyState} state
 * @param {AlertArgs["action"]} action
 * @param {{ alert: AlertInfo, duplicate?: boolean }[]} replies
 * @param {string[]} errors The messages of the commands that have failed.
 * @param {Remainder} [left]
 * @returns {Outcome}
 */
export function describeOutcome(state, action, replies, errors = [], left) {
  const verb = action === "ack" ? "acknowledged" : "resolved";
  const total = replies.length + errors.length;
  const changed = replies.filter(({ duplicate }) => !duplicate).length;
  const successors = replies.flatMap(({ alert }) => alert.successor_id ?? []);
  const only = total === 1 && replies[0]?.alert;

  const sentences = [];
  if (only && changed) {
    sentences.push(`You ${verb} ${describeAlert(only)}.`);
  } else if (only) {
    const other = displayName(state, only.resolved_by ?? only.acked_by ?? "");
    const change = only.state === "resolved" ? "resolved" : "acknowledged";
    sentences.push(`${describeAlert(only)} was already ${change} by ${other}.`);
  } else {
    const part = changed < total ? `${formatNumber(changed)} of ` : "";
    sentences.push(`You ${verb} ${part}${pluralize(total, "alert")}.`);
  }

  const foreign = replies.filter(({ alert, duplicate }) => !alert.mine && !duplicate).length;
  const hasInterrupted = action === "ack" && foreign > 0;
  if (hasInterrupted && foreign === 1) {
    sentences.push(`${only ? "It" : "One"} is not yours, so whoever it was paging is told.`);
  } else if (hasInterrupted) {
    sentences.push(`${formatNumber(foreign)} are not yours, so whoever they were paging is told.`);
  }

  if (successors.length === 1) {
    sentences.push(`${only ? "It" : "One"} has fired again, and a new one is open.`);
  } else if (successors.length) {
    sentences.push(`${formatNumber(successors.length)} have fired again, and new ones are open.`);
  }
  if (errors.length) sentences.push(`${formatNumber(errors.length)} failed: ${errors[0]}`);
  if (left?.own || left?.others) sentences.push(describeLeft(action, left));
  const isExpected = changed === total && !hasInterrupted;
  return { text: sentences.join(" "), isExpected, successors };
}

/**
 * Says what a bulk action has left: "Still open: 2 of yours and 5 of other people's."
 * @param {AlertArgs["action"]} action
 * @param {Remainder} left
 */
function describeLeft(action, { own, others }) {
  const parts = [];
  if (own) parts.push(`${formatNumber(own)} of yours`);
  if (others) parts.push(`${formatNumber(others)} of other people's`);
  return `Still ${action === "ack" ? "open" : "unresolved"}: ${parts.join(" and ")}.`;
}
