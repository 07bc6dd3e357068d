// The chart of a channel's readings, with the limits of its monitor and its alerts.

/** @import { ViewContext } from "../core/app.js" */
/** @import { Monitor } from "../core/monitors.js" */
/** @import { Period } from "../core/plot.js" */
/** @import { AlertInfo } from "../core/protocol.js" */
/** @import { Point } from "../core/readings.js" */
/** @import { Child } from "../lib/tree.js" */
/** @import { Options } from "./controls.js" */

import { FAULTS, fieldName } from "../core/conditions.js";
import { fieldOfAlert, mayEdit } from "../core/monitors.js";
import { channelKey, monitorUrl } from "../core/names.js";
import { linesOf, timeTicks, valueTicks } from "../core/plot.js";
import { mainField, Readings, toNumber } from "../core/readings.js";
import {
  formatMoment,
  formatReading,
  formatShortDate,
  formatTime,
  pluralize,
} from "../lib/format.js";
import { createElement, h, renderTree } from "../lib/tree.js";
import { inline, segments, select, status } from "./controls.js";
import { Query } from "./requests.js";

/** @typedef {{ value: number, label: string, isWarning: boolean }} Limit */

const HOUR_MS = 3_600_000;
const RANGES = {
  Hour: { ms: HOUR_MS, tickMinutes: 15 },
  Day: { ms: 24 * HOUR_MS, tickMinutes: 360 },
  Week: { ms: 7 * 24 * HOUR_MS, tickMinutes: 1440 },
};
/** The least time between two requests for new readings. */
const UPDATE_INTERVAL_MS = 2000;
/** The steps through the points, by key. */
const KEY_STEPS = new Map(
  Object.entries({ ArrowLeft: -1, ArrowRight: 1, PageDown: -20, PageUp: 20, Home: -1e6, End: 1e6 }),
);

/** @param {Point} point */
const describePoint = ({ at, value }) => `${formatReading(value)}, ${formatMoment(at)}`;

/**
 * Returns the horizontal position of a time, in percent.
 * @param {number} at
 * @param {Period} period
 */
const xOf = (at, { start, end }) =>
  Math.round(Math.min(1, Math.max(0, (at - start) / (end - start))) * 10_000) / 100;

/**
 * Returns the vertical position of a value, in percent from the top.
 * @param {number} value
 * @param {number[]} ticks
 */
function yOf(value, ticks) {
  const [lowest = 0, highest = 1] = [ticks[0], ticks.at(-1)];
  return Math.round(((highest - value) / (highest - lowest)) * 10_000) / 100;
}

/**
 * Returns the numeric limits that a monitor has for the value of a field, not for its length or age.
 * @param {Monitor | undefined} monitor
 * @param {string} field
 * @returns {Limit[]}
 */
const limitsOf = (monitor, field) =>
  (monitor?.conditions ?? [])
    .filter((it) => (it.field ?? "") === field && !it.function && /[<>]/.test(it.operator))
    .map(({ operator, limit, is_warning: isWarning = false }) => ({
      value: toNumber(limit),
      label: `${isWarning ? "Warns" : "Alerts"} when it ${FAULTS.get(operator)} ${limit}`,
      isWarning,
    }))
    .filter(({ value }) => !Number.isNaN(value));

export class Chart {
  #element = createElement(h("div", { class: "chart" }));
  #context;
  #readings;
  #update;
  /** @type {Query<AlertInfo[]>} */
  #alerts;
  /** @type {Monitor | undefined} */
  #monitor;
  /** @type {{ field: string, range: keyof typeof RANGES } | undefined} Set by the first numbers. */
  #choice;
  /** @type {Readonly<Pick<AlertInfo, "key" | "opened_at">> | undefined} */
  #subject;
  /** @type {number | undefined} The time that the user points at. */
  #cursorAt;
  /** Changes whenever new readings should be requested. */
  #revision = "";
  #revisedAt = 0;

