// Renders one row of the message list: the sender, a status icon, the content and the time.

/** @import { AlertCard } from "../../core/alerts.js" */
/** @import { Actions, ReadonlyState } from "../../core/app.js" */
/** @import { Message } from "../../core/conversations.js" */
/** @import { MessageHeaders } from "../../lib/sanitize.js" */
/** @import { Child, Tree } from "../../lib/tree.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { ItemRow } from "./layout.js" */

import { alertCard } from "../../core/alerts.js";
import { mentionedChannels } from "../../core/channels.js";
import { hasJoined } from "../../core/conversations.js";
import { isAnonymous, previewUrl, urlOf } from "../../core/names.js";
import { displayName, fullName, isAutomated } from "../../core/people.js";
import { mentions } from "../../core/unread.js";
import { parseTags } from "../../lib/emoji.js";
import { formatDateTime, formatTime } from "../../lib/format.js";
import {
  highlight,
  link,
  linkChannels,
  linkify,
  mentionPattern,
  parseMarkdown,
  substringPattern,
  withoutMarkers,
} from "../../lib/markdown.js";
import { MAX_PAYLOAD_LENGTH, Priority } from "../../lib/sanitize.js";
import { applyCarriageReturns, singleLine, truncate } from "../../lib/text.js";
import { classNames, createElement, h, icon } from "../../lib/tree.js";
import { textButton } from "../controls.js";
import { renderActionButtons } from "./action-buttons.js";
import { renderAlertControls } from "./alert-controls.js";
import { renderAttachment, renderIcon, renderPayloadImage } from "./attachment.js";
import { renderCommandOutput, renderKeyValues } from "./command-output.js";
import { columnsOf, isCard } from "./layout.js";

/**
 * @typedef {object} RowOptions
 * @property {boolean} isExpanded
 * @property {AlertCard | null} card Present if the message is about an alert.
 * @property {Actions["delivery"]} delivery
 * @property {string | undefined} source The conversation or channel, in a list that has several.
 * @property {Child} control The button of the menu or, in the inbox, the link to the channel.
 * @property {() => void} onToggleExpanded
 * @property {(update: () => void) => void} preserveScroll Runs an update that changes the height.
 */
/** @typedef {{ blocks: Child[], isExpandable: boolean }} Body */

/** @type {ReadonlyMap<number, { name: string, label: string }>} */
export const PRIORITY_ICONS = new Map([
  [Priority.HIGH, { name: "high", label: "High priority" }],
  [Priority.MAX, { name: "max", label: "Highest priority" }],
]);

/** An open alert has the icon of the highest priority, whatever its own priority is. */
export const OPEN_ALERT_ICON = Object.freeze({ name: "max", label: "Open alert" });

/** Text with more lines is collapsed to {@link COLLAPSED_LINES}. */
const MAX_LINES = 12;
const COLLAPSED_LINES = 10;
const MAX_JSON_PREVIEW_LENGTH = 1000;
/** JSON beyond this length may not fit on one line. */
const SHORT_JSON_LENGTH = 80;
const MAX_PATH_LENGTH = 100;

/** Returns the number of characters in about ten lines at the current viewport width. */
const collapsedLength = () => (innerWidth < 704 ? 400 : 1000);

/**
 * @param {unknown} data
 * @param {boolean} isExpanded
 * @returns {Body}
 */
function renderJson(data, isExpanded) {
  if (data && columnsOf(data)) {
    return { blocks: [renderKeyValues(Object.entries(data))], isExpandable: false };
  }
  if (isExpanded) {
    const indented = JSON.stringify(data, null, 2);
    const text = indented.length > MAX_PAYLOAD_LENGTH ? JSON.stringify(data) : indented;
    return { blocks: [h("pre", {}, text)], isExpandable: true };
  }
  const preview = singleLine(data, MAX_JSON_PREVIEW_LENGTH);
  const isExpandable = preview.length > SHORT_JSON_LENGTH;
  return { blocks: [h("code", { class: "collapsed" }, preview)], isExpandable };
}

/**
 * Returns the URLs of the channels that a payload mentions, by name. A channel that the user has not
 * joined opens as a preview.
 * @param {ReadonlyState} state
 * @param {unknown} data
 */
const channelUrls = (state, data) =>
  new Map(
    mentionedChannels(state, data).known.map((name) => [
      name,
      hasJoined(state.conversations, name) ? urlOf(name) : previewUrl(name),
    ]),
  );

