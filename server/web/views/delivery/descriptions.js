// The wording for alerts, deliveries, monitors, policies and their coverage. Needs no DOM.

/** @import { HasPeople } from "../../core/people.js" */
/** @import { AlertEvent, AlertInfo, ContactInfo, CoverageProblem } from "../../core/protocol.js" */
/** @import { DeliveryInfo, MonitorInfo, Obstacle, PolicyInfo } from "../../core/protocol.js" */
/** @import { StepInfo } from "../../core/protocol.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */

import { channelTitle } from "../../core/names.js";
import { displayName } from "../../core/people.js";
import { groupChannels, localZone, parseSimpleCron } from "../../core/schedules.js";
import { MONTH_S, YEAR_S } from "../../lib/constants.js";
import {
  capitalize,
  formatDateTime,
  formatInterval,
  formatList,
  formatMoment,
  pluralize,
} from "../../lib/format.js";

/** @typedef {Readonly<{ recipient: string, person?: string, target?: string }>} Recipient */
/** @typedef {Readonly<{ obstacle?: Obstacle, channel?: string }>} Cause */
/** @typedef {"bad" | "warning" | "good" | "neutral"} Tone */
/** @typedef {{ label: string, tone: Tone }} Badge */
/**
 * An entry of a timeline. `note` is what a person has written.
 * @typedef {{
 *   at: string, text: string, badge?: Badge, detail?: string, note?: string, error?: string
 * }} Step
 */

/** @type {Record<AlertInfo["state"], Badge>} */
const ALERT_BADGES = {
  open: { label: "Open", tone: "bad" },
  acked: { label: "Acknowledged", tone: "warning" },
  resolved: { label: "Resolved", tone: "good" },
};

/**
 * Returns the badge for the state of an alert, which may be a question.
 * @param {keyof typeof ALERT_BADGES} state
 * @param {{ readonly answer?: string } | undefined} question
 * @returns {Badge}
 */
export function alertBadge(state, question) {
  if (!question) return ALERT_BADGES[state];
  if (state !== "resolved") return { label: "Question", tone: "warning" };
  return { label: question.answer ? `Answered ${question.answer}` : "Withdrawn", tone: "neutral" };
}

/**
 * No label may suggest that a person has seen the notification. Only an acknowledgment shows that.
 * @type {Record<DeliveryInfo["state"], Badge>}
 */
