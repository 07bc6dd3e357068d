// The scrolling list of messages.
//
// The list is virtualized: only a window of the conversation is in the DOM. While the list is
// scrolled to the end, the window advances as messages arrive. Once the user scrolls up, new
// messages no longer move it. At either end of the items in memory, the list loads another page.
// Each row's element is cached, and created again only when its appearance changes.
//
// The container uses `column-reverse`, so `scrollTop` is 0 at the end and negative above it.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { ScrollTarget } from "../../core/controllers/history.js" */
/** @import { Child, Tree } from "../../lib/tree.js" */
/** @import { Composer } from "../composer/composer.js" */
/** @import { ItemRow, Row } from "./layout.js" */

import { alertCard, alertOf } from "../../core/alerts.js";
import { channelTitle, kindOf } from "../../core/names.js";
import { conversationName } from "../../core/people.js";
import { isInRange, upperBound } from "../../core/timeline.js";
import { skipsUnread } from "../../core/unread.js";
import { $, $$ } from "../../lib/dom.js";
import { formatNumber } from "../../lib/format.js";
import { createElement, h, renderTree } from "../../lib/tree.js";
import { conversationLabel } from "../labels.js";
import { renderEmptyState } from "./empty-state.js";
import { layoutRows } from "./layout.js";
import { appearanceOf, createRow } from "./message.js";
import { MessageMenu } from "./message-menu.js";
import { ScheduledRows } from "./scheduled.js";

/** How many items the window gains when the user approaches its edge. */
const PAGE_SIZE = 50;
const MAX_WINDOW_SIZE = 250;
/** The distance from the window's edge at which it is extended. */
const PRELOAD_DISTANCE_PX = 900;
const END_TOLERANCE_PX = 8;
/** How much of the read messages stays visible above the "New" divider. */
const UNREAD_CONTEXT_PX = 72;
/** "Expand all" skips messages with more characters than this. */
const MAX_EXPAND_ALL_SIZE = 8192;

/** @param {HTMLElement} row */
function highlightUntilBlur(row) {
  row.classList.add("highlighted");
  row.onblur = () => row.classList.remove("highlighted");
}

export class MessageList {
  #state;
  #actions;
  #composer;
  #onSelectResult;
  #scheduledRows;
  #menu;
  #container = $(".log");
  #list = $(".log > ol");
  #jumpButton = $(".jump-to-latest");

  /** @type {object | undefined} The conversation or search that the window belongs to. */
  #renderedSource;
  /** @type {string | undefined} The first item in the window. Undefined while the list is empty. */
  #firstId;
  /**
   * The last item in the window. Undefined while the window advances with new messages.
   * @type {string | undefined}
   */
  #lastId;
  /** @type {ScrollTarget | undefined} Applied by the next render in which the list is visible. */
  #target;
  /**
   * The rendered rows by ID. An edit replaces the item, so its identity is compared too.
   * @type {Map<string, { element: HTMLElement, signature: string, item?: ItemRow["item"] }>}
   */
  #rowCache = new Map();
  /** @type {{ channels: unknown, rows: Tree[] } | undefined} */
  #emptyStateCache;
  /** @type {WeakSet<object>} The items that the user has expanded or collapsed individually. */
  #toggledItems = new WeakSet();
  #wasCovered = false;

