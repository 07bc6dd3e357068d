// Desktop notifications and screen reader announcements.

/** @import { ReadonlyState, ViewContext } from "../core/app.js" */
/** @import { Message } from "../core/conversations.js" */
/** @import { DeepReadonly } from "../lib/types.js" */

import { toHubId } from "../core/ids.js";
import {
  alertUrl,
  channelTitle,
  isDirectChannel,
  keyFromUrl,
  kindOf,
  nameOf,
} from "../core/names.js";
import { pushTag } from "../core/notifications.js";
import { displayName } from "../core/people.js";
import { pushedNotifications } from "../core/push.js";
import { $ } from "../lib/dom.js";
import { parseTags } from "../lib/emoji.js";
import { plainText } from "../lib/markdown.js";
import { uploadPath } from "../lib/sanitize.js";
import { singleLine } from "../lib/text.js";
import { canBePaged } from "./delivery/descriptions.js";

/** @typedef {{ key: string, id: string, alertId?: number }} Source What a notification is about. */

const DEFAULT_ICON = "/static/icons/192.png";
const MAX_BODY_LENGTH = 300;
/** Messages that arrive within this time are announced together. */
const ANNOUNCE_DELAY_MS = 1000;
/** Larger batches are announced as a count. */
const MAX_ANNOUNCED_MESSAGES = 3;
/** Beyond this number of notifications from the page, the oldest is closed. */
const MAX_SHOWN = 50;
/** Markers that advance within this time cause one search for pushed notifications. */
const CLOSE_DELAY_MS = 250;
/** How long an alert's message waits for its page, which would ring a second time. */
const PAGE_WAIT_MS = 1500;
/** An alert that has rung within this time does not ring again. */
const MIN_RING_INTERVAL_MS = 20_000;
/** How long a tab stands by in case another one cannot ring. */
const RING_STANDBY_MS = 3000;
/** Older knowledge of the device's state is not trusted. A hidden tab does not refresh it. */
const MAX_CONTACT_AGE_MS = 90_000;

/**
 * Announces text to screen readers.
 * @param {string} text
 */
export function announce(text) {
  $("#announcer").textContent = text;
}

/**
 * Whether the hub is known to push to this device at once, at any time and priority.
 * @param {ReadonlyState} state
 */
function receivesPushes({ device, delivery }) {
  if (Date.now() - delivery.contactsCurrentAt > MAX_CONTACT_AGE_MS) return false;
  const contact = delivery.contacts.items.find(({ id }) => id === device.contactId);
  if (!contact || !canBePaged(contact)) return false;
  return !contact.after_s && !contact.hours && (contact.priority ?? 1) === 1;
}

/** Plays a short tone, and returns whether it could. That needs an earlier interaction with the page. */
function beep() {
  if (!navigator.userActivation?.hasBeenActive) return false;
  const audio = new AudioContext();
  const tone = new OscillatorNode(audio, { frequency: 880 });
  tone.connect(new GainNode(audio, { gain: 0.2 })).connect(audio.destination);
  tone.onended = () => audio.close();
  tone.start();
  tone.stop(audio.currentTime + 0.5);
  return true;
}

/**
 * Lets the tabs try to ring one after the other, until one has. Without HTTPS, there are no locks and
 * each tab rings.
 * @param {string} tag
 * @param {() => boolean} ring Returns whether it has rung.
 */
