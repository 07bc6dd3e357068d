// The inbox page: notifications and mentions from all of the user's channels, newest first. During
// a search, it lists the results instead.

/** @import { ReadonlyState, ViewContext } from "../../core/app.js" */
/** @import { Entry } from "../../core/inbox.js" */
/** @import { Child } from "../../lib/tree.js" */
/** @import { Page, PageView } from "../delivery/pane.js" */

import { alertCard, alertOf } from "../../core/alerts.js";
import { channelsWithEarlierChat, listInbox } from "../../core/inbox.js";
import { channelKey, channelTitle, kindOf, nameOf, previewUrl, urlOf } from "../../core/names.js";
import { conversationName } from "../../core/people.js";
import { $, $$ } from "../../lib/dom.js";
import { formatDate, formatList } from "../../lib/format.js";
import { createElement, h, icon } from "../../lib/tree.js";
import { button, hint } from "../controls.js";
import { HINTS } from "../hints.js";
import { conversationIcon } from "../labels.js";
import { appearanceOf, createRow } from "./message.js";

/** How many entries the list starts with, and gains when the user approaches its end. */
const PAGE_SIZE = 50;
const MAX_NAMED_CHANNELS = 3;

/**
 * The arrow keys move between the entries, and Enter opens one. Escape returns to the search form.
 * @param {Event} event
 */
function onKeyDown(event) {
  const { key, target, altKey, ctrlKey, metaKey } = /** @type {KeyboardEvent} */ (event);
  if (altKey || ctrlKey || metaKey) return;
  const rows = $$(".inbox .message");
  const index = rows.findIndex((row) => row.contains(document.activeElement));
  if (key === "ArrowDown") rows[index + 1]?.focus();
  else if (key === "ArrowUp") rows[index - 1]?.focus();
  else if (key === "Escape") $("#search-text").focus();
  else if (key === "Enter" && target === rows[index]) rows[index]?.click();
  else return;
  event.preventDefault();
}

class Inbox {
  #state;
  #actions;
  #redraw;
  #limit = PAGE_SIZE;
  /** @type {object | undefined} The query whose results are listed. */
  #searchQuery;
  /**
   * The rendered entries. An edit replaces the message, and so its element.
   * @type {WeakMap<Entry["message"], { element: HTMLElement, signature: string }>}
   */
  #rows = new WeakMap();
  /** @type {WeakSet<Entry["message"]>} */
  #expanded = new WeakSet();
  #moreButton = createElement(button("Show older", () => this.#showOlder()));