const DELIVERY_BADGES = {
  queued: { label: "Queued", tone: "neutral" },
  retrying: { label: "Retrying", tone: "warning" },
  waiting: { label: "Waiting for the phone", tone: "warning" },
  accepted: { label: "Accepted by the service", tone: "good" },
  bundled: { label: "Counted in another one", tone: "good" },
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

/** @type {Record<AlertEvent["kind"], string>} Each is followed by the name of its author. */
const EVENTS = {
  opened: "Opened by",
  acked: "Acknowledged by",
  "still-snoozed": "Fired again, but is still snoozed by",
  reopened: "Reopened by",
  escalated: "Escalated by",
  resolved: "Resolved by",
  note: "Note from",
};

const KINDS = new Map([
  ["webpush", "push"],
  ["mail", "e-mail"],
  ["slack", "Slack"],
  ["discord", "Discord"],
  ["telegram", "Telegram"],
  ["apprise", "Apprise"],
  ["ntfy", "the ntfy app"],
  ["ntfy-ios", "ntfy for iOS"],
  ["pushover", "Pushover"],
  ["sms", "SMS"],
]);

/** @type {Record<Obstacle, string>} */
const OBSTACLES = {
  "nobody-on-call": "has nobody to page",
  "off-hours": "is outside its hours",
  deleted: "was deleted",
  banned: "is banned",
  "cannot-read": "cannot read",
  "no-contact-method": "has no contact method",
  "below-priority": "is paged only for higher priorities",
  "quiet-hours": "has quiet hours",
  failing: "cannot be reached, because deliveries fail",
  silenced: "is silenced",
};

const LOWEST_PRIORITIES = [
  "Any",
  "Low and above",
  "Normal and above",
  "High and above",
  "Highest only",
];
/** @type {[value: string, label: string][]} */
export const PRIORITY_OPTIONS = ["Highest", "High", "Normal", "Low", "Lowest"].map(
  (name, index) => [String(5 - index), `${name} priority`],
);
/** In the order of cron. */
export const WEEKDAYS = [
  "Sunday",
  "Monday",
  "Tuesday",
  "Wednesday",
  "Thursday",
  "Friday",
  "Saturday",
];

/**
 * @param {HasPeople} state
 * @param {Readonly<DeliveryInfo>} delivery
 * @returns {Step}
 */
function deliveryStep(state, delivery) {
  const { policy, kind, person, reason, queued_at, attempts, error } = delivery;
  const recipient = person ? ` to ${displayName(state, person)}` : "";
  const isDoubtful = Boolean(error) && ["accepted", "bundled"].includes(delivery.state);
  const facts = [policy && `Policy ${policy}`, attempts > 1 && pluralize(attempts, "attempt")];
  return {
    at: queued_at,
    text: `${policy && reason === "opened" ? "Page" : REASONS[reason]}${recipient} by ${describeMethods([kind])}`,
    // An accepted notification has an error if it is unconfirmed, or has arrived only in part.
    badge: { ...DELIVERY_BADGES[delivery.state], ...(isDoubtful && { tone: "warning" }) },
    detail: facts.filter(Boolean).join(", "),
    error,
  };
}

/**
 * Says whether an alert pages somebody: "Next page at 14:05".
 * @param {HasPeople} state
 * @param {DeepReadonly<AlertInfo>} alert
 */
export function describePaging(state, alert) {
  const { paging, next_page_at = "", silenced_until, silenced_by = "" } = alert;
  if (silenced_until) {
    return `Silenced by ${displayName(state, silenced_by)} until ${formatDateTime(silenced_until)}`;
  }
  if (paging === "nobody") return "Pages nobody";
  if (paging === "notified") return "It notifies only once";
  if (paging === "below-priority") return "Its priority is too low to page";
  if (paging === "quiet-hours") return `Held by quiet hours until ${formatDateTime(next_page_at)}`;
  return paging && `Next page at ${formatDateTime(next_page_at)}`;
}

/**
 * Returns the history of an alert, oldest first.
 * @param {HasPeople} state
 * @param {DeepReadonly<AlertInfo>} alert
 */
export function timelineOf(state, alert) {
  const { events = [], deliveries = [], skipped = [], question } = alert;
  const ended = `${alertBadge("resolved", question).label} by`;
  const words = question ? { ...EVENTS, opened: "Asked by", resolved: ended } : EVENTS;
  /** @type {Step[]} */
  const steps = events.map(({ kind, by, at, until, note }) => ({
    at,
    text: `${words[kind]} ${displayName(state, by)}`,
    detail: until && `Until ${formatDateTime(until)}`,
    note,
  }));
  for (const { recipient, obstacle, at } of skipped) {
    if (obstacle === "silenced") {
      steps.push({ at, text: `Silenced by ${displayName(state, recipient)}` });
      continue;
    }
    const person = recipient.includes(":") || recipient === "admins" ? undefined : recipient;
    const text = describeObstacle(state, { recipient, person, obstacle });
    steps.push({ at, text, badge: { label: "Skipped", tone: "warning" } });
  }
  // The sort is stable, so a change stays ahead of the notifications that it caused.
  return [...steps, ...deliveries.map((it) => deliveryStep(state, it))].sort(
    (a, b) => Date.parse(a.at) - Date.parse(b.at),
  );
}

/** @param {string} [zone] */
const zoneSuffix = (zone = "UTC") => (zone === localZone() ? "" : ` (${zone})`);

/**
 * Describes what a monitor watches, and how often: "Daily at 02:30".
 * @param {DeepReadonly<MonitorInfo>} monitor
 */
export function describeSchedule({ kind, every_s, cron, tz, probe, device_count }) {
  const { day, time } = parseSimpleCron(cron ?? "") ?? {};
  const days = day ? `${WEEKDAYS[Number(day)]}s` : "daily";
  const times = (time ? `${days} at ${time}` : `cron ${cron}`) + zoneSuffix(tz);
  const schedule = cron ? times : every_s && `every ${formatInterval(every_s)}`;
  const devices = device_count === undefined ? "Device" : pluralize(device_count, "device");
  const subject = probe?.address ?? devices;
  if (kind === "ping") return capitalize(schedule || "");
  return schedule ? `${subject}, ${schedule}` : subject;
}

/** @param {number} lowest */
export const describePriority = (lowest) => LOWEST_PRIORITIES[lowest - 1] ?? "";

/**
 * Describes weekly hours: "Mon to Fri 08:00 to 20:00".
 * @param {string} hours
 * @param {string | undefined} tz
 */
export const describeHours = (hours, tz) =>
  hours.replaceAll("-", " to ").replaceAll(",", ", ") + zoneSuffix(tz);

/**
 * Describes when a route, a contact method or a policy applies: "Any priority, at all hours".
 * @param {Readonly<Pick<PolicyInfo, "priority" | "hours" | "tz">>} conditions
 */
export function describeConditions({ priority = 1, hours, tz }) {
  const level = describePriority(priority).replace(/^\w+/, "$& priority");
  return `${level}, ${hours ? describeHours(hours, tz) : "at all hours"}`;
}

/**
 * Describes a channel, a pattern, or a channel with the pattern for those below it.
 * @param {string} value
 */
export function describeChannels(value) {
  const [first = "", below] = value.split(",");
  if (below) return `${first} and the channels below it`;
  if (value === ">") return "All channels";
  return value.endsWith(".>") ? `The channels below ${value.slice(0, -2)}` : channelTitle(value);
}

/** @param {readonly string[]} kinds */
export const describeMethods = (kinds) =>
  formatList([...new Set(kinds)].map((kind) => KINDS.get(kind) ?? kind));

/** @param {number} seconds */
export const describeDelay = (seconds) =>
  seconds ? `After ${formatInterval(seconds)}` : "At once";

/** @param {{ repeat_s?: number, ack_timeout_s?: number }} policy */
export function describeRepeat({ repeat_s, ack_timeout_s }) {
  const interval = repeat_s ? formatInterval(repeat_s) : "5 min, slowing to hourly,";
  const timeout = ack_timeout_s ? ` An acknowledgment lasts ${formatInterval(ack_timeout_s)}.` : "";
  return `Pages repeat every ${interval} until acknowledged.${timeout}`;
}

/**
 * Returns the number of calendar months that the length of a shift stands for, or else 0.
 * @param {number} seconds
 */
export function monthsOf(seconds) {
  if (seconds === YEAR_S) return 12;
  return seconds % MONTH_S ? 0 : seconds / MONTH_S;
}

/** @param {number} seconds */
export function describeShiftLength(seconds) {
  const months = monthsOf(seconds);
  if (months) return months === 1 ? "Monthly" : `Every ${months} months`;
  const weeks = seconds / (7 * 86_400);
  if (Number.isInteger(weeks)) return weeks === 1 ? "Weekly" : `Every ${weeks} weeks`;
  return seconds === 86_400 ? "Daily" : `Every ${formatInterval(seconds)}`;
}

/**
 * Whether a contact method is not known to be useless.
 * @param {Readonly<ContactInfo>} contact
 */
export const canBePaged = ({ state }) => state === "ok" || state === "untested";

/**
 * Returns the name of a recipient's rotation, if it has one.
 * @param {string} recipient
 */
export const rotationOf = (recipient) => /^rotation:(.+?)(\+1)?$/.exec(recipient)?.[1];

/**
 * Names a recipient of a step, whomever it stands for: "On call for ops". An outside target is named
 * without the secret parts of its address.
 * @param {HasPeople} state
 * @param {Recipient} entry
 */
export function describeRecipient(state, { recipient, target = recipient }) {
  const rotation = rotationOf(recipient);
  if (rotation) return `${recipient.endsWith("+1") ? "Backup for" : "On call for"} ${rotation}`;
  if (recipient === "admins") return "All admins";
  if (recipient.startsWith("person:")) return displayName(state, recipient.slice(7));

  const [, scheme = "", address = ""] = /^([^:]*):?(.*)$/s.exec(target) ?? [];
  if (scheme === "target") return "An outside target";
  if (scheme === "mailto") return address;
  const host = /\/\/(?:[^/]*@)?([^/?#]+)/.exec(address)?.[1];
  const service = scheme.startsWith("http") ? "Webhook" : (KINDS.get(scheme) ?? scheme);
  return host ? `${service} at ${host}` : service;
}

/**
 * Returns the words that follow the name of somebody who cannot be paged.
 * @param {Cause} cause
 */
export const obstaclePredicate = ({ obstacle = "failing", channel = "the channel" }) =>
  OBSTACLES[obstacle] + (obstacle === "cannot-read" ? ` ${channelTitle(channel)}` : "");

/**
 * Says who cannot be paged and why: "Dave has no contact method".
 * @param {HasPeople} state
 * @param {Recipient & Cause} entry
 */
export function describeObstacle(state, entry) {
  const { person, recipient } = entry;
  if (!person && recipient === "admins") return "No admin can be paged";
  const rotation = rotationOf(recipient);
  const other = rotation ? `The rotation ${rotation}` : describeRecipient(state, entry);
  return `${person ? displayName(state, person) : other} ${obstaclePredicate(entry)}`;
}

/**
 * Says what follows from a problem, and when: "Step 2 of ops reaches nobody from Monday 09:00."
 * @param {Readonly<CoverageProblem>} problem
 */
export function describeImpact({ policy, step, impact, from, until }) {
  const effect = {
    "recipient-skipped": `Step ${step} of ${policy} reaches only the others`,
    "step-skipped": `Step ${step} of ${policy} reaches nobody`,
    "nobody-paged": `The policy ${policy} pages nobody`,
  }[impact];
  const start = from ? `from ${formatMoment(from)}` : "now";
  return `${effect} ${start}${until ? `, until ${formatMoment(until)}` : ""}.`;
}

/**
 * Groups the problems that have the same cause.
 * @param {readonly Readonly<CoverageProblem>[]} problems Worst first.
 */
export function groupProblems(problems) {
  /** @type {Map<string, { worst: Readonly<CoverageProblem>, all: Readonly<CoverageProblem>[] }>} */
  const groups = new Map();
  for (const problem of problems) {
    const key = `${problem.person ?? problem.recipient} ${obstaclePredicate(problem)}`;
    const group = groups.get(key) ?? { worst: problem, all: [] };
    group.all.push(problem);
    groups.set(key, group);
  }
  return [...groups.values()];
}

/**
 * Returns a policy's steps without the one that the hub appends to page the admins for its own alerts.
 * @param {DeepReadonly<PolicyInfo>} policy
 */
export const configuredSteps = ({ steps }) =>
  steps.filter(({ after_s }, index) => index === 0 || after_s > 0);

/**
 * Returns the step that waits for quiet hours to end, unless an earlier one reaches somebody.
 * @template {DeepReadonly<StepInfo>} T
 * @param {readonly T[]} steps
 */
export function awaitedStep(steps) {
  const first = steps.find(
    (it) => it.waits_until || it.recipients.some(({ obstacle }) => !obstacle),
  );
  return first?.waits_until ? first : undefined;
}

/**
 * Says how an edit changes a policy, in one sentence per change.
 * @param {HasPeople} state
 * @param {DeepReadonly<PolicyInfo>} before
 * @param {DeepReadonly<PolicyInfo>} after
 */
export function describeEdits(state, before, after) {
  /** @param {DeepReadonly<PolicyInfo>} policy */
  const sentences = (policy) => [
    `It will cover: ${formatList(groupChannels(policy.channels).map(describeChannels))}.`,
    `It will apply to: ${describeConditions(policy)}.`,
    describeRepeat(policy),
    ...configuredSteps(policy).map(({ after_s, recipients }, index) => {
      const names = new Map(recipients.map((it) => [it.recipient, describeRecipient(state, it)]));
      const delay = describeDelay(after_s).toLowerCase();
      return `Step ${index + 1} will page, ${delay}: ${formatList([...names.values()])}.`;
    }),
  ];
  const old = sentences(before);
  const edits = sentences(after).filter((sentence) => !old.includes(sentence));
  const removed = configuredSteps(before).length - configuredSteps(after).length;
  return removed > 0 ? [...edits, `It will have ${pluralize(removed, "step")} less.`] : edits;
}
