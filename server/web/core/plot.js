// The geometry of a chart. Needs no DOM. All times are in Unix milliseconds.

/** @import { Point } from "./readings.js" */

/** @typedef {{ start: number, end: number }} Period */

/** A chart draws at most two points in each of this many columns. */
export const COLUMNS = 400;
/** A pause of this many usual intervals is a gap. */
const GAP_INTERVALS = 3;

/**
 * Returns the longest pause between two points that is not a gap. The usual interval is the 90th
 * percentile, because many devices report in bursts.
 * @param {Point[]} points Oldest first.
 */
function longestPause(points) {
  const intervals = Float64Array.from(points.slice(1), ({ at }, i) => at - (points[i]?.at ?? at));
  return GAP_INTERVALS * (intervals.sort()[Math.floor((intervals.length - 1) * 0.9)] ?? Infinity);
}

/**
 * Returns the lines between the gaps in a period. Each column keeps its lowest and its highest
 * point, so that no spike is lost, and the newest point is always kept.
 * @param {Point[]} points Oldest first.
 * @param {Period} period
 */
export function linesOf(points, { start, end }) {
  const width = (end - start) / COLUMNS;
  const maxPause = Math.max(longestPause(points), width);
  /** @type {Point[][]} */
  const lines = [];
  const shown = points.filter(({ at }) => at >= start && at <= end);
  /** @type {Map<number, Point[]>} */
  const columns = new Map();
  for (const point of shown) {
    const index = Math.floor(point.at / width);
    if (!columns.has(index)) columns.set(index, []);
    columns.get(index)?.push(point);
  }
  let previousAt = -Infinity;
  for (const column of columns.values()) {
    const measured = column.filter(({ value }) => !Number.isNaN(value));
    const [first] = measured;
    if (first) {
      if (!lines.length || first.at - previousAt > maxPause) lines.push([]);
      const lowest = measured.reduce((a, b) => (b.value < a.value ? b : a));
      const highest = measured.reduce((a, b) => (b.value > a.value ? b : a));
      const kept = [lowest, highest, shown.at(-1)];
      lines.at(-1)?.push(...measured.filter((point) => kept.includes(point)));
    }
    previousAt = measured.at(-1)?.at ?? -Infinity;
  }
  return lines;
}

/**
 * Returns from two to seven round, evenly spaced numbers that enclose some values.
 * @param {number[]} values Not empty.
 */
export function valueTicks(values) {
  const [min, max] = [Math.min(...values), Math.max(...values)];
  const isFlat = max - min <= Math.abs(max) * 1e-9;
  const margin = isFlat ? Math.max(Math.abs(max) / 100, Number(Number.isInteger(max))) : 0;
  const least = (max - min + 2 * margin) / 5;
  const power = 10 ** Math.floor(Math.log10(least));
  const step = power * ([1, 2, 5].find((factor) => factor * power >= least) ?? 10);
  const first = Math.floor((min - margin) / step);
  const length = Math.ceil((max + margin) / step) - first + 1;
  return Array.from({ length }, (_, index) => Number(((first + index) * step).toPrecision(12)));
}

/**
 * Returns the times in a period at which the local clock shows a multiple of some minutes.
 * @param {Period} period
 * @param {number} minutes A divisor of a day.
 */
export function timeTicks({ start, end }, minutes) {
  const ticks = [];
  for (let count = 0, at = start; at < end; count++) {
    at = new Date(start).setHours(0, count * minutes, 0, 0);
    if (at > start && at < end) ticks.push(at);
  }
  return ticks;
}
