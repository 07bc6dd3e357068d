// The elements that the lists of alerts and routes have in common.

/** @import { Child } from "../../lib/tree.js" */
/** @import { Badge } from "./descriptions.js" */

import { channelKey, channelTitle, isQuestionsChannel, urlOf } from "../../core/names.js";
import { formatDateTime, formatRelative } from "../../lib/format.js";
import { h } from "../../lib/tree.js";

/** @param {Badge} badge */
export const renderBadge = ({ label, tone }) => h("span", { class: `badge ${tone}` }, label);

/** @param {string} channel A channel or pattern. */
export const channelLink = (channel) =>
  isQuestionsChannel(channel)
    ? h("span", {}, channelTitle(channel))
    : h("a", { href: urlOf(channelKey(channel)) }, channelTitle(channel));

/**
 * Renders a fact such as "Opened 3 min ago", with the exact time as its tooltip.
 * @param {string} prefix
 * @param {string} timestamp
 */
export const timedFact = (prefix, timestamp, suffix = "") =>
  h(
    "span",
    {},
    `${prefix} `,
    h("time", { datetime: timestamp, title: formatDateTime(timestamp) }, formatRelative(timestamp)),
    suffix,
  );

/**
 * Renders short facts on one line, which wraps between them.
 * @param {...Child} facts
 */
export const renderFacts = (...facts) =>
  h("p", { class: "facts" }, ...facts.map((fact) => fact && h("span", {}, fact)));

const ALERT_TABS = {
  Unresolved: "/?alerts",
  Resolved: "/?alerts&resolved",
  Report: "/?alerts&report",
};

/** @param {keyof typeof ALERT_TABS} current */
export const renderAlertTabs = (current) =>
  h(
    "nav",
    { class: "tabs", "aria-label": "Views" },
    ...Object.entries(ALERT_TABS).map(([label, href]) =>
      h("a", { href, "aria-current": label === current && "true" }, label),
    ),
  );

/**
 * @param {string} title
 * @param {Child} control Displayed with the title.
 * @param {...Child} content
 */
export const renderSection = (title, control, ...content) =>
  h(
    "section",
    { class: "dashboard-section", "aria-label": title },
    h("h2", {}, title, control),
    h("div", {}, ...content),
  );