/**
 * @param {ReadonlyState} state
 * @param {DeepReadonly<Message>} message
 * @param {boolean} isExpanded
 * @param {RegExp | undefined} highlightPattern
 * @returns {Body}
 */
function renderBody(state, { data, headers }, isExpanded, highlightPattern) {
  if (typeof data !== "string") return renderJson(data, isExpanded);

  const full = applyCarriageReturns(data);
  const isExpandable =
    full.length > collapsedLength() || full.split("\n", MAX_LINES + 1).length > MAX_LINES;
  const text =
    isExpandable && !isExpanded
      ? `${full.slice(0, collapsedLength()).split("\n", COLLAPSED_LINES).join("\n")}…`
      : full;
  const urls = channelUrls(state, text);
  if (text.startsWith("/me ")) {
    const action = linkify(text.slice("/me ".length), highlightPattern);
    return { blocks: [h("p", { class: "remark" }, ...linkChannels(action, urls))], isExpandable };
  }
  // The attachment already displays its name.
  if (!text || data === headers.attachment?.name) return { blocks: [], isExpandable: false };

  return { blocks: linkChannels(renderText(text, headers, highlightPattern), urls), isExpandable };
}

/**
 * @param {string} text
 * @param {DeepReadonly<MessageHeaders>} headers
 * @param {RegExp} [highlightPattern]
 * @returns {Child[]}
 */
export function renderText(text, { isMarkdown, isTyped }, highlightPattern) {
  if (!isMarkdown) return [h("p", {}, ...linkify(text, highlightPattern))];
  const blocks = parseMarkdown(text, highlightPattern);
  return isTyped ? blocks : withoutMarkers(blocks);
}

/**
 * Renders the tags that are not emoji. One of the form `name=value` is a label.
 * @param {string[]} tags
 */
export function renderTags(tags) {
  const chips = tags.map((tag) => {
    const [, name, value] = /^([^=]+=)(.+)$/.exec(tag) ?? [];
    return h("span", { class: "tag" }, ...(name ? [name, h("b", {}, value)] : [tag]));
  });
  return chips.length > 0 && h("p", { class: "tags" }, ...chips);
}

/**
 * Renders a message's link, where no title can carry it.
 * @param {Readonly<URL>} url
 */
export const renderClickLink = (url) =>
  h("p", {}, link(url, {}, url.host + truncate(url.pathname, MAX_PATH_LENGTH)));

/**
 * @param {Child} block
 * @returns {block is Tree<"p">}
 */
function isParagraph(block) {
  return Array.isArray(block) && block[0] === "p";
}

/**
 * @param {DeepReadonly<Message>} message
 * @param {ReadonlyState} state
 * @param {RowOptions} options
 * @returns {Child[]}
 */
function renderContent(message, state, options) {
  const { search, user } = state;
  const { from, delivery, headers } = message;
  const { title, click, attachment, actions, priority } = headers;
  const { isExpanded, card } = options;
  if (headers.deletedBy) {
    const text =
      headers.deletedBy === from
        ? "Deleted"
        : `Deleted by ${displayName(state, headers.deletedBy)}`;
    return [h("p", { class: "deleted" }, text)];
  }

  const { name, account = name } = user;
  const searchPattern = search ? substringPattern(search.query.text) : undefined;
  const highlightPattern =
    !search && message.isMention && mentions(message.data, account)
      ? mentionPattern(account, String(message.data))
      : searchPattern;
  const { blocks, isExpandable } = renderBody(state, message, isExpanded, highlightPattern);
  if (headers.image) {
    blocks[0] = renderPayloadImage(headers.image, String(message.data), options.preserveScroll);
  }
  // At the lowest priority, a message with a title collapses to that title.
  const isCollapsible = priority === Priority.MIN && title !== "" && !card;
  const showsBody = !isCollapsible || isExpanded;

  // Emoji go before the title. Without a title, they go before the first paragraph, or on their own
  // line if the body does not start with a paragraph.
  const { emoji, tags } = parseTags(headers.tags);
  /** @type {Child[]} */
  const heading = [];
  if (title) {
    const label = [emoji, ...highlight(title, searchPattern)];
    const props = { class: "title" };
    heading.push(click ? link(click, props, ...label) : h("span", props, ...label));
  } else if (emoji && isParagraph(blocks[0])) {
    const [tag, props, ...children] = blocks[0];
    blocks[0] = h(tag, props, emoji, ...children);
  } else if (emoji) {
    heading.push(emoji);
  }

  if (headers.isEdited) {
    const mark = h("small", { class: "edited" }, " (edited)");
    const last = blocks.at(-1);
    if (isParagraph(last)) last.push(mark);
    else blocks.push(mark);
  }

  return [
    headers.icon && renderIcon(headers.icon),
    options.source && h("span", { class: "tag source" }, options.source),
    delivery && h("span", { class: "tag source" }, `/ack ${delivery}`),
    heading.length > 0 && h("p", {}, ...heading),
    ...(showsBody ? blocks : []),
    click && !title && renderClickLink(click),
    showsBody && attachment && renderAttachment(attachment, options.preserveScroll),
    showsBody && renderTags(tags),
    showsBody && renderActionButtons(actions, fullName(state, from)),
    (isExpandable || isCollapsible) &&
      textButton(isExpanded ? "Show less" : "Show more", options.onToggleExpanded),
    card && renderAlertControls(state, card, options.delivery),
  ];
}

