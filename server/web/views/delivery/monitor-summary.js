// The line that sums up a monitor in the list.

/** @import { Monitor } from "../../core/monitors.js" */

import { isFault } from "../../core/monitor-list.js";
import { formatPercent } from "../../core/uptime.js";
import { formatMoment } from "../../lib/format.js";
import { h, icon } from "../../lib/tree.js";
import { describeSchedule } from "./descriptions.js";
import { renderBars } from "./uptime.js";

/** @type {Record<Monitor["state"], { label: string, tone: string, sign: string }>} */
export const STATES = {
  new: { label: "New", tone: "soft", sign: "ring" },
  up: { label: "Up", tone: "good", sign: "check" },
  running: { label: "Running", tone: "soft", sign: "play" },
  late: { label: "Late", tone: "warn", sign: "high" },
  down: { label: "Down", tone: "bad", sign: "max" },
  "no-data": { label: "No data", tone: "soft", sign: "ring" },
  pending: { label: "Pending", tone: "warn", sign: "clock" },
  warning: { label: "Warning", tone: "warn", sign: "high" },
};
const MAINTENANCE = { label: "Maintenance", tone: "planned", sign: "bell-off" };
const HELD = { label: "Held", tone: "soft", sign: "max" };

/** What counts as a success, for each kind of monitor. */
const SUCCESSES = { ping: "success", activity: "reading", probe: "good answer" };

/**
 * Returns how a monitor's state is displayed. The reason why it does not page takes precedence.
 * @param {Monitor} monitor
 */
export function stateOf(monitor) {
  if (monitor.maintenance_until) return MAINTENANCE;
  return monitor.held_by ? HELD : STATES[monitor.state];
}

/** @param {Monitor} monitor */
export function describeLastSuccess({ kind, last_success_at }) {
  const success = SUCCESSES[kind];
  return last_success_at ? `Last ${success} ${formatMoment(last_success_at)}` : `No ${success} yet`;
}

/**
 * Says why a monitor is in its state, or else what it watches.
 * @param {Monitor} monitor
 * @returns {string}
 */
export function describeState(monitor) {
  const { state, problem, maintenance_until, devices = [] } = monitor;
  if (maintenance_until) {
    return `${STATES[state].label}, silenced until ${formatMoment(maintenance_until)}`;
  }
  if (monitor.held_by) return `Down, held by ${monitor.held_by}`;

  const troubled = devices.filter(isFault);
  if (troubled.length) {
    const faults = troubled.map((device) => `${device.channel}: ${describeState(device)}`);
    // The hub lists only some of many faults, and then says how many there are.
    return (problem && state === "down" ? [problem, ...faults] : faults).join("; ");
  }
  if (problem && monitor.kind === "ping") return `${problem}. ${describeLastSuccess(monitor)}`;
  return problem ?? (isFault(monitor) ? describeLastSuccess(monitor) : describeSchedule(monitor));
}

/**
 * Returns the cells of a monitor's line.
 * @param {Monitor} monitor
 */
export function renderSummary(monitor) {
  const { channel, uptime } = monitor;
  const { label, tone, sign } = stateOf(monitor);
  const reason = describeState(monitor);
  return [
    icon(sign, "", tone),
    h("span", { class: `verdict ${tone}` }, label),
    h("span", { class: "name", title: channel }, channel),
    uptime && renderBars(uptime),
    h("span", { class: "percent" }, formatPercent(uptime)),
    h("span", { class: `reason ${tone}`, title: reason }, reason),
    icon("forward", "", "fold"),
  ];
}
