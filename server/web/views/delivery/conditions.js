// The conditions of a monitor: the rows that edit them, and their verdicts.

/** @import { Condition } from "../../core/conditions.js" */
/** @import { Monitor } from "../../core/monitors.js" */
/** @import { Options } from "../controls.js" */

import {
  comparisonsFor,
  conditionOf,
  describeCondition,
  fieldName,
  formatCondition,
  hasBadLimit,
  kindOfLimit,
  suggestCondition,
} from "../../core/conditions.js";
import { ownConditions } from "../../core/monitors.js";
import { monitorUrl } from "../../core/names.js";
import { isList } from "../../core/readings.js";
import { singleLine } from "../../lib/text.js";
import { h } from "../../lib/tree.js";
import { hint, iconButton, input, select, soft, status } from "../controls.js";
import { HINTS } from "../hints.js";

/**
 * @typedef {object} RowState
 * @property {string} level "expect" or "warn".
 * @property {{ text: string, formatted: string }} [saved] The hub's spelling of the condition, and ours.
 * @property {boolean} [isTyped] Whether the user types the field instead of choosing it.
 */
/** @typedef {Condition & RowState} ConditionDraft */

/** The option that replaces the choice of a field with an input. No field is this long. */
const OTHER_FIELD = "…".repeat(300);
const MAX_VALUE_LENGTH = 30;
const PLACEHOLDERS = {
  number: "Number",
  count: "Number",
  duration: "Such as 1h",
  statuses: "Such as 2xx",
  value: "Value",
  text: "Text",
};

/**
 * Returns the drafts of a monitor's own conditions.
 * @param {Monitor} [monitor]
 * @returns {ConditionDraft[]}
 */
export const conditionDrafts = (monitor) =>
  ownConditions(monitor).map((info) => ({
    ...conditionOf(info),
    level: info.is_warning ? "warn" : "expect",
    saved: { text: info.condition, formatted: formatCondition(conditionOf(info)) },
  }));

/**
 * Returns a draft in the hub's syntax. Unless it was changed, that is the text that was saved.
 * @param {ConditionDraft} draft
 */
export function conditionText(draft) {
  const formatted = formatCondition(draft);
  return formatted === draft.saved?.formatted ? draft.saved.text : formatted;
}

/**
 * Returns advice if a draft's limit does not suit its comparison. What the hub has saved is valid.
 * @param {ConditionDraft} draft
 * @param {boolean} isProbe
 */
export function mistakeIn(draft, isProbe) {
  const kind = kindOfLimit(draft, isProbe);
  if (kind === "text" || formatCondition(draft) === draft.saved?.formatted) return "";
  return hasBadLimit(draft, isProbe) ? HINTS.limit[kind] : "";
}

/**
 * Renders a condition as a sentence: "Alert when temperature is above -15". Advice may follow it.
 * @param {ConditionDraft} draft
 * @param {object} options
 * @param {Map<string, string>} options.values The latest value of each field, or "" if it is unknown.
 * @param {boolean} options.isProbe
 * @param {() => void} options.remove
 */
export function conditionRow(draft, { values, isProbe, remove }) {
  /** @type {Options} */
  const fields = [...new Set([...values.keys(), draft.field])].map((field) => {
    const value = singleLine(values.get(field) ?? "", MAX_VALUE_LENGTH);
    const now = value && !isList(value) ? ` (now ${value})` : "";
    return [field, fieldName(field, isProbe) + now];
  });
  /** @param {Event} event */
  const oninput = ({ target }) => {
    const { value: field } = /** @type {HTMLSelectElement} */ (target);
    if (field === OTHER_FIELD) Object.assign(draft, { field: "", isTyped: true });
    else Object.assign(draft, suggestCondition(field, values.get(field) ?? "", isProbe));
  };
  const fieldProps = { size: 16, placeholder: "Field, if it is JSON", autofocus: draft.isTyped };
  const mistake = mistakeIn(draft, isProbe);
  const row = h(
    "div",
    { class: "inline condition" },
    select(draft, "level", "Urgency", [
      ["expect", "Alert when"],
      ["warn", "Only warn when"],
    ]),
    draft.isTyped || !values.size
      ? input(draft, "field", "Field", fieldProps)
      : select(draft, "field", "Field", [...fields, [OTHER_FIELD, "another field…"]], { oninput }),
    select(draft, "comparison", "Comparison", comparisonsFor(draft, isProbe)),
    input(draft, "limit", "Value", {
      required: true,
      size: 6,
      placeholder: PLACEHOLDERS[kindOfLimit(draft, isProbe)],
      "aria-invalid": String(Boolean(mistake)),
    }),
    iconButton("close", "Remove this condition", remove),
  );
  return [row, mistake && hint(status("bad", mistake))];
}

/**
 * Lists a monitor's conditions in words, each with its verdict.
 * @param {Monitor} monitor
 * @param {string} undecided What to add to a condition that has no verdict.
 */
export function renderVerdicts({ conditions = [], probe }, undecided = "") {
  const items = conditions.map((condition) => {
    const { holds, value, is_warning, pattern } = condition;
    const text = describeCondition(condition, Boolean(probe));
    const now = value ? ` (now ${singleLine(value, MAX_VALUE_LENGTH)})` : "";
    const fault = is_warning ? "warn" : "bad";
    return h(
      "li",
      {},
      holds === undefined ? soft(text + undecided) : status(holds ? "good" : fault, text + now),
      pattern && soft(", set for ", h("a", { href: monitorUrl(pattern) }, pattern)),
    );
  });
  return h("ul", { class: "verdicts" }, ...items);
}
