// The conditions of monitors, in words and in the hub's syntax. Performs no I/O.
//
// The hub's conditions say what should hold. The web client always shows the opposite, the fault,
// because people ask to be alerted when something is wrong.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { ConditionInfo } from "./protocol.js" */

import { isList, isPlainNumber, toNumber } from "./readings.js";

/**
 * @typedef {object} Condition
 * @property {string} field Empty for the whole payload.
 * @property {string} comparison A key of {@link FAULTS}.
 * @property {string} limit
 */

/**
 * The words for a fault, by the comparison that it violates. That is an operator, after the name of
 * a function if the condition has one.
 */
export const FAULTS = new Map([
  ["<=", "is above"],
  [">=", "is below"],
  ["<", "is at least"],
  [">", "is at most"],
  ["!=", "is"],
  ["==", "is not"],
  ["not contains", "contains"],
  ["contains", "does not contain"],
  ["length <=", "has a length above"],
  ["length >=", "has a length below"],
  ["length <", "has a length of at least"],
  ["length >", "has a length of at most"],
  ["length !=", "has a length of"],
  ["length ==", "has a length other than"],
  ["age <", "is older than"],
  ["age <=", "is older than"],
  ["age >", "is newer than"],
  ["age >=", "is newer than"],
]);
/** The comparisons that others can replace. Only a condition that has one is offered it. */
const REDUNDANT = ["length <", "length >", "length !=", "age <=", "age >="];
/** The fields of a probe's reading, each with its name and the comparisons that suit it. */
const PROBE_FIELDS = new Map([
  ["ms", { name: "response time in ms", comparisons: /^[<>]/ }],
  ["status", { name: "HTTP status", comparisons: /^[<>=!]/ }],
  ["cert_days", { name: "days left on the certificate", comparisons: /^[<>]/ }],
  ["body", { name: "response text", comparisons: /^==|contains|length|age/ }],
  ["answers", { name: "the list of answers", comparisons: /contains|length/ }],
]);
/** A set of HTTP statuses, such as `2xx,401` or `200-299`. */
const STATUSES = /^[1-5][\dx]{2}( *[-,] *[1-5][\dx]{2})*$/i;
const DURATION = /^(\d+(\.\d+)? *[a-z]+ *)+$/i;
const RFC_3339 = /^\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z|[-+]\d\d:\d\d)$/i;

/**
 * @param {string} field Empty for the whole payload.
 * @param {boolean} isProbe
 */
export const fieldName = (field, isProbe) =>
  (isProbe && PROBE_FIELDS.get(field)?.name) || field || "the value";

/**
 * @param {DeepReadonly<ConditionInfo>} info
 * @returns {Condition}
 */
export const conditionOf = ({ field = "", function: name, operator, limit }) => ({
  field,
  comparison: name ? `${name} ${operator}` : operator,
  limit,
});

/**
 * Returns the comparisons to offer for a condition, with their words. Its own is always among them.
 * @param {Condition} condition
 * @param {boolean} isProbe
 */
export function comparisonsFor({ field, comparison: own }, isProbe) {
  const suitable = isProbe ? PROBE_FIELDS.get(field)?.comparisons : undefined;
  return [...FAULTS].filter(([comparison, words]) => {
    if (words === FAULTS.get(own)) return comparison === own;
    return !REDUNDANT.includes(comparison) && (suitable?.test(comparison) ?? true);
  });
}

/**
 * Returns a condition on a field, with the fault that its current value suggests.
 * @param {string} field
 * @param {string} value Empty if it is unknown.
 * @param {boolean} isProbe
 * @returns {Condition}
 */
export function suggestCondition(field, value, isProbe) {
  /** @param {string} comparison */
  const suggest = (comparison, limit = "") => ({ field, comparison, limit });
  if (isProbe && field === "status") return suggest("==", value || "2xx");
  if (isProbe && (field === "body" || field === "answers")) return suggest("contains");
  if (value === "true" || value === "false") return suggest("!=", String(value === "false"));
  if (isList(value)) return suggest("length <=", value === "[]" ? "0" : "");
  if (RFC_3339.test(value)) return suggest("age <");
  if (field === "status" || (value && Number.isNaN(toNumber(value)))) return suggest("==", value);
  return suggest(/battery|cert_days/i.test(field) ? ">=" : "<=");
}

/**
 * Returns what a condition's limit must be.
 * @param {Condition} condition
 * @param {boolean} isProbe
 */
export function kindOfLimit({ field, comparison }, isProbe) {
  if (comparison.startsWith("age")) return "duration";
  if (comparison.startsWith("length")) return "count";
  if (/[<>]/.test(comparison)) return "number";
  if (comparison.endsWith("contains")) return "text";
  return isProbe && field === "status" ? "statuses" : "value";
}

/**
 * Whether a limit has been typed, but does not suit its comparison. The hub would refuse it in the
 * words of its own syntax.
 * @param {Condition} condition
 * @param {boolean} isProbe
 */
export function hasBadLimit(condition, isProbe) {
  const limit = condition.limit.trim();
  const isValid = {
    duration: DURATION.test(limit),
    count: /^\d+$/.test(limit),
    number: isPlainNumber(limit),
    text: true,
    statuses: STATUSES.test(limit),
    value: limit !== "[]" && limit !== "{}",
  };
  return limit !== "" && !isValid[kindOfLimit(condition, isProbe)];
}

/**
 * Describes the fault that violates a condition: "Warns when battery is below 15".
 * @param {DeepReadonly<ConditionInfo>} info
 * @param {boolean} isProbe
 */
export function describeCondition(info, isProbe) {
  const condition = conditionOf(info);
  const { field, comparison } = condition;
  let { limit } = condition;
  if (kindOfLimit(condition, isProbe) === "statuses") {
    limit = limit.replaceAll(/ *- */g, " to ").replaceAll(/ *, */g, " or ");
  }
  const verb = info.is_warning ? "Warns" : "Alerts";
  return `${verb} when ${fieldName(field, isProbe)} ${FAULTS.get(comparison)} ${limit}`;
}

/** @param {string} text */
function quote(text) {
  // Without quotes, the hub would take `1-9` for a range.
  const isWord =
    /^-?\w([\w.-]*\w)?$/.test(text) && !/^(contains|not|-?[\d.]+--?[\d.]+)$/.test(text);
  if (isWord) return text;
  return text.includes('"') ? `'${text}'` : `"${text}"`;
}

/**
 * Returns a condition in the hub's syntax.
 * @param {Condition} condition
 */
export function formatCondition(condition) {
  const { comparison, limit } = condition;
  const field = condition.field.trim() && quote(condition.field.trim());
  // Spaces around a text to look for are part of it.
  if (comparison.endsWith("contains")) return `${field} ${comparison} ${quote(limit)}`.trim();

  const compact = limit.replaceAll(" ", "");
  const [name, operator] = comparison.split(" ");
  if (operator) return `${name}(${field}) ${operator} ${compact}`;
  return `${field} ${comparison} ${STATUSES.test(limit.trim()) ? compact : quote(limit.trim())}`.trim();
}
