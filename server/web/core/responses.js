// Says what acknowledging or resolving alerts has done.

/** @import { ReadonlyState } from "./app.js" */
/** @import { AlertArgs, AlertInfo } from "./protocol.js" */

import { formatNumber, pluralize } from "../lib/format.js";
import { describeAlert } from "./chat-commands.js";
import { displayName } from "./people.js";

/**
 * @typedef {object} Outcome
 * @property {string} text
 * @property {boolean} isExpected Whether every alert has changed as requested.
 * @property {number[]} successors The open alerts that have followed resolved ones.
 */

/**
 * @param {ReadonlyState} state
 * @param {AlertArgs["action"]} action
 * @param {{ alert: AlertInfo, duplicate?: boolean }[]} replies
 * @param {string[]} errors The messages of the commands that have failed.
 * @returns {Outcome}
 */
export function describeOutcome(state, action, replies, errors = []) {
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

  if (successors.length === 1) {
    sentences.push(`${only ? "It" : "One"} has fired again, and a new one is open.`);
  } else if (successors.length) {
    sentences.push(`${formatNumber(successors.length)} have fired again, and new ones are open.`);
  }
  if (errors.length) sentences.push(`${formatNumber(errors.length)} failed: ${errors[0]}`);
  return { text: sentences.join(" "), isExpected: changed === total, successors };
}