/**
 * @param {ItemRow} row
 * @param {ReadonlyState} state
 * @param {RowOptions} options
 */
function renderItem({ item, showsTime, showsSender, hasSameColumns }, state, options) {
  const time =
    showsTime &&
    h("time", { datetime: item.at, title: formatDateTime(item.at) }, formatTime(item.at));
  if (item.type === "output") {
    return h(
      "li",
      { class: "message", tabindex: -1 },
      h("b", { class: "sender bot" }, item.command),
      h("div", { class: "content" }, renderCommandOutput(item)),
      time,
    );
  }

  const { card } = options;
  const message = card
    ? {
        ...item,
        from: card.author,
        data: card.data,
        headers: { ...(card.headers ?? item.headers), title: card.title },
      }
    : item;
  const { from, isPending, headers } = message;
  // An alert stands out only until somebody has acknowledged it.
  const alertIcon = card?.state === "open" ? OPEN_ALERT_ICON : undefined;
  const priority = card ? alertIcon : PRIORITY_ICONS.get(headers.priority);
  const isLow = card ? card.state === "resolved" : headers.priority < Priority.DEFAULT;
  const isBot = isAutomated(state, from) || isAnonymous(from);
  const isQueued = isPending && !state.connection.isOnline;
  const rowClass = classNames(
    "message",
    isCard(item) && "card",
    priority?.name,
    isLow && "low",
    isPending && "pending",
    !showsSender && "continuation",
    hasSameColumns && "same-columns",
  );
  const senderClass = classNames("sender", isBot && "bot", !showsSender && "visually-hidden");
  return h(
    "li",
    { class: rowClass, tabindex: -1 },
    h("b", { class: senderClass, title: fullName(state, from) }, displayName(state, from)),
    priority
      ? icon(priority.name, priority.label, "status-icon")
      : isQueued && icon("clock", "Waiting for connection", "status-icon"),
    h("div", { class: "content" }, ...renderContent(message, state, options)),
    time,
    options.control,
  );
}

/**
 * Creates a row, or a placeholder if rendering throws, so that one item cannot break its list.
 * @param {ItemRow} row
 * @param {ReadonlyState} state
 * @param {RowOptions} options
 */
export function createRow(row, state, options) {
  try {
    return createElement(renderItem(row, state, options));
  } catch (error) {
    console.error(error);
    const { item } = row;
    const sender = item.type === "message" ? displayName(state, item.from) : item.command;
    return createElement(
      h(
        "li",
        { class: "message", tabindex: -1 },
        h("b", { class: "sender" }, sender),
        h("div", { class: "content error" }, "This message cannot be displayed."),
      ),
    );
  }
}

/**
 * Returns everything in the state that can change the appearance of a message's row.
 * @param {ReadonlyState} state
 * @param {DeepReadonly<Message>} message
 */
export function appearanceOf(state, message) {
  const card = alertCard(state.delivery.alerts, message);
  return [
    message.isPending ? state.connection.isOnline : null,
    isAutomated(state, message.from),
    displayName(state, message.from),
    state.user.name,
    [...channelUrls(state, message.data).values()],
    card,
    card && [card.author, card.handledBy ?? ""].map((name) => displayName(state, name)),
  ];
}
