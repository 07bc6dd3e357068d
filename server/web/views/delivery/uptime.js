// The bars of a monitor's uptime.

/** @import { Uptime } from "../../core/protocol.js" */
/** @import { BarKind } from "../../core/uptime.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */

import { describeBars, formatPercent, kindOfBar } from "../../core/uptime.js";
import { formatDuration, formatPeriod } from "../../lib/format.js";
import { h } from "../../lib/tree.js";

/**
 * The kinds differ in shape too, for those who cannot tell the colors apart. A shape is 4 units
 * wide and up to 14 high, and its path starts at the bottom left.
 * @type {Record<BarKind, { label: string, shape: string }>}
 */
const KINDS = {
  up: { label: "Up", shape: "v-14h4v14z" },
  short: { label: "Short failure", shape: "v-10h4v10z" },
  long: { label: "Long failure", shape: "v-6h4v6z" },
  maintenance: { label: "Maintenance", shape: "v-6h4v6zm0 -8v-6h4v6z" },
  none: { label: "No data", shape: "v-2h4v2z" },
};
const BAR_PITCH = 6;

/**
 * Draws the bars with one path for each kind, so that a list of hundreds stays quick.
 * @param {DeepReadonly<Uptime>} uptime
 */
export function renderBars({ bars }) {
  const byKind = Map.groupBy(bars.entries(), ([, bar]) => kindOfBar(bar));
  const paths = [...byKind].map(([kind, entries]) => {
    const shapes = entries.map(([index]) => `M${index * BAR_PITCH + 1} 14${KINDS[kind].shape}`);
    return h("path", { class: kind, d: shapes.join("") });
  });
  const props = {
    class: "bars",
    viewBox: `0 0 ${bars.length * BAR_PITCH} 14`,
    preserveAspectRatio: "none",
    role: "img",
    "aria-label": describeBars(bars),
  };
  return h("svg", props, ...paths);
}

/**
 * Renders the uptime in words, and large bars that tell their times when the user points at them.
 * @param {DeepReadonly<Uptime>} uptime
 */
export function renderUptime(uptime) {
  const { bars, span_s } = uptime;
  const barMs = (span_s * 1000) / bars.length;
  const tooltips = bars.map((bar, index) => {
    const start = Date.now() - (bars.length - index) * barMs;
    const period = formatPeriod({ start, end: start + barMs });
    return h("span", { title: `${period}: ${describeBars([bar])}` });
  });
  const percent = h("b", {}, formatPercent(uptime) || "Unknown");
  return [
    h("p", {}, percent, ` in the last ${formatDuration(span_s)}. ${describeBars(bars)}.`),
    h("div", { class: "large-bars", "aria-hidden": "true" }, renderBars(uptime), ...tooltips),
  ];
}

/** Explains the kinds of bars. */
export function renderBarLegend() {
  const entries = Object.entries(KINDS).map(([kind, { label, shape }]) => {
    const path = h("path", { class: kind, d: `M0 14${shape}` });
    const props = { class: "bars", viewBox: "0 0 4 14", "aria-hidden": "true" };
    return h("li", {}, h("svg", props, path), label);
  });
  return h("ul", { class: "foot legend" }, ...entries);
}
