// Desktop notifications and screen reader announcements.

/** @import { ReadonlyState, ViewContext } from "../core/app.js" */
/** @import { Message } from "../core/conversations.js" */
/** @import { DeepReadonly } from "../lib/types.js" */

import { toHubId } from "../core/ids.js";
import { isDirectChannel, keyFromUrl, kindOf, nameOf } from "../core/names.js";
import { levelOf, personalRoutes, pushTag } from "../core/notifications.js";
import { pushedNotifications } from "../core/push.js";
import { $ } from "../lib/dom.js";
import { parseTags } from "../lib/emoji.js";
import { singleLine } from "../lib/text.js";

const MAX_BODY_LENGTH = 300;
/** Messages that arrive within this time are announced together. */
const ANNOUNCE_DELAY_MS = 1000;
/** Larger batches are announced as a count. */
const MAX_ANNOUNCED_MESSAGES = 3;
/** Beyond this number of notifications from the page, the oldest is closed. */
const MAX_SHOWN = 50;
/** Markers that advance within this time cause one search for pushed notifications. */
const CLOSE_DELAY_MS = 250;

/**
 * Announces text to screen readers.
 * @param {string} text
 */
export function announce(text) {
  $("#announcer").textContent = text;
}

/**
 * Whether the hub is known to push a message to this device.
 * @param {ReadonlyState} state
 * @param {DeepReadonly<Message>} message
 */
function isPushed({ device, delivery, user }, { channel, headers }) {
  if (!device.routeId) return false;
  if (!channel || isDirectChannel(channel)) return true;
  const routes = personalRoutes(delivery.routes.items, channel, user.account ?? "");
  const level = levelOf(routes.filter(({ priority, hours }) => !priority && !hours));
  return level === "all" || (level === "alerts" && headers.alert !== null);
}

/**
 * Whether a pushed notification is about a message that has been read. An alert's notification
 * leads to the alert and not to a conversation, so it stays.
 * @param {ReadonlyState} state
 * @param {Notification} notification
 */
function isRead({ conversations }, { tag, data }) {
  if (!data?.url) return false;
  const key = keyFromUrl(new URL(data.url));
  const conversation = conversations.get(key) ?? conversations.get(key.toLowerCase());
  if (!conversation) return false;
  const { lastReadId, unreadCount, countedId, isJoined } = conversation;
  if (toHubId(tag) === tag) return tag <= lastReadId;
  // The marker and the hub's counts arrive well before the handshake ends.
  return (isJoined || countedId !== undefined) && !unreadCount;
}

/** @param {ViewContext} context */
export function installNotifications({ state, actions, on }) {
  on("announce", announce);

  /** @type {Map<Notification, { key: string, id: string }>} The page's own notifications. */
  const shown = new Map();
  /** @param {(source: { key: string, id: string }) => boolean} predicate */
  const closeShown = (predicate) => {
    for (const [notification, source] of shown) {
      if (!predicate(source)) continue;
      notification.close();
      shown.delete(notification);
    }
  };

  on("sessionEnded", () => closeShown(() => true));

  let isCloseScheduled = false;
  on("read", (conversation) => {
    closeShown(({ key, id }) => key === conversation.key && id <= conversation.lastReadId);
    if (isCloseScheduled) return;
    isCloseScheduled = true;
    setTimeout(async () => {
      isCloseScheduled = false;
      for (const pushed of await pushedNotifications()) {
        if (isRead(state, pushed)) pushed.close();
      }
    }, CLOSE_DELAY_MS);
  });
  on("amended", async (message) => {
    closeShown(({ id }) => id === message.id);
    texts = [];
    announce("");
    for (const pushed of await pushedNotifications()) {
      if (pushed.tag === message.id || pushed.tag === pushTag(message)) pushed.close();
    }
  });

  let batchSize = 0;
  /** @type {string[]} */
  let texts = [];
  const flush = () => {
    announce(batchSize > MAX_ANNOUNCED_MESSAGES ? `${batchSize} new messages` : texts.join(". "));
    batchSize = 0;
    texts = [];
  };
  on("message", ({ from, headers, data }) => {
    batchSize++;
    if (batchSize === 1) setTimeout(flush, ANNOUNCE_DELAY_MS);
    if (batchSize > MAX_ANNOUNCED_MESSAGES) return;
    texts.push(`${from}: ${headers.title} ${singleLine(data, MAX_BODY_LENGTH)}`);
  });

  on("alert", (key, message) => {
    const { from, headers, data } = message;
    if (!state.preferences.notify || Notification.permission !== "granted") return;
    if (isPushed(state, message)) return;
    // The sender comes first, so that a title cannot impersonate another sender.
    const sender = kindOf(key) === "direct" ? from : `${from} in ${nameOf(key)}`;
    const title =
      parseTags(headers.tags).emoji + [sender, headers.title].filter(Boolean).join(": ");
    const body = singleLine(data, MAX_BODY_LENGTH);
    // If a push arrives after all, the shared tag merges the two. Without push, a conversation has
    // one notification at a time.
    const tag = state.device.routeId || headers.alert ? pushTag(message) : key;
    const notification = new Notification(title, { body, tag, icon: "/static/icons/192.png" });
    shown.set(notification, { key, id: message.id });
    const [oldest] = shown.values();
    if (shown.size > MAX_SHOWN) closeShown((source) => source === oldest);
    notification.onclick = () => {
      window.focus();
      actions.navigation.open(key);
      notification.close();
    };
  });
}
