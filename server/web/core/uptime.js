// What the uptime of a monitor and its bars mean. Performs no I/O.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { Uptime, UptimeBar } from "./protocol.js" */

import { formatDuration } from "../lib/format.js";

/** @typedef {"up" | "short" | "long" | "maintenance" | "none"} BarKind */

/** The periods that the user can choose, in the hub's notation, with their names. */
export const SPANS = new Map([
  ["24h", "24 hours"],
  ["30d", "30 days"],
  ["90d", "90 days"],
]);

/**
 * Returns the period that a URL selects.
 * @param {Readonly<Record<string, string>>} query
 */
export const spanOf = ({ span = "" }) => (SPANS.has(span) ? span : "30d");

/**
 * Classifies a bar as the status page does: a failure is long from 1/24 of the time.
 * @param {Readonly<UptimeBar>} bar
 * @returns {BarKind}
 */
export function kindOfBar({ up_s = 0, down_s = 0, maintenance_s = 0 }) {
  if (down_s) return 24 * down_s >= up_s + down_s ? "long" : "short";
  if (maintenance_s) return "maintenance";
  return up_s ? "up" : "none";
}

/**
 * Says what has happened in some bars: "Failed for 5 min, maintenance for 2 h".
 * @param {readonly Readonly<UptimeBar>[]} bars
 */
export function describeBars(bars) {
  /** @param {keyof UptimeBar} field */
  const total = (field) => bars.reduce((sum, bar) => sum + (bar[field] ?? 0), 0);
  const down = total("down_s");
  const maintenance = total("maintenance_s");
  if (!down && !maintenance && !total("up_s")) return "No data";
  const failure = down ? `Failed for ${formatDuration(down)}` : "No failure";
  return maintenance ? `${failure}, maintenance for ${formatDuration(maintenance)}` : failure;
}

/**
 * Formats an uptime with both decimals, so that a column of them lines up. Empty if it is unknown.
 * @param {DeepReadonly<Uptime>} [uptime]
 */
export function formatPercent(uptime) {
  if (uptime?.percent === undefined) return "";
  return uptime.percent === 100 ? "100 %" : `${uptime.percent.toFixed(2)} %`;
}
