// Renders the result of a slash command: lists as tables, and other values as key-value pairs.

/** @import { CommandOutput } from "../../core/conversations.js" */
/** @import { PolicyInfo } from "../../core/protocol.js" */
/** @import { Tree } from "../../lib/tree.js" */

import { warningText } from "../../core/warnings.js";
import { formatDateTime, formatInterval } from "../../lib/format.js";
import { isObject, MAX_PAYLOAD_LENGTH, sanitizePayload } from "../../lib/sanitize.js";
import { singleLine, truncate } from "../../lib/text.js";
import { classNames, h } from "../../lib/tree.js";
import { copyable } from "../controls.js";

const MAX_ROWS = 100;
const MAX_COLUMNS = 16;
const MAX_CELL_LENGTH = 500;
/** Columns that are hidden to save width. Columns that contain only UUIDs are hidden too. */
const HIDDEN_COLUMNS = ["port", "duration_s", "secret_id", "spec"];
/** The fields of a reply that repeat others, or that are displayed as sentences. */
const HIDDEN_FIELDS = ["summary", "warnings", "warning", "unchanged", "created", "changes", "spec"];
/** The fields of the reply to a change that its summary and its warnings cover. */
const SUMMARIZED_FIELDS = ["problems", "follows", "unused", "targets", "dry_run", "applies_at"];
/** The columns of lists whose records have too many fields for one table. */
const COLUMNS_BY_LIST = new Map([
  ["commands", ["command", "name", "usage", "description"]],
  ["alerts", ["id", "state", "channel", "key", "title", "text", "count", "opened_at", "acked_by"]],
  [
    "monitors",
    [
      "channel",
      "state",
      "problem",
      "probe",
      "device_count",
      "every",
      "cron",
      "last_success_at",
      "deadline",
    ],
  ],
  ["devices", ["channel", "state", "problem", "last_success_at"]],
  ["conditions", ["condition", "is_warning", "holds", "value", "pattern"]],
  ["contacts", ["id", "person", "state", "target", "label", "after", "last_success_at"]],
  [
    "routes",
    ["id", "state", "source", "target", "waiting", "dropped", "last_success_at", "last_error"],
  ],
]);
/** The keys under which a reply nests the record that the command changed. */
const NESTED_RECORDS = ["alert", "contact", "monitor", "policy", "rotation", "route"];
/** The lists within a record that get tables of their own. */
const NESTED_LISTS = [
  "events",
  "deliveries",
  "skipped",
  "runs",
  "steps",
  "shifts",
  "overrides",
  "conditions",
  "devices",
];
const INTERVAL_KEY = /^(every|grace|after|repeat|ack_timeout|for)_s$/;
const UUID = /^[\da-f]{8}-[\da-f-]{27}$/;
const TIMESTAMP = /^\d{4}-\d\d-\d\dT[\d:.]+Z$/;

/** @param {[key: string, value: unknown][]} entries */
export function renderKeyValues(entries) {
  const pairs = entries.map(([key, value]) =>
    h("div", {}, h("dt", {}, key), h("dd", {}, value === "" ? "–" : String(value))),
  );
  return h("dl", { class: "key-values" }, ...pairs);
}

/**
 * Formats a value from a reply. It is sanitized, because it may be another client's payload.
 * @param {unknown} untrusted
 */
function formatValue(untrusted, maxLength = MAX_CELL_LENGTH) {
  const value = sanitizePayload(untrusted ?? "");
  if (typeof value === "number") return String(Number(value.toFixed(3)));
  if (typeof value === "string" && TIMESTAMP.test(value) && Date.parse(value))
    return formatDateTime(value);
  if (!Array.isArray(value)) return singleLine(value, maxLength);
  const elements = value.slice(0, maxLength).map((element) => singleLine(element));
  return truncate(elements.join(", "), maxLength);
}

/**
 * Turns the steps of a policy into one row per recipient.
 * @param {Record<string, unknown>[]} steps
 */
const flattenSteps = (steps) =>
  /** @type {PolicyInfo["steps"]} */ (steps).flatMap(({ after_s, recipients }, index) =>
    recipients.map(({ methods, ...recipient }) => ({
      step: index + 1,
      after_s,
      ...recipient,
      methods: methods.map(({ kind }) => kind),
    })),
  );

/**
 * Gives a monitor only the address of its probe.
 * @param {Record<string, unknown>} monitor
 */
const flattenMonitor = ({ probe, ...monitor }) => ({
  ...monitor,
  ...(isObject(probe) && { probe: probe.address }),
});

/**
 * Returns the label and the text of a field in a reply.
 * @param {string} key
 * @param {unknown} value
 * @param {number} [maxLength]
 * @returns {[label: string, text: string]}
 */