async function ringInOneTab(tag, ring) {
  // A hidden tab may release its lock late, which must not hold back the next page.
  const name = `${tag} ${Math.floor(Date.now() / MIN_RING_INTERVAL_MS)}`;
  const signal = AbortSignal.timeout(RING_STANDBY_MS);
  try {
    await navigator.locks.request(name, { signal }, async () => {
      if (ring()) await new Promise((resolve) => setTimeout(resolve, MIN_RING_INTERVAL_MS));
    });
  } catch {
    if (!signal.aborted) ring();
  }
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

/**
 * Returns the path of a picture that was uploaded to this hub. Others load only after a click.
 * @param {Readonly<URL> | null} url
 */
const uploadedPicture = (url) => (url && uploadPath(url)) ?? undefined;

/** @param {ViewContext} context */
export function installNotifications({ state, actions, on }) {
  /** @type {Map<Notification, Source>} The page's own notifications. */
  const shown = new Map();
  /** @param {(source: Source) => boolean} predicate */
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
    const text = singleLine(plainText(data, headers), MAX_BODY_LENGTH);
    texts.push(`${displayName(state, from)}: ${headers.title} ${text}`);
  });

  /** @type {Map<string, number>} When each tag has last rung, oldest first. */
  const rungAt = new Map();
  /**
   * Records that a tag rings, unless it has just done so. Returns whether it may.
   * @param {string} tag
   */
  const claimRing = (tag) => {
    for (const [other, time] of rungAt) {
      if (Date.now() - time < MIN_RING_INTERVAL_MS) break;
      rungAt.delete(other);
    }
    return !rungAt.has(tag) && Boolean(rungAt.set(tag, Date.now()));
  };

  /**
   * @param {string} title
   * @param {NotificationOptions & { renotify?: boolean, image?: string }} options
   * @param {Source} source
   * @param {() => void} open
   */
  const show = (title, options, source, open) => {
    const notification = new Notification(title, {
      ...options,
      icon: options.icon ?? DEFAULT_ICON,
    });
    shown.set(notification, source);
    const [oldest] = shown.values();
    if (shown.size > MAX_SHOWN) closeShown((other) => other === oldest);
    notification.onclick = () => {
      window.focus();
      open();
      notification.close();
    };
  };

  on("paged", ({ alert_id, channel, summary, choices }) => {
    const tag = `alert-${alert_id}`;
    if (!claimRing(tag) || receivesPushes(state)) return;
    const options = { body: singleLine(summary), tag, requireInteraction: true, renotify: true };
    const open = () => actions.navigation.navigate(alertUrl(alert_id));
    ringInOneTab(tag, () => {
      try {
        if (Notification.permission !== "granted") return beep();
        const title = choices ? "You are asked" : `You are paged for ${channelTitle(channel)}`;
        show(title, options, { key: "", id: tag }, open);
        return true;
      } catch {
        // Mobile browsers have no notifications outside a service worker.
        return beep();
      }
    });
  });
  on("change", () => {
    const tags = state.delivery.pages.map(({ alert_id }) => `alert-${alert_id}`);
    closeShown(({ key, id }) => !key && !tags.includes(id));
    for (const { id, state: alertState } of shown.size ? state.delivery.alerts.values() : []) {
      if (alertState !== "open") closeShown(({ alertId }) => alertId === id);
    }
  });

  // The hub pushes a resolution, which replaces the page, but not an acknowledgment.
  /** @type {Set<string>} The tags of the alerts that the hub has last listed as acknowledged. */
  let ackedTags = new Set();
  on("change", async () => {
    const acked = state.delivery.unresolved.items.filter((alert) => alert.state === "acked");
    const tags = acked.map(({ id }) => `alert-${id}`);
    const added = tags.filter((tag) => !ackedTags.has(tag));
    ackedTags = new Set(tags);
    if (!added.length) return;
    for (const pushed of await pushedNotifications()) {
      if (added.includes(pushed.tag)) pushed.close();
    }
  });

  on("alert", (key, message) => {
    if (!state.preferences.notify || Notification.permission !== "granted") return;
    const isDirect = !message.channel || isDirectChannel(message.channel);
    if (receivesPushes(state) && (isDirect || state.conversations.get(key)?.notify === "all"))
      return;
    if (!message.headers.alert || !state.user.account) showMessage(key, message);
    else setTimeout(() => claimRing(pushTag(message)) && showMessage(key, message), PAGE_WAIT_MS);
  });

  /**
   * @param {string} key
   * @param {DeepReadonly<Message>} message
   */
  function showMessage(key, message) {
    const { from, headers, data } = message;
    // The sender comes first, so that a title cannot impersonate another sender.
    const place = kindOf(key) === "direct" ? "" : ` in ${channelTitle(nameOf(key))}`;
    const sender = displayName(state, from) + place;
    const { emoji, tags } = parseTags(headers.tags);
    const title = emoji + [sender, headers.title].filter(Boolean).join(": ");
    // An alert leads to its channel, where it can be acknowledged and has its links.
    const click = headers.alert ? null : headers.click;
    const lines = [
      // The host precedes the text, which may be cut off.
      click && `Opens ${click.host}`,
      singleLine(plainText(data, headers), MAX_BODY_LENGTH),
      singleLine(tags.join(", "), MAX_BODY_LENGTH),
    ];
    // If a push arrives after all, the shared tag merges the two. Without push, a conversation has
    // one notification at a time.
    const tag = state.device.contactId || headers.alert ? pushTag(message) : key;
    const options = {
      body: lines.filter(Boolean).join("\n"),
      tag,
      requireInteraction: Boolean(headers.alert),
      // Only the updates that notify get here, and a replacement is silent by default.
      renotify: Boolean(headers.sequence) && !headers.alert,
      icon: uploadedPicture(headers.icon),
      image: uploadedPicture(headers.attachment?.isImage ? headers.attachment.url : null),
    };
    const source = { key, id: message.id, alertId: headers.alert?.id };
    show(title, options, source, () => {
      if (click) window.open(click.href, "_blank", "noopener,noreferrer");
      else actions.navigation.open(key);
    });
  }
}
