// The rules and the names of monitors. Performs no I/O.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { ReadonlyState } from "./app.js" */
/** @import { MonitorInfo } from "./protocol.js" */

import { kindOf } from "./names.js";
import { findPerson, isOwnAccount } from "./people.js";

/** @typedef {DeepReadonly<MonitorInfo>} Monitor */

/** The most devices that a dry run lists. */
const MAX_PREVIEWED_DEVICES = 20;
/** The keys of the alerts that a monitor opens apart from its conditions. */
const ALERT_KEYS = ["heartbeat", "probe", "certificate", "no-data"];

/**
 * Returns the worst verdict of a monitor's conditions, or `undefined` if none has one.
 * @param {Monitor} monitor
 */
export function toneOfFaults({ conditions = [] }) {
  const faults = conditions.filter(({ holds }) => holds === false);
  if (faults.length) return faults.every(({ is_warning }) => is_warning) ? "warn" : "bad";
  return conditions.some(({ holds }) => holds) ? "good" : undefined;
}

/**
 * Counts the devices that a dry run lists because they are not up, worst first. If the list is cut
 * off, its last count is partial.
 * @param {Monitor} monitor The monitor of a pattern.
 */
export function tallyDevices({ devices = [], device_count = 0 }) {
  /** @type {("bad" | "warn" | "unknown")[]} */
  const tones = devices.map((device) => {
    const tone = toneOfFaults(device);
    return tone === "bad" || tone === "warn" ? tone : "unknown";
  });
  const isCutOff = devices.length >= MAX_PREVIEWED_DEVICES && device_count > devices.length;
  return [...Map.groupBy(tones, (tone) => tone)].map(([tone, { length }]) => ({
    tone,
    count: length,
    isPartial: isCutOff && tone === tones.at(-1),
  }));
}

/**
 * Returns a monitor's conditions without those of the patterns that cover it.
 * @param {Monitor} [monitor]
 */
export const ownConditions = (monitor) => monitor?.conditions?.filter((it) => !it.pattern) ?? [];

/**
 * Returns the channels of the monitors that a monitor needs.
 * @param {Monitor} [monitor]
 */
export const needsOf = (monitor) =>
  monitor?.spec?.needs?.map((name) => name.replace(/^#/, "")) ?? [];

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
