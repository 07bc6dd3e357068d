// What the client knows about alerts, and how it shows their messages. Performs no I/O.
//
// A message tells an alert's state only as of the time when it was sent. The current state is in
// `state.delivery.alerts`, which every reply and every live message about an alert updates.

/** @import { AlertState, MessageHeaders } from "../lib/sanitize.js" */
/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { Message } from "./conversations.js" */
/** @import { AlertInfo, QuestionInfo } from "./protocol.js" */

import { sanitize } from "../lib/sanitize.js";
import { isDirectChannel } from "./names.js";

/**
 * Only the hub's replies have the optional fields. They never arrive for an alert that the hub has
 * deleted, which it does only with resolved ones.
 * @typedef {Pick<AlertInfo, "id" | "channel" | "state"> & Partial<AlertInfo>} KnownAlert
 */
/**
 * A message about an alert, as it is displayed.
 * @typedef {object} AlertCard
 * @property {number} id
 * @property {string} channel
 * @property {AlertState | undefined} state Undefined until the hub has told it.
 * @property {string} author Who has reported the problem. Empty until the hub has told it.
 * @property {string} title
 * @property {unknown} data
 * @property {MessageHeaders | undefined} headers Those of the report, if the message is a later one.
 * @property {string | undefined} handledBy Who has acknowledged or resolved the alert.
 * @property {unknown} comment What the sender of an acknowledgment or a resolution has added.
 * @property {number | undefined} priority
 * @property {DeepReadonly<QuestionInfo> | undefined} question
 * @property {number} count How often the problem has been reported.
 */

/**
 * Removes the words that the hub has put before a text or a title, for clients that know nothing of
 * alerts.
 * @param {string} text
 * @param {string} [words] These words, from the message's headers.
 */
function withoutChange(text, words) {
  return words && `${text}: `.startsWith(`${words}: `) ? text.slice(`${words}: `.length) : text;
}

/**
 * Records the latest news about an alert.
 * @param {Map<number, KnownAlert>} alerts
 * @param {KnownAlert} news
 */
export function rememberAlert(alerts, news) {
  const known = alerts.get(news.id);
  // A resolution is final, so anything else was sent before it.
  if (known?.state === "resolved" && news.state !== "resolved") return;

  const merged = news.opened_by ? { ...news } : { ...known, ...news };
  const isShortened = news.text?.endsWith("…") && known?.text?.startsWith(news.text.slice(0, -1));
  if (isShortened) merged.text = known?.text;
  alerts.set(news.id, merged);
}

/**
 * Whether the first page of the unresolved alerts has all of the user's open ones, which rank first.
 * @param {{ alerts: AlertInfo[], truncated?: boolean }} page
 */
export function hasAllOwnOpen({ alerts, truncated }) {
  return !truncated || alerts.some(({ mine, state }) => !mine || state !== "open");
}

/**
 * Returns the alert that a message is about, with its state at that time.
 * @param {DeepReadonly<Pick<Message, "channel" | "headers">>} message
 * @returns {KnownAlert | undefined}
 */
export function alertOf({ channel, headers: { alert } }) {
  if (!alert?.id || !channel || isDirectChannel(channel)) return undefined;
  return { id: alert.id, channel, state: alert.state };
}

/**
 * Returns the card of a message, or `null` if it is not about an alert.
 * @param {DeepReadonly<Map<number, KnownAlert>>} alerts
 * @param {DeepReadonly<Message>} message
 * @returns {AlertCard | null}
 */
export function alertCard(alerts, message) {
  const then = alertOf(message);
  if (!then) return null;
  const { from, data, headers } = message;
  const now = alerts.get(then.id);
  const state = then.state === "resolved" ? then.state : now?.state;
  const change = headers.alert?.change;
  const card = {
    ...then,
    state,
    author: from,
    title: then.state === "open" ? headers.title : withoutChange(headers.title, change),
    data,
    headers: undefined,
    handledBy: state === "resolved" ? now?.resolved_by : state && now?.acked_by,
    comment: undefined,
    priority: now?.priority,
    question: now?.question,
    count: Math.max(now?.count ?? 0, headers.alert?.count ?? 0),
  };

  const repeatsText = typeof data === "string" && withoutChange(data, change) !== data;
  const isRepeatedReport = then.state === "acked" && headers.alert?.isDuplicate && !repeatsText;
  if (then.state === "open" || isRepeatedReport) return card;
  if (!now?.opened_by) return { ...card, author: "" };
  const isLatestChange = then.state === state && !headers.alert?.isDuplicate;
  return {
    ...card,
    author: now.opened_by,
    title: now.title ?? "",
    data: now.text,
    headers: sanitize({ headers: now.headers }).headers,
    comment: isLatestChange && !repeatsText && data !== now.text ? data : undefined,
  };
}

/**
 * Returns the messages without those that a later one about the same alert replaces.
 * @template {Message} T
 * @param {T[]} messages Oldest first.
 */
export function latestPerAlert(messages) {
  const latest = new Map(messages.map((message) => [alertOf(message)?.id, message]));
  return messages.filter((message) => {
    const alert = alertOf(message);
    return !alert || latest.get(alert.id) === message;
  });
}