  /**
   * @param {ViewContext} context
   * @param {() => void} redraw
   * @param {string} channel
   */
  constructor(context, redraw, channel) {
    this.channel = channel;
    this.#context = context;
    this.#readings = new Readings((args) => context.actions.history.fetchMessages(channel, args));
    this.#update = new Query(() => this.#redrawAll(redraw));
    this.#alerts = new Query(this.#draw);
  }

  /**
   * Returns the chart's element, or `null` while there are no numbers to draw.
   * @param {Monitor} [monitor]
   * @param {Readonly<Pick<AlertInfo, "key" | "opened_at">>} [alert] The alert to show at first.
   */
  render(monitor, alert) {
    const isChanged = monitor !== this.#monitor;
    this.#monitor = monitor;
    this.#subject = alert;
    this.#follow();
    if (isChanged) this.#draw();
    return this.#choice ? this.#element : null;
  }

  /** @param {() => void} redrawParent */
  #redrawAll(redrawParent) {
    this.#draw();
    if (!this.#element.isConnected) redrawParent();
  }

  /** Requests new readings when a subscription announces one, or else whenever that is allowed. */
  #follow() {
    const { state, actions } = this.#context;
    if (document.hidden || !state.connection.isOnline) return;
    const now = Date.now();
    const conversation = state.conversations.get(channelKey(this.channel));
    const revision = conversation?.isSubscribed
      ? `${conversation.newestId} ${Math.floor(now / 60_000)}`
      : String(now);
    if (revision !== this.#revision && Math.abs(now - this.#revisedAt) >= UPDATE_INTERVAL_MS) {
      this.#revision = revision;
      this.#revisedAt = now;
    }
    const range = this.#choice?.range;
    this.#update.follow([this.#revision, range], () =>
      this.#readings.load(range ? now - RANGES[range].ms : Infinity),
    );
    if (!range) return;
    this.#alerts.follow(this.#readings.newestAlertId, () =>
      actions.delivery.fetchAlertsOf(this.channel),
    );
  }

  /** Chooses the field and the range that show the alert, the monitor's limit or the newest reading. */
  #choose() {
    const { series, oldestAt, hasOlder } = this.#readings;
    const alert = this.#subject;
    const fields = [...series.keys()];
    const conditions = this.#monitor?.conditions?.filter((it) => !it.function) ?? [];
    const watched = [...conditions.filter((it) => it.holds === false), ...conditions]
      .map((it) => it.field ?? "")
      .find((it) => series.has(it));
    const field = (alert && fieldOfAlert(this.#monitor, alert.key)) ?? watched ?? mainField(fields);
    const newest = field === undefined ? undefined : series.get(field)?.at(-1);
    if (field === undefined || !newest) return undefined;

    const age = Date.now() - Math.min(newest.at, alert ? Date.parse(alert.opened_at) : Infinity);
    if (alert && age > RANGES.Week.ms) return undefined;
    /** @type {keyof typeof RANGES} */
    let range = age > RANGES.Day.ms ? "Week" : "Day";
    // A full page within minutes means that a day is more than a chart reads.
    if (Date.now() - oldestAt < (hasOlder ? HOUR_MS / 2 : HOUR_MS)) range = "Hour";
    return { field, range };
  }

  #draw = () => {
    this.#choice ??= this.#choose();
    if (!this.#choice) return;
    // The user may have chosen a longer period.
    if (this.#element.checkVisibility()) this.#follow();
    const { field, range } = this.#choice;
    const points = this.#readings.series.get(field) ?? [];
    // The hub's clock may be ahead.
    const end = Math.max(Date.now(), points.at(-1)?.at ?? 0);
    const period = { start: end - RANGES[range].ms, end };
    const lines = linesOf(points, period);
    const shown = lines.flat();
    const distance = (/** @type {Point} */ { at }) => Math.abs(at - (this.#cursorAt ?? end));
    const [current] = shown.toSorted((a, b) => distance(a) - distance(b));
    const children = [
      this.#renderControls(this.#choice, current),
      this.#renderPlot(this.#choice, period, lines, current),
      this.#renderLegend(field, period, shown),
    ];
    renderTree(this.#element, children, this.#draw);
  };

  /**
   * @param {{ field: string, range: string }} choice
   * @param {Point | undefined} current
   */
  #renderControls(choice, current) {
    const { isProbe } = this.#readings;
    /** @type {Options} */
    const fields = [...this.#readings.series.keys()].map((it) => [it, fieldName(it, isProbe)]);
    /** @type {Options} */
    const ranges = Object.keys(RANGES).map((name) => [name, name]);
    return inline(
      (fields.length > 1 || choice.field) && select(choice, "field", "Field", fields),
      current &&
        h("p", {}, h("b", {}, formatReading(current.value)), ` ${formatMoment(current.at)}`),
      // The form keeps the radio buttons of several charts apart.
      h("form", { class: "push" }, segments(choice, "range", "Period", ranges)),
    );
  }

  /**
   * Returns the times of the alerts in a period, without those about a device's other fields. Every
   * alert of a probe is about the same address.
   * @param {string} field
   * @param {Period} period
   * @returns {Period[]}
   */
  #alertsIn(field, { start, end }) {
    return (this.#alerts.value ?? [])
      .filter(
        ({ key }) => this.#monitor?.probe || (fieldOfAlert(this.#monitor, key) ?? field) === field,
      )
      .map(({ opened_at, resolved_at }) => ({
        start: Date.parse(opened_at),
        end: resolved_at ? Date.parse(resolved_at) : end,
      }))
      .filter((alert) => alert.end > start);
  }

  /**
   * @param {{ field: string, range: keyof typeof RANGES }} choice
   * @param {Period} period
   * @param {Point[][]} lines
   * @param {Point | undefined} current
   */
  #renderPlot({ field, range }, period, lines, current) {
    const points = lines.flat();
    const limits = limitsOf(this.#monitor, field);
    const values = [...points, ...limits].map(({ value }) => value);
    // Without zero on the axis, the jitter of a response time would fill the chart.
    if (values.length && field === "ms") values.push(0);
    const ticks = values.length ? valueTicks(values) : [];
    /** @param {Point} point */
    const position = ({ at, value }) => `${xOf(at, period)} ${yOf(value, ticks)}`;
    /** @param {number} value */
    const level = (value) => `M0 ${yOf(value, ticks)}H100`;
    /** @param {Period} band */
    const band = ({ start, end }) =>
      `M${xOf(start, period)} 0H${xOf(end, period)}V100H${xOf(start, period)}z`;
    /**
     * @param {string} name
     * @param {string[]} parts
     */
    const path = (name, parts) => h("path", { class: name, d: parts.join("") });
    const { oldestAt } = this.#readings;
    const unknown = oldestAt > period.start ? [{ ...period, end: oldestAt }] : [];
    const dots = lines.filter((line) => line.length === 1 || points.length < 30).flat();
    const svg = h(
      "svg",
      { viewBox: "0 0 100 100", preserveAspectRatio: "none" },
      path("unknown", unknown.map(band)),
      path("alerts", this.#alertsIn(field, period).map(band)),
      path("grid", ticks.map(level)),
      ...limits.map((it) => path(it.isWarning ? "limit warn" : "limit bad", [level(it.value)])),
      path(
        "values",
        lines.map((line) => `M${line.map(position).join(" ")}`),
      ),
      path(
        "dots",
        dots.map((point) => `M${position(point)}h0`),
      ),
      current && path("cursor", [`M${position(current)}h0`]),
    );

    const valueLabels = ticks.map((value) =>
      h("span", { class: "y", style: `top: ${yOf(value, ticks)}%` }, formatReading(value)),
    );
    // A label at the right edge would not fit.
    const times = timeTicks(period, RANGES[range].tickMinutes).filter((at) => xOf(at, period) < 97);
    const timeLabels = times.map((at) => {
      const text = range === "Week" ? formatShortDate(at).slice(0, 3) : formatTime(at);
      return h("span", { class: "x", style: `left: ${xOf(at, period)}%` }, text);
    });
    const width = Math.max(2, ...ticks.map((value) => formatReading(value).length));
    return h(
      "div",
      {
        class: "plot",
        style: `margin-left: ${width + 1}ch`,
        ...(current && this.#sliderProps(period, points, current)),
      },
      svg,
      ...valueLabels,
      ...timeLabels,
      !current && h("p", {}, `No values in the last ${range.toLowerCase()}`),
    );
  }

  /**
   * Makes the plot a slider over its points, for pointers, keyboards and screen readers.
   * @param {Period} period
   * @param {Point[]} points
   * @param {Point} current
   */
  #sliderProps({ start, end }, points, current) {
    const index = points.indexOf(current);
    /** @param {Event} event */
    const point = (event) => {
      const { clientX, currentTarget } = /** @type {PointerEvent} */ (event);
      const { left, width } = /** @type {Element} */ (currentTarget).getBoundingClientRect();
      this.#cursorAt = start + ((clientX - left) / width) * (end - start);
    };
    /** @param {Event} event */
    const release = (event) => {
      // A finger hides the chart, so its choice stays.
      if (/** @type {PointerEvent} */ (event).pointerType !== "touch") this.#cursorAt = undefined;
    };
    /** @param {Event} event */
    const onkeydown = (event) => {
      const step = KEY_STEPS.get(/** @type {KeyboardEvent} */ (event).key);
      if (!step) return;
      event.preventDefault();
      this.#cursorAt = points[Math.max(0, index + step)]?.at;
    };
    return {
      role: "slider",
      tabindex: 0,
      "aria-label": `Readings of ${this.channel}`,
      "aria-valuemin": 0,
      "aria-valuemax": points.length - 1,
      "aria-valuenow": index,
      "aria-valuetext": describePoint(current),
      onpointerdown: point,
      onpointermove: point,
      onpointerleave: release,
      onblur: release,
      onkeydown,
    };
  }

  /**
   * @param {string} field
   * @param {Period} period
   * @param {Point[]} points
   */
  #renderLegend(field, period, points) {
    const { oldestAt, hasOlder, isFull } = this.#readings;
    const values = points.map(({ value }) => value);
    const [lowest, highest] = [Math.min(...values), Math.max(...values)].map(formatReading);
    const { length: alertCount } = this.#alertsIn(field, period);
    /**
     * @param {string} style
     * @param {Child} text
     */
    const entry = (style, text) => h("li", {}, style && h("i", { class: style }), text);
    let origin = isFull ? "Too many readings to draw before" : "Loading the readings before";
    if (!hasOlder) origin = "History starts";
    const monitor = this.#monitor;
    const mayAdd =
      !monitor ||
      Boolean(monitor.pattern) ||
      (monitor.kind !== "ping" && mayEdit(this.#context.state, monitor));
    const href = monitorUrl(this.channel, field);
    return h(
      "ul",
      { class: "legend" },
      values.length > 1 && entry("", `Lowest ${lowest}, highest ${highest}`),
      ...limitsOf(this.#monitor, field).map(({ label, isWarning }) =>
        entry(isWarning ? "limit warn" : "limit bad", label),
      ),
      alertCount > 0 && entry("alerts", pluralize(alertCount, "alert")),
      oldestAt > period.start &&
        oldestAt < Infinity &&
        entry("unknown", `${origin} ${formatMoment(oldestAt)}`),
      this.#update.error && entry("", status("bad", `Not up to date: ${this.#update.error}`)),
      mayAdd && h("li", { class: "push" }, h("a", { class: "button", href }, "Alert me when…")),
    );
  }
}
