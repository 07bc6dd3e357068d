// A small line chart without axes.

import { h } from "../../lib/tree.js";

const WIDTH = 120;
const HEIGHT = 24;
/** The vertical range of the line, inset so that the stroke is not clipped. */
const BASELINE = 23;
const AMPLITUDE = 21;

/**
 * @param {readonly number[]} values
 * @param {number} max The value at the top of the chart.
 */
export function renderSparkline(values, max = Math.max(...values, 1)) {
  // A line needs two points.
  const samples = values.length > 1 ? values : [values[0] ?? 0, values[0] ?? 0];
  const points = samples.map((value, index) => {
    const x = (index * WIDTH) / (samples.length - 1);
    const y = BASELINE - (value / max) * AMPLITUDE;
    return `${x.toFixed(1)} ${y.toFixed(1)}`;
  });
  const line = `M${points.join(" ")}`;
  return h(
    "svg",
    {
      class: "sparkline",
      viewBox: `0 0 ${WIDTH} ${HEIGHT}`,
      preserveAspectRatio: "none",
      "aria-hidden": "true",
    },
    h("path", { class: "area", d: `${line} V${HEIGHT} H0z` }),
    h("path", { d: line }),
  );
}