  /**
   * @param {ViewContext} context
   * @param {() => void} redraw
   */
  constructor({ state, actions }, redraw) {
    this.#state = state;
    this.#actions = actions;
    this.#redraw = redraw;
    const observer = new IntersectionObserver((changes) => {
      if (changes.some(({ isIntersecting }) => isIntersecting)) this.#showOlder();
    });
    observer.observe(this.#moreButton);
  }

  /** @returns {PageView} */
  render() {
    const { conversations, query, search } = this.#state;
    if (search?.query !== this.#searchQuery) $("#delivery .page").scrollTop = 0;
    this.#searchQuery = search?.query;

    const includesRead = query.inbox === "all";
    const hasUnread = listInbox(conversations, { limit: 0, includesRead: false }).hasMore;
    const content = h(
      "div",
      { class: "inbox", tabindex: -1, autofocus: true, onkeydown: onKeyDown },
      ...(search ? this.#renderResults(search) : this.#renderNotifications(includesRead)),
    );
    /** @type {(href: string, label: string, isSelected: boolean) => Child} */
    const tab = (href, label, isSelected) =>
      h("a", { href, "aria-current": isSelected && !search && "page" }, label);
    return {
      tabs: [tab("/?inbox", "Unread", !includesRead), tab("/?inbox=all", "All", includesRead)],
      controls: [
        hasUnread && !search && button("Mark all read", () => this.#actions.inbox.markAllRead()),
      ],
      content: [content],
    };
  }

  /** @param {boolean} includesRead */
  #renderNotifications(includesRead) {
    const { conversations, serverAddresses } = this.#state;
    const options = { limit: this.#limit, includesRead };
    const { entries, hasMore, missing } = listInbox(conversations, options);
    this.#actions.inbox.load(missing);

    const isLoading = !serverAddresses || missing.length > 0;
    return [
      this.#renderChatWarning(),
      this.#renderEntries(entries),
      !hasMore && isLoading && h("p", { class: "soft", role: "status" }, "Loading…"),
      !entries.length && !isLoading && this.#renderEmpty(includesRead),
      hasMore && this.#moreButton,
    ];
  }

  /** @param {NonNullable<ReadonlyState["search"]>} search */
  #renderResults({ items, older, isTruncated, error }) {
    const entries = items.map((message) => ({ key: message.key, message, isUnread: false }));
    const hasMore = Boolean(older) && !isTruncated && !error;
    return [this.#renderEntries(entries.reverse()), hasMore && this.#moreButton];
  }

  #showOlder() {
    if (this.#state.search) this.#actions.search.loadOlder();
    else this.#limit += PAGE_SIZE;
    this.#redraw();
  }

  #renderChatWarning() {
    const keys = channelsWithEarlierChat(this.#state.conversations);
    if (!keys.length) return null;
    const names = keys.slice(0, MAX_NAMED_CHANNELS).map((key) => channelTitle(nameOf(key)));
    if (keys.length > MAX_NAMED_CHANNELS) names.push("other channels");
    return hint(HINTS.inbox.earlierChat(formatList(names)));
  }

  /** @param {boolean} includesRead */
  #renderEmpty(includesRead) {
    return h(
      "div",
      { class: "inbox-empty", role: "status" },
      icon(includesRead ? "inbox" : "check"),
      h("h2", {}, includesRead ? "No notifications yet" : "Nothing unread"),
      h("p", { class: "soft" }, HINTS.inbox.contents),
      includesRead
        ? h("a", { href: "/?channels" }, "Join a channel")
        : h("a", { href: "/?inbox=all" }, "See earlier notifications"),
    );
  }

  /** @param {Entry[]} entries */
  #renderEntries(entries) {
    this.#actions.delivery.watchAlerts(entries.flatMap(({ message }) => alertOf(message) ?? []));
    /** @type {Child[]} */
    const children = [];
    let previousDate = formatDate(Date.now());
    for (const entry of entries) {
      const date = formatDate(entry.message.at);
      if (date !== previousDate) children.push(h("li", { class: "day" }, date));
      previousDate = date;
      children.push(this.#elementOf(entry));
    }
    return h("ol", { key: "entries" }, ...children);
  }

  /**
   * Returns the element of an entry, which is created again only when its appearance changes.
   * @param {Entry} entry
   */
  #elementOf(entry) {
    const { message, isUnread } = entry;
    const isExpanded = this.#expanded.has(message);
    const signature = JSON.stringify([appearanceOf(this.#state, message), isExpanded, isUnread]);
    const cached = this.#rows.get(message);
    if (cached?.signature === signature) return cached.element;

    const element = this.#createElement(entry);
    this.#rows.set(message, { element, signature });
    if (cached?.element.contains(document.activeElement)) {
      queueMicrotask(() => element.focus({ preventScroll: true }));
    }
    return element;
  }

  /** @param {Entry} entry */
  #createElement({ key, message, isUnread }) {
    const { id, channel = "" } = message;
    const isPrivate = this.#state.conversations.get(key)?.isPrivate;
    // Only a search lists direct messages.
    const isDirect = kindOf(key) === "direct";
    const source = isDirect ? key : channelKey(channel);
    const channelLink = h(
      "a",
      { class: "label channel-link", href: isDirect ? urlOf(source) : previewUrl(source) },
      conversationIcon(this.#state, { key: source, isPrivate }),
      h("bdi", {}, isDirect ? conversationName(this.#state, source) : channelTitle(channel)),
      isUnread && h("span", { class: "unread-dot", role: "img", "aria-label": "Unread" }),
    );
    const layout = { showsTime: true, showsSender: true, hasSameColumns: false };
    const element = createRow({ type: "item", id, item: message, ...layout }, this.#state, {
      isExpanded: this.#expanded.has(message),
      card: alertCard(this.#state.delivery.alerts, message),
      delivery: this.#actions.delivery,
      source: undefined,
      control: channelLink,
      onToggleExpanded: () => {
        if (!this.#expanded.delete(message)) this.#expanded.add(message);
        this.#redraw();
      },
      preserveScroll: (update) => update(),
    });
    element.onclick = ({ target }) => {
      const isControl = target instanceof Element && target.closest("a, button");
      if (isControl || !getSelection()?.isCollapsed) return;
      this.#actions.navigation.openMessage(key, id, alertOf(message)?.id);
    };
    return element;
  }
}

/** @type {Page} */
export function inboxPage(context, redraw) {
  const inbox = new Inbox(context, redraw);
  return () => inbox.render();
}
