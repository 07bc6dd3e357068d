// Desktop notifications and screen reader announcements.

/** @import { ViewContext } from "../core/app.js" */

import { kindOf, nameOf } from "../core/names.js";
import { $ } from "../lib/dom.js";
import { parseTags } from "../lib/emoji.js";
import { singleLine } from "../lib/text.js";

const MAX_BODY_LENGTH = 300;
/** Messages that arrive within this time are announced together. */
const ANNOUNCE_DELAY_MS = 1000;
/** Larger batches are announced as a count. */
const MAX_ANNOUNCED_MESSAGES = 3;

/**
 * Announces text to screen readers.
 * @param {string} text
 */
export function announce(text) {
  $("#announcer").textContent = text;
}

/** @param {ViewContext} context */
export function installNotifications({ state, actions, on }) {
  on("announce", announce);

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

  on("alert", (key, { from, headers, data }) => {
    if (!state.preferences.notify || Notification.permission !== "granted") return;
    // The sender comes first, so that a title cannot impersonate another sender.
    const sender = kindOf(key) === "direct" ? from : `${from} in ${nameOf(key)}`;
    const title =
      parseTags(headers.tags).emoji + [sender, headers.title].filter(Boolean).join(": ");
    const body = singleLine(data, MAX_BODY_LENGTH);
    const notification = new Notification(title, { body, tag: key, icon: "/static/icon.svg" });
    notification.onclick = () => {
      window.focus();
      actions.navigation.open(key);
      notification.close();
    };
  });
}
