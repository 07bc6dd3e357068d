// The conditions and options of monitors. Performs no I/O.
//
// The hub's conditions say what should hold. The web client always shows the opposite, the fault,
// because people ask to be alerted when something is wrong.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { ReadonlyState } from "./app.js" */
/** @import { ConditionInfo, MonitorInfo } from "./protocol.js" */

import { kindOf } from "./names.js";
import { findPerson, isOwnAccount } from "./people.js";

/** @typedef {DeepReadonly<MonitorInfo>} Monitor */

/** The words for a fault, by the operator of the condition that it violates. */
export const FAULTS = new Map([
  ["<=", "is above"],
  [">=", "is below"],
  ["<", "is at least"],
  [">", "is at most"],
  ["!=", "is"],
  ["==", "is not"],
  ["contains", "does not contain"],
]);
/** The names for the fields of a probe's reading. */
export const PROBE_FIELDS = new Map([
  ["ms", "response time in ms"],
  ["status", "HTTP status"],
  ["cert_days", "days left on the certificate"],
  ["body", "response text"],
]);
/** The keys of the alerts that a monitor opens apart from its conditions. */
const ALERT_KEYS = ["heartbeat", "probe", "certificate"];

/**
 * @param {string} field Empty for the whole payload.
 * @param {boolean} isProbe
 */
export const fieldName = (field, isProbe) =>
  (isProbe && PROBE_FIELDS.get(field)) || field || "the value";

/**
 * Describes the fault that violates a condition: "Warns when battery is below 15".
 * @param {DeepReadonly<ConditionInfo>} condition
 * @param {boolean} isProbe
 */
export const describeCondition = ({ field = "", operator, limit, is_warning }, isProbe) =>
  `${is_warning ? "Warns" : "Alerts"} when ${fieldName(field, isProbe)} ${FAULTS.get(operator)} ${limit}`;

/** @param {string} text */
function quote(text) {
  if (/^-?\w([\w.-]*\w)?$/.test(text) && text !== "contains") return text;
  return text.includes('"') ? `'${text}'` : `"${text}"`;
}

/**
 * Returns a condition in the hub's syntax.
 * @param {{ field: string, operator: string, limit: string }} condition
 */
export const formatCondition = ({ field, operator, limit }) =>
  `${field && quote(field)} ${operator} ${quote(limit)}`.trim();

/**
 * Returns a monitor's conditions without those of the patterns that cover it.
 * @param {Monitor} [monitor]
 */
export const ownConditions = (monitor) => monitor?.conditions?.filter((it) => !it.pattern) ?? [];

/**
 * Whether a monitor has opened an alert.
 * @param {Monitor} monitor
 * @param {{ readonly channel: string, readonly key: string }} alert
 */
export const hasOpened = ({ channel, conditions = [] }, alert) =>
  alert.channel === channel &&
  (ALERT_KEYS.includes(alert.key) || conditions.some(({ key }) => key === alert.key));

/**
 * Returns the field that an alert is about, or `undefined` if it is about all of them.
 * @param {Monitor | undefined} monitor
 * @param {string} key
 */
export function fieldOfAlert(monitor, key) {
  if (monitor?.probe && key === "certificate") return "cert_days";
  const condition = monitor?.conditions?.find((it) => it.key === key);
  return condition && (condition.field ?? "");
}

/**
 * @param {ReadonlyState} state
 * @param {Monitor} monitor
 */
export const isOwner = (state, { owner }) =>
  owner ? isOwnAccount(state, owner) : !state.user.account;

/**
 * An admin may delete a member's monitor, but must not rely on a ping URL that the member knows.
 * @param {ReadonlyState} state
 * @param {Monitor} monitor
 */
export function mayEdit(state, monitor) {
  const { owner, channel, probe } = monitor;
  if (probe) return state.isAdmin;
  if (isOwner(state, monitor)) return true;
  const hasPingUrl = kindOf(channel) !== "pattern";
  return state.isAdmin && (!hasPingUrl || !owner || Boolean(findPerson(state, owner)?.admin));
}

/**
 * Adds the scheme to a web address that lacks one.
 * @param {string} text
 */
export const withScheme = (text) => (!text || text.includes("://") ? text : `https://${text}`);

/**
 * Suggests a channel for the probe of an address: `web.shop-example-org`.
 * @param {string} address
 */
export function channelForAddress(address) {
  const host = URL.canParse(address) ? new URL(address).hostname : "";
  const name = host
    .replace(/^www\./, "")
    .match(/\w+/g)
    ?.join("-");
  return name ? `${address.startsWith("http") ? "web" : "hosts"}.${name}` : "";
}

/**
 * Returns the channel or pattern of an MQTT topic, and any other name unchanged. This is enough to
 * look up readings. Only the hub knows all the rules, which docs/reference/mqtt.md lists.
 * @param {string} name
 */
export function channelOfTopic(name) {
  if (!name.includes("/")) return name;
  const tokens = new Map(Object.entries({ "+": "*", "#": ">", "": "%" }));
  const levels = name.split("/");
  return levels.map((level) => tokens.get(level) ?? level.replaceAll(".", "%2E")).join(".");
}

/**
 * Returns the patterns of channels that differ in one part of their names, with the number of
 * channels. The largest group comes first.
 * @param {string[]} channels
 */
export function groupsOf(channels) {
  const patterns = channels.flatMap((channel) => {
    const tokens = channel.split(".");
    return tokens.slice(1).map((_, index) => tokens.with(index + 1, "*").join("."));
  });
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const pattern of patterns) counts.set(pattern, (counts.get(pattern) ?? 0) + 1);
  return [...counts]
    .map(([pattern, count]) => ({ pattern, count }))
    .filter(({ count }) => count > 1)
    .sort((a, b) => b.count - a.count);
}
