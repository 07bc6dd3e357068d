// The wording for alerts, deliveries, monitors and routes. Needs no DOM.

/** @import { AlertInfo, DeliveryInfo, MonitorInfo, RouteInfo } from "../../core/protocol.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */

import { formatDateTime, formatInterval, pluralize } from "../../lib/format.js";

/** @typedef {"bad" | "warning" | "good" | "neutral"} Tone */
/** @typedef {{ label: string, tone: Tone }} Badge */
/** @typedef {{ at: string, text: string, badge?: Badge, detail?: string, error?: string }} Step */

/** @type {Record<AlertInfo["state"], Badge>} */
export const ALERT_BADGES = {
  open: { label: "Open", tone: "bad" },
  acked: { label: "Acknowledged", tone: "warning" },
  resolved: { label: "Resolved", tone: "good" },
};

/**
 * No label may suggest that a person has seen the notification. Only an acknowledgment shows that.
 * @type {Record<DeliveryInfo["state"], Badge>}
 */
const DELIVERY_BADGES = {
  queued: { label: "Queued", tone: "neutral" },
  retrying: { label: "Retrying", tone: "warning" },
  accepted: { label: "Accepted by the service", tone: "good" },
  bundled: { label: "Counted in another page", tone: "good" },
  failed: { label: "Failed", tone: "bad" },
  canceled: { label: "Canceled", tone: "neutral" },
};

/** @type {Record<DeliveryInfo["reason"], string>} */
const REASONS = {
  opened: "Notification",
  escalated: "Escalation",
  repeated: "Reminder",
  acked: "Notice of the acknowledgment",
  resolved: "Notice of the resolution",
};

const KINDS = new Map([
  ["webpush", "push"],
  ["mail", "e-mail"],
  ["slack", "Slack"],
  ["discord", "Discord"],
  ["telegram", "Telegram"],
  ["apprise", "Apprise"],
  ["ntfy-ios", "ntfy for iOS"],
]);

/**
 * @param {Readonly<DeliveryInfo>} delivery
 * @returns {Step}
 */
function deliveryStep({ route, kind, person, reason, state, queued_at, attempts, error }) {
  const recipient = person ? ` to ${person}` : "";
  return {
    at: queued_at,
    text: `${REASONS[reason]}${recipient} by ${KINDS.get(kind) ?? kind}`,
    badge: DELIVERY_BADGES[state],
    detail: `Route ${route}${attempts > 1 ? `, ${pluralize(attempts, "attempt")}` : ""}`,
    error: state === "accepted" ? undefined : error,
  };
}

/**
 * Says whether an alert pages somebody: "Next page at 14:05".
 * @param {DeepReadonly<AlertInfo>} alert
 */
export function describePaging({ paging, next_page_at = "", silenced_until, silenced_by }) {
  if (silenced_until) return `Silenced by ${silenced_by} until ${formatDateTime(silenced_until)}`;
  if (paging === "nobody") return "Pages nobody";
  if (paging === "below-priority") return "Below the priority of its routes";
  if (paging === "quiet-hours") return `Held by quiet hours until ${formatDateTime(next_page_at)}`;
  return paging && `Next page at ${formatDateTime(next_page_at)}`;
}

/**
 * Returns the history of an alert, oldest first.
 * @param {DeepReadonly<AlertInfo>} alert
 */
export function timelineOf(alert) {
  const { opened_at, acked_at, acked_until, resolved_at, deliveries = [] } = alert;
  /** @type {Step[]} */
  const steps = [{ at: opened_at, text: `Opened by ${alert.opened_by}` }];
  if (acked_at) {
    const detail = acked_until && `Reopens at ${formatDateTime(acked_until)}`;
    steps.push({ at: acked_at, text: `Acknowledged by ${alert.acked_by}`, detail });
  }
  if (resolved_at) steps.push({ at: resolved_at, text: `Resolved by ${alert.resolved_by}` });
  // The sort is stable, so a change stays ahead of the notifications that it caused.
  return [...steps, ...deliveries.map(deliveryStep)].sort(
    (a, b) => Date.parse(a.at) - Date.parse(b.at),
  );
}

/**
 * Describes a monitor's schedule: "Every 1 d, with 1 h of grace".
 * @param {DeepReadonly<MonitorInfo>} monitor
 */
export function describeSchedule({ every_s = 0, cron, tz, grace_s }) {
  const schedule = cron
    ? `Cron ${cron}${tz ? ` (${tz})` : ""}`
    : `Every ${formatInterval(every_s)}`;
  return grace_s ? `${schedule}, with ${formatInterval(grace_s)} of grace` : schedule;
}

/**
 * Describes what a route sends: "Alerts unacknowledged for 15 min, repeated every 5 min for 3 h".
 * @param {Readonly<RouteInfo>} route
 */
export function describeConditions({ priority, hours, tz, after_s, repeat_s, until_s }) {
  const alerts = after_s ? `Alerts unacknowledged for ${formatInterval(after_s)}` : "Only alerts";
  const repeated = after_s === undefined ? "alerts repeated" : "repeated";
  const limit = until_s ? ` for ${formatInterval(until_s)}` : "";
  return [
    after_s === undefined ? "All messages" : alerts,
    priority && `priority ${priority}${priority < 5 ? " or higher" : ""}`,
    hours && `${hours}${tz ? ` (${tz})` : ""}`,
    repeat_s && `${repeated} every ${formatInterval(repeat_s)}${limit}`,
  ]
    .filter(Boolean)
    .join(", ");
}