  /**
   * @param {ViewContext} context
   * @param {Composer} composer
   * @param {(key: string, id: string, alertId?: number) => void} onSelectResult Called for a chosen
   *   search result.
   */
  constructor(context, composer, onSelectResult) {
    this.#state = context.state;
    this.#actions = context.actions;
    this.#composer = composer;
    this.#onSelectResult = onSelectResult;
    this.#scheduledRows = new ScheduledRows(context, composer);
    this.#menu = new MessageMenu(context, {
      rowOf: (id) => this.#rowCache.get(id)?.element,
      messages: () => this.#renderedMessages(),
    });
    composer.editLastMessage = () => this.#editLastMessage();

    this.#container.onscroll = () => this.#onScroll();
    this.#container.onkeydown = (event) => this.#onKeyDown(event);
    this.#jumpButton.onclick = () => {
      if (this.#isFollowing) context.actions.navigation.markAllRead();
      else context.actions.history.showLatest();
    };
    context.on("conversationSwitched", () => {
      this.#container.setAttribute(
        "aria-label",
        `Messages in ${conversationName(this.#state, this.#state.current.key)}`,
      );
      this.#target = undefined;
      this.#renderWindow();
    });
    context.on("scroll", (target) => {
      this.#target = target;
    });
  }

  /** Whether the newest message of the conversation is on the screen. */
  get showsLatest() {
    const isSettled = !this.#target || this.#target.to === "end";
    return isSettled && this.#isAtEnd && !this.#hasNewerPage && this.#isVisible;
  }

  get #isAtEnd() {
    return this.#isFollowing && this.#container.scrollTop > -END_TOLERANCE_PX;
  }

  get #isFollowing() {
    return this.#lastId === undefined;
  }

  get #hasNewerPage() {
    return !this.#state.search && this.#state.current.newer !== undefined;
  }

  /** Whether the list is displayed. On a narrow screen, the sidebar or members can cover it. */
  get #isVisible() {
    return this.#container.checkVisibility() && !this.#container.closest(".members-overlay");
  }

  get #itemSource() {
    return this.#state.search ?? this.#state.current;
  }

  render() {
    this.#renderWindow();
    const isCovered = !this.#isVisible || Boolean(this.#state.search);
    if (this.#wasCovered && !isCovered) this.#actions.navigation.resume();
    this.#wasCovered = isCovered;
    if (!this.#isVisible || this.#state.isPositioning) return;
    const target = this.#target;
    this.#target = undefined;
    if (target && !this.#state.search) this.#scrollTo(target);
    // A list that is too short to scroll receives no scroll events.
    if (target || this.#container.scrollHeight <= this.#container.clientHeight) this.#onScroll();
    else this.#reportSeen();
  }

  #renderWindow() {
    const source = this.#itemSource;
    if (source !== this.#renderedSource) {
      this.#renderedSource = source;
      this.#rowCache.clear();
      this.#emptyStateCache = undefined;
      this.#list.replaceChildren();
      this.#firstId = undefined;
      this.#lastId = undefined;
      this.#container.scrollTop = 0;
    }

    const { items } = source;
    const { current, search } = this.#state;
    // The range in memory may have moved away from the window.
    if (this.#window().start >= this.#window().end) {
      this.#firstId = undefined;
      this.#lastId = undefined;
    }
    if (this.#hasNewerPage)
      this.#lastId ??= items[this.#window().start + PAGE_SIZE]?.id ?? items.at(-1)?.id;
    let { start, end } = this.#window();
    if (end - start > MAX_WINDOW_SIZE && this.#isAtEnd) {
      start = end - PAGE_SIZE;
      this.#firstId = items[start]?.id;
    }

    const rows = layoutRows(items, start, end, this.#dividerId());
    if (start === 0 && !search) rows.unshift(...this.#startOfHistory());
    const shown = items.slice(start, end).filter((item) => item.type === "message");
    this.#actions.delivery.watchAlerts(shown.flatMap((message) => alertOf(message) ?? []));
    /** @type {Child[]} */
    const children = this.#renderRows(rows);
    const isEmpty = !search && current.isLoaded && (!rows.length || !current.key);
    if (isEmpty) children.push(...this.#renderEmptyState());
    // These rows stay when the user scrolls up. Removing them would move the list back to its end.
    const isNearNewest = !this.#hasNewerPage && items.length - end < PAGE_SIZE;
    if (isNearNewest && !search) children.push(...this.#scheduledRows.render());
    this.#list.className = isEmpty ? "empty-state" : "";

    const focusedId = this.#focusedRow()?.dataset.id;
    this.#preserveScroll(() => {
      renderTree(this.#list, children);
      this.#menu.render();
    });
    if (focusedId && !this.#focusedRow()) {
      this.#rowCache.get(focusedId)?.element.focus({ preventScroll: true });
    }

    const unread = current.unreadCount ? ` (${formatNumber(current.unreadCount)} unread)` : "";
    const isSettled = !search && !this.#state.isPositioning;
    const hasSkipped = isSettled && current.unreadCount > 0 && skipsUnread(current);
    const label = this.#isFollowing ? "Mark all as read" : "Jump to latest";
    this.#jumpButton.hidden = this.#isFollowing && !hasSkipped;
    this.#jumpButton.textContent = label + unread;
  }

  /** Returns the ID that the "New" divider follows, if that place is in memory. */
  #dividerId() {
    const { current, search } = this.#state;
    const id = current.unreadDividerId || (current.unreadCount ? current.lastReadId : "");
    return !search && (isInRange(current, id) || !current.older) ? id : "";
  }

  /**
   * Returns the divider that precedes the first item in memory, if any.
   * @returns {Row[]}
   */
  #startOfHistory() {
    const { older, isExpired } = this.#state.current;
    if (!older && !isExpired) return [];
    const text = older ? "Fetching older messages" : "Older messages have expired";
    return [{ type: "divider", id: "start", style: "gap", text }];
  }

  /** @param {ScrollTarget} target */
  #scrollTo(target) {
    const { items } = this.#itemSource;
    const index = target.to === "end" ? items.length : upperBound(items, target.id);
    this.#firstId = items[Math.max(0, index - PAGE_SIZE)]?.id;
    this.#lastId = items[index + PAGE_SIZE]?.id;
    if (this.#hasNewerPage) this.#lastId ??= items.at(-1)?.id;
    this.#renderWindow();
    this.#container.scrollTop = 0;

    if (target.to === "unread") {
      const divider = this.#rowCache.get("new")?.element;
      if (!divider) return;
      const { top } = this.#container.getBoundingClientRect();
      this.#container.scrollTop = divider.getBoundingClientRect().top - top - UNREAD_CONTEXT_PX;
    } else if (target.to === "message") {
      // If a later notification has replaced the message, the previous row is highlighted.
      const row = this.#rowCache.get(items[Math.max(0, index - 1)]?.id ?? "")?.element;
      if (!row) return;
      row.scrollIntoView({ block: "center" });
      row.focus({ preventScroll: true });
      highlightUntilBlur(row);
    }
  }

  /** Advances the read marker to the last message that has scrolled into view. */
  #reportSeen() {
    if (!this.#state.current.unreadCount || this.#target || !this.#isVisible) return;
    const { bottom } = this.#container.getBoundingClientRect();
    const row = $$(".message[data-id]:not(.pending)", this.#list).findLast(
      (element) => element.getBoundingClientRect().bottom <= bottom,
    );
    this.#actions.navigation.markSeen(row?.dataset.id ?? "");
  }

  #focusedRow() {
    return $$(".message", this.#list).find((row) => row.contains(document.activeElement));
  }

  #renderedMessages() {
    return [...this.#rowCache.values()]
      .map(({ item }) => item)
      .filter((item) => item?.type === "message");
  }

  #editLastMessage() {
    const message = this.#renderedMessages().findLast((item) => this.#menu.canEdit(item));
    if (!message || !this.#isFollowing) return false;
    this.#menu.edit(message, () => this.#composer.focus());
    return true;
  }

  /** Returns the window as a half-open range of item indices. */
  #window() {
    const { items } = this.#itemSource;
    this.#firstId ??= items[Math.max(0, items.length - PAGE_SIZE)]?.id;
    const afterFirst = upperBound(items, this.#firstId ?? "");
    // The first item may have been evicted or replaced.
    const hasFirst = afterFirst > 0 && items[afterFirst - 1]?.id === this.#firstId;
    return {
      start: hasFirst ? afterFirst - 1 : afterFirst,
      end: this.#lastId === undefined ? items.length : upperBound(items, this.#lastId),
    };
  }

  /**
   * Returns the elements for `rows`, reusing those whose appearance has not changed.
   * @param {Row[]} rows
   */
  #renderRows(rows) {
    const previous = this.#rowCache;
    this.#rowCache = new Map();
    return rows.map((row) => {
      const signature = this.#signatureOf(row);
      const cached = previous.get(row.id);
      const item = row.type === "item" ? row.item : undefined;
      const isCurrent = cached?.signature === signature && cached.item === item;
      const element = isCurrent ? cached.element : this.#renderRow(row);
      if (cached?.element.matches(".highlighted")) highlightUntilBlur(element);
      this.#rowCache.set(row.id, { element, signature, item });
      return element;
    });
  }

  /**
   * Serializes every input that can change the appearance of an existing row.
   * @param {Row} row
   */
  #signatureOf(row) {
    if (row.type === "divider") return row.text;
    const { item, showsTime, showsSender, hasSameColumns } = row;
    const messageState = item.type === "message" && [
      appearanceOf(this.#state, item),
      this.#isExpanded(item),
      this.#menu.canDelete(item),
    ];
    return JSON.stringify([showsTime, showsSender, hasSameColumns, messageState]);
  }

  /** @param {ItemRow["item"]} item */
  #cardOf(item) {
    return item.type === "message" ? alertCard(this.#state.delivery.alerts, item) : null;
  }

  /** @param {ItemRow["item"]} item */
  #isExpanded(item) {
    const isExpandedByDefault =
      Boolean(this.#state.current.isExpanded) && (item.size ?? 0) <= MAX_EXPAND_ALL_SIZE;
    return this.#toggledItems.has(item) !== isExpandedByDefault;
  }

  /** @param {Row} row */
  #renderRow(row) {
    if (row.type === "divider") {
      return createElement(h("li", { class: `divider ${row.style}` }, h("span", {}, row.text)));
    }
    const element = this.#renderItem(row);
    element.dataset.id = row.id;
    const result = this.#resultOf(row.item);
    element.onclick = ({ target }) => {
      const isControl = target instanceof Element && target.closest("a, button");
      if (result && !isControl) this.#onSelectResult(result.key, result.id, alertOf(result)?.id);
    };
    return element;
  }

  /** @param {ItemRow["item"]} item */
  #resultOf(item) {
    return this.#state.search?.items.find((result) => result === item);
  }

  /**
   * Returns the label that tells where a message is from, in a list that has several sources.
   * @param {ItemRow["item"]} item
   */
  #sourceOf(item) {
    const { current, search } = this.#state;
    if (search) return conversationLabel(this.#state, this.#resultOf(item)?.key ?? "");
    const isMixed = item.type === "message" && kindOf(current.key) === "pattern";
    return isMixed ? channelTitle(item.channel ?? "") : undefined;
  }

  /** @param {ItemRow} row */
  #renderItem(row) {
    const { item } = row;
    return createRow(row, this.#state, {
      isExpanded: this.#isExpanded(item),
      card: this.#cardOf(item),
      delivery: this.#actions.delivery,
      source: this.#sourceOf(item),
      control:
        item.type === "message" && this.#menu.canDelete(item) && this.#menu.renderButton(item),
      onToggleExpanded: () => {
        if (!this.#toggledItems.delete(item)) this.#toggledItems.add(item);
        this.render();
      },
      preserveScroll: (update) => this.#preserveScroll(update),
    });
  }

  /** Returns the rows of an empty list. They are cached, because listing the channels is slow. */
  #renderEmptyState() {
    const channels = this.#state.availableChannels;
    if (!this.#emptyStateCache?.rows.length || this.#emptyStateCache.channels !== channels) {
      this.#emptyStateCache = { channels, rows: renderEmptyState(this.#state, this.#actions) };
    }
    return this.#emptyStateCache.rows;
  }

  /**
   * Runs a DOM update without moving the rows that the user is reading.
   * @param {() => void} update
   */
  #preserveScroll(update) {
    if (this.#isAtEnd) {
      update();
      return;
    }

    const viewportTop = this.#container.getBoundingClientRect().top;
    const candidates = [...this.#list.children]
      .map((row) => ({ row, bounds: row.getBoundingClientRect() }))
      .filter(({ row, bounds }) => bounds.bottom > viewportTop && !row.matches(".divider"));
    update();
    const anchor = candidates.find(({ row }) => row.isConnected);
    if (anchor)
      this.#container.scrollTop += anchor.row.getBoundingClientRect().top - anchor.bounds.top;
  }

  #onScroll() {
    if (this.#state.isPositioning || this.#target) return;
    const { items } = this.#itemSource;
    const { scrollTop, scrollHeight, clientHeight } = this.#container;
    const distanceToEnd = -scrollTop;
    const distanceToStart = scrollHeight - clientHeight - distanceToEnd;

    if (this.#isFollowing && distanceToEnd > END_TOLERANCE_PX) {
      this.#lastId = items.at(-1)?.id;
      this.#renderWindow();
    } else if ((!this.#isFollowing || this.#hasNewerPage) && distanceToEnd < PRELOAD_DISTANCE_PX) {
      this.#extendForwards();
    }
    if (distanceToStart < PRELOAD_DISTANCE_PX) this.#extendBackwards();
    this.#reportSeen();
  }

  /** Adds newer items to the window. At the newest, the window follows new messages again. */
  async #extendForwards() {
    const { items } = this.#itemSource;
    const { start, end } = this.#window();
    if (end < items.length) {
      this.#lastId = items[Math.min(end + PAGE_SIZE, items.length) - 1]?.id;
      this.#firstId = items[Math.max(start, end + PAGE_SIZE - MAX_WINDOW_SIZE)]?.id;
      this.#renderWindow();
    } else if (this.#hasNewerPage) {
      if (await this.#actions.history.loadPage("newer")) this.#onScroll();
    } else if (this.#container.scrollTop > -END_TOLERANCE_PX) {
      this.#lastId = undefined;
      this.#renderWindow();
    }
  }

  /** Adds older items to the window, fetching more if none are left in memory. */
  async #extendBackwards() {
    const { items } = this.#itemSource;
    const { start, end } = this.#window();
    if (start > 0) {
      const newStart = Math.max(0, start - PAGE_SIZE);
      this.#firstId = items[newStart]?.id;
      if (end - newStart > MAX_WINDOW_SIZE)
        this.#lastId = items[newStart + MAX_WINDOW_SIZE - 1]?.id;
      this.#renderWindow();
    } else {
      const { history, search } = this.#actions;
      const hasLoaded = await (this.#state.search ? search.loadOlder() : history.loadPage("older"));
      if (hasLoaded) this.#onScroll();
    }
  }

  /**
   * The arrow keys move between messages, Enter moves into a message, and Escape moves back out.
   * E and Delete edit and delete.
   * @param {KeyboardEvent} event
   */
  #onKeyDown(event) {
    if (event.defaultPrevented || event.target instanceof HTMLTextAreaElement) return;
    if (event.ctrlKey || event.altKey || event.metaKey) return;
    const rows = $$(".log .message");
    const index = rows.findIndex((row) => row.contains(document.activeElement));
    const row = rows[index];
    const isRowFocused = row === document.activeElement;
    const item = isRowFocused ? this.#rowCache.get(row.dataset.id ?? "")?.item : undefined;
    const message = item?.type === "message" ? item : undefined;

    if (event.key === "ArrowUp" || event.key === "ArrowDown") {
      const next = row ? rows[index + (event.key === "ArrowUp" ? -1 : 1)] : rows.at(-1);
      next?.focus();
    } else if (event.key === "Enter" && row && isRowFocused) {
      if (this.#state.search) row.click();
      else $$("a, button", row)[0]?.focus();
    } else if (event.key === "e" && message && this.#menu.canEdit(message)) {
      this.#menu.edit(message);
    } else if (/^(Delete|Backspace)$/.test(event.key) && message && this.#menu.canDelete(message)) {
      this.#menu.confirmDelete(message);
    } else if (event.key === "Escape") {
      if (row && !isRowFocused) row.focus();
      else if (this.#state.search) $("#search-text").focus();
      else this.#composer.focus();
    } else {
      return;
    }
    event.preventDefault();
  }
}
