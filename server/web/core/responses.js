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
 * @param {ReadonlyState} state
 * @param {AlertArgs["action"]} action
 * @param {{ alert: AlertInfo, duplicate?: boolean }[]} replies
 * @param {string[]} errors The messages of the commands that have failed.
 * @param {AlertInfo[]} left The alerts that a bulk action could have changed too.
 * @returns {Outcome}
 */
export function describeOutcome(state, action, replies, errors = [], left = []) {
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
  if (left.length) sentences.push(describeLeft(action, left));
  const isExpected = changed === total && !hasInterrupted;
  return { text: sentences.join(" "), isExpected, successors };
}

/**
 * Says what a bulk action has left: "Still open: 2 of yours and 5 of other people's."
 * @param {AlertArgs["action"]} action
 * @param {AlertInfo[]} left
 */
function describeLeft(action, left) {
  const own = left.filter(({ mine }) => mine).length;
  const parts = [];
  if (own) parts.push(`${formatNumber(own)} of yours`);
  if (own < left.length) parts.push(`${formatNumber(left.length - own)} of other people's`);
  return `Still ${action === "ack" ? "open" : "unresolved"}: ${parts.join(" and ")}.`;
}
