// The conditions of a monitor: the rows that edit them, and their verdicts.

/** @import { Monitor } from "../../core/monitors.js" */
/** @import { Options } from "../controls.js" */

import { describeCondition, FAULTS, fieldName } from "../../core/monitors.js";
import { monitorUrl } from "../../core/names.js";
import { toNumber } from "../../core/readings.js";
import { singleLine } from "../../lib/text.js";
import { h } from "../../lib/tree.js";
import { iconButton, input, select, soft, status } from "../controls.js";

/**
 * @typedef {object} ConditionDraft
 * @property {string} level "expect" or "warn".
 * @property {string} field
 * @property {string} operator That of the condition which should hold.
 * @property {string} limit
 * @property {boolean} [isTyped] Whether the user types the field instead of choosing it.
 */

/** The option that replaces the choice of a field with an input. No field is this long. */
const OTHER_FIELD = "…".repeat(300);
const MAX_VALUE_LENGTH = 30;

/**
 * Returns a condition on a field, with the fault that its current value suggests.
 * @param {string} field
 * @param {string} [value]
 */
export function suggestCondition(field, value = "") {
  if (value === "true" || value === "false") {
    return { field, operator: "!=", limit: String(value === "false") };
  }
  if (field === "body" && !value) return { field, operator: "contains", limit: "" };
  if (value && Number.isNaN(toNumber(value))) return { field, operator: "==", limit: value };
  if (field === "status") return { field, operator: "==", limit: value };
  return { field, operator: /battery|cert_days/i.test(field) ? ">=" : "<=", limit: "" };
}

/**
 * Whether a condition compares sizes with something other than a number. The hub would refuse it in
 * the words of its own syntax.
 * @param {ConditionDraft} draft
 */
export const lacksNumber = ({ operator, limit }) =>
  /[<>]/.test(operator) && limit !== "" && Number.isNaN(toNumber(limit));

/**
 * Renders a condition as a sentence: "Alert when temperature is above -15".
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
    return [field, fieldName(field, isProbe) + (value && ` (now ${value})`)];
  });
  /** @param {Event} event */
  const oninput = ({ target }) => {
    const { value: field } = /** @type {HTMLSelectElement} */ (target);
    if (field === OTHER_FIELD) Object.assign(draft, { field: "", isTyped: true });
    else Object.assign(draft, suggestCondition(field, values.get(field)));
  };
  const fieldProps = { size: 16, placeholder: "Field, if it is JSON", autofocus: draft.isTyped };
  return h(
    "div",
    { class: "inline condition" },
    select(draft, "level", "Urgency", [
      ["expect", "Alert when"],
      ["warn", "Only warn when"],
    ]),
    draft.isTyped || !values.size
      ? input(draft, "field", "Field", fieldProps)
      : select(draft, "field", "Field", [...fields, [OTHER_FIELD, "another field…"]], { oninput }),
    select(draft, "operator", "Comparison", [...FAULTS]),
    input(draft, "limit", "Value", {
      required: true,
      size: 6,
      placeholder: "Value",
      "aria-invalid": String(lacksNumber(draft)),
    }),
    iconButton("close", "Remove this condition", remove),
  );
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
