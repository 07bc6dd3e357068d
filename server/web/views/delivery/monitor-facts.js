// The facts at the top of an unfolded monitor: its schedule, its uptime and what it depends on.

/** @import { Monitor } from "../../core/monitors.js" */

import { needsOf } from "../../core/monitors.js";
import { monitorUrl } from "../../core/names.js";
import { formatMoment } from "../../lib/format.js";
import { h } from "../../lib/tree.js";
import { hint, line } from "../controls.js";
import { describeSchedule } from "./descriptions.js";
import { describeLastSuccess } from "./monitor-summary.js";
import { renderUptime } from "./uptime.js";

/** @param {string} label */
export const statusPageLink = (label, className = "") =>
  h("a", { class: className, href: "/v1/status", target: "_blank" }, label);

/**
 * @param {string} label
 * @param {string[]} channels
 */
function linksLine(label, channels) {
  const links = channels.map((channel) => h("a", { href: monitorUrl(channel) }, channel));
  return links.length > 0 && line(label, h("p", { class: "inline" }, ...links));
}

/** @param {Monitor} monitor */
function describeTimes(monitor) {
  const { deadline, grace_s, device_count } = monitor;
  const sentences = [describeSchedule(monitor)];
  if (device_count === undefined) sentences.push(describeLastSuccess(monitor));
  if (deadline) {
    const due = Date.parse(deadline) - grace_s * 1000;
    sentences.push(`Due ${formatMoment(due)}, deadline ${formatMoment(deadline)}`);
  }
  return `${sentences.join(". ")}.`;
}

/**
 * @param {Monitor} monitor
 * @param {readonly Monitor[]} all The monitors among which to look for its dependents.
 */
export function renderMonitorFacts(monitor, all) {
  const { channel, problem, uptime, spec } = monitor;
  const dependents = all.filter((other) => needsOf(other).includes(channel));
  return [
    problem && line("Problem", h("p", {}, problem)),
    line("Watches", h("p", {}, describeTimes(monitor))),
    uptime && line("Uptime", ...renderUptime(uptime)),
    linksLine("Needs", needsOf(monitor)),
    linksLine(
      "Needed by",
      dependents.map((dependent) => dependent.channel),
    ),
    spec?.public &&
      line("Public name", h("p", {}, statusPageLink(spec.public)), spec.note && hint(spec.note)),
  ];
}