const formatField = (key, value, maxLength) =>
  INTERVAL_KEY.test(key) && typeof value === "number"
    ? [key.replace(/_s$/, ""), formatInterval(value)]
    : [key, formatValue(value, maxLength)];

/**
 * @param {unknown} value
 * @returns {value is Record<string, unknown>[]}
 */
const isRecordList = (value) => Array.isArray(value) && value.length > 0 && value.every(isObject);

/**
 * @param {Record<string, unknown>[]} records
 * @param {string} listName The list's key in the reply.
 */
function renderTable(records, listName) {
  const rows = records.slice(0, MAX_ROWS).map((record) => {
    const entries = Object.entries(record)
      .filter(([key]) => !NESTED_LISTS.includes(key))
      .slice(0, 2 * MAX_COLUMNS);
    return new Map(entries.map(([key, value]) => formatField(key, value)));
  });
  const columns = (
    COLUMNS_BY_LIST.get(listName) ?? [...new Set(rows.flatMap((row) => [...row.keys()]))]
  )
    .filter((key) => !HIDDEN_COLUMNS.includes(key))
    .filter((key) => rows.some((row) => row.get(key) && !UUID.test(row.get(key) ?? "")))
    .slice(0, MAX_COLUMNS);

  const headings = columns.map((key) =>
    h("th", {}, singleLine(key, MAX_CELL_LENGTH).replaceAll("_", " ")),
  );
  const body = rows.map((row) => h("tr", {}, ...columns.map((key) => h("td", {}, row.get(key)))));
  return h(
    "div",
    { class: classNames("table-scroll", listName === "commands" && "wrapped"), tabindex: 0 },
    h("table", {}, h("thead", {}, h("tr", {}, ...headings)), h("tbody", {}, ...body)),
    records.length > MAX_ROWS &&
      h("p", { class: "remark" }, `and ${records.length - MAX_ROWS} more`),
  );
}

/**
 * Renders a list, followed by the lists within its first record. Policies and rotations consist
 * mostly of such lists, so each is rendered by itself.
 * @param {string} key
 * @param {Record<string, unknown>[]} records
 * @returns {Tree[]}
 */
function renderList(key, records) {
  if (["policies", "rotations"].includes(key) && records.length > 1)
    return records.slice(0, MAX_ROWS).flatMap((record) => renderList(key, [record]));

  const hasMonitors = key === "monitors" || key === "devices";
  let rows = key === "steps" ? flattenSteps(records) : records;
  if (hasMonitors) rows = records.map(flattenMonitor);
  const details = NESTED_LISTS.flatMap((name) => {
    const list = hasMonitors && records.length > 1 ? null : records[0]?.[name];
    return isRecordList(list) ? renderList(name, list) : [];
  });
  return [renderTable(rows, key), ...details];
}

/** @param {Readonly<CommandOutput>} output */
export function renderCommandOutput({ result, error }) {
  if (error) return h("p", { class: "error" }, truncate(error, MAX_PAYLOAD_LENGTH));
  if (typeof result === "string") return h("p", {}, truncate(result, MAX_PAYLOAD_LENGTH));

  const warnings = warningText(result ?? {})
    .split("\n")
    .filter(Boolean);
  /** @type {Tree[]} */
  const tables = warnings.map((line) =>
    h("p", { class: "warning" }, formatValue(line, MAX_PAYLOAD_LENGTH)),
  );
  const { summary } = /** @type {{ summary?: string }} */ (result ?? {});
  if (summary) tables.unshift(h("p", {}, formatValue(summary, MAX_PAYLOAD_LENGTH)));
  /** @type {[string, string][]} */
  const pairs = [];
  const entries = Object.entries(result ?? {}).flatMap(([key, value]) =>
    NESTED_RECORDS.includes(key) && isObject(value)
      ? Object.entries(key === "monitor" ? flattenMonitor(value) : value)
      : [[key, value]],
  );
  for (const [key, value] of entries) {
    if (HIDDEN_FIELDS.includes(key) || (summary && SUMMARIZED_FIELDS.includes(key))) continue;
    if (key === "remark") {
      tables.push(h("p", { class: "remark" }, formatValue(value)));
      continue;
    }
    if (key === "reading" && isObject(value)) {
      pairs.push(formatField(key, value.data));
      continue;
    }
    if (key === "link") {
      tables.push(copyable(formatValue(value)));
      continue;
    }
    if (!isRecordList(value)) {
      pairs.push(formatField(key, value, MAX_PAYLOAD_LENGTH));
      continue;
    }
    // The reply to `alert` is a confirmation. `alerts` shows the deliveries.
    if (key === "deliveries") continue;
    tables.push(...renderList(key, value));
  }
  if (!tables.length && !pairs.length) return h("p", { class: "remark" }, "Done");
  return h("div", {}, ...tables, pairs.length > 0 && renderKeyValues(pairs));
}
