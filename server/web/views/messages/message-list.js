// The scrolling list of messages.
//
// The list is virtualized: only a window of the conversation is in the DOM. While the list is
// scrolled to the end, the window advances as messages arrive. Once the user scrolls up, new
// messages no longer move it.
//
// The container uses `column-reverse`, so `scrollTop` is 0 at the end and negative above it.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { Composer } from "../composer/composer.js" */
/** @import { ItemRow, Row } from "./layout.js" */

import { upperBound } from "../../core/conversations.js";
import { nameOf } from "../../core/names.js";
import { currentAlertState } from "../../core/notifications.js";
import { $, $$, el, setChildren } from "../../lib/dom.js";
import { pluralize } from "../../lib/format.js";
import { renderEmptyState } from "./empty-state.js";
import { layoutRows } from "./layout.js";
import { renderItem } from "./message.js";
import { ScheduledRows } from "./scheduled.js";

/** How many items the window gains when the user approaches its edge. */
const PAGE_SIZE = 50;
const MAX_WINDOW_SIZE = 250;
/** The distance from the window's edge at which it is extended. */
const PRELOAD_DISTANCE_PX = 900;
const END_TOLERANCE_PX = 8;
/** "Expand all" skips messages with more characters than this. */
const MAX_EXPAND_ALL_SIZE = 8192;

export class MessageList {
  #state;
  #actions;
  #composer;
  #onSelectResult;
  #scheduledRows;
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
  /** @type {Map<string, { element: HTMLElement, signature: string }>} Rendered rows by ID. */
  #rowCache = new Map();
  /** @type {{ channels: unknown, rows: HTMLElement[] } | undefined} */
  #emptyStateCache;
  /** @type {WeakSet<object>} The items that the user has expanded or collapsed individually. */
  #toggledItems = new WeakSet();

  /**
   * @param {ViewContext} context
   * @param {Composer} composer
   * @param {(id: string) => void} onSelectResult Called when the user selects a search result.
   */
  constructor(context, composer, onSelectResult) {
    this.#state = context.state;
    this.#actions = context.actions;
    this.#composer = composer;
    this.#onSelectResult = onSelectResult;
    this.#scheduledRows = new ScheduledRows(context, composer);

    this.#container.onscroll = () => this.#onScroll();
    this.#container.onkeydown = (event) => this.#onKeyDown(event);
    this.#jumpButton.onclick = () => this.#jumpToEnd();
    context.on("conversationSwitched", () => {
      this.#container.setAttribute("aria-label", `Messages in ${nameOf(this.#state.current.key)}`);
      this.render();
    });
  }

  get isAtEnd() {
    return this.#isFollowing && this.#container.scrollTop > -END_TOLERANCE_PX;
  }

  get #isFollowing() {
    return this.#lastId === undefined;
  }

  get #itemSource() {
    return this.#state.search ?? this.#state.current;
  }

  render() {
    const source = this.#itemSource;
    if (source !== this.#renderedSource) {
      this.#renderedSource = source;
      this.#rowCache.clear();
      this.#emptyStateCache = undefined;
      this.#list.replaceChildren();
      this.#jumpToEnd();
      return;
    }

    const { items } = source;
    const { current, search } = this.#state;
    let { start, end } = this.#window();
    if (end - start > MAX_WINDOW_SIZE && this.isAtEnd) {
      start = end - PAGE_SIZE;
      this.#firstId = items[start]?.id;
    }

    const dividerId = current.unreadCount ? current.lastReadId : current.unreadDividerId;
    const elements = this.#renderRows(layoutRows(items, start, end, search ? "" : dividerId));
    const isEmpty = !search && current.isLoaded && (!items.length || !current.key);
    if (isEmpty) elements.push(...this.#renderEmptyState());
    if (this.#isFollowing && !search) elements.push(...this.#scheduledRows.render());
    this.#list.className = isEmpty ? "empty-state" : "";
    this.#preserveScroll(() => setChildren(this.#list, elements));

    const newerCount = items.length - end;
    this.#jumpButton.hidden = this.#isFollowing;
    this.#jumpButton.textContent = newerCount
      ? pluralize(newerCount, "newer message")
      : "Jump to latest";
  }

  /**
   * Scrolls to a message, then highlights and focuses it.
   * @param {string} id
   */
  reveal(id) {
    // Render before positioning the window, because the first render after a search resets it.
    this.render();
    const { items } = this.#itemSource;
    const index = upperBound(items, id);
    this.#firstId = items[Math.max(0, index - PAGE_SIZE)]?.id;
    this.#lastId = items[index + PAGE_SIZE]?.id;
    this.render();

    const row = this.#rowCache.get(id)?.element;
    if (!row) return;
    row.scrollIntoView({ block: "center" });
    row.focus({ preventScroll: true });
    row.classList.add("highlighted");
    row.onblur = () => row.classList.remove("highlighted");
  }

  #jumpToEnd() {
    this.#firstId = undefined;
    this.#lastId = undefined;
    this.render();
    this.#container.scrollTop = 0;
    this.#actions.navigation.markReadIfViewing();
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
      const element = cached?.signature === signature ? cached.element : this.#renderRow(row);
      this.#rowCache.set(row.id, { element, signature });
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
    const { user, bots, connection } = this.#state;
    const messageState = item.type === "message" && [
      this.#isExpanded(item),
      item.isPending ? connection.isOnline : null,
      bots.has(item.from),
      user.name,
      this.#alertStateOf(item),
    ];
    return JSON.stringify([showsTime, showsSender, hasSameColumns, messageState]);
  }

  /** @param {ItemRow["item"]} item */
  #alertStateOf(item) {
    const alert = item.type === "message" ? item.headers.alert : null;
    return alert?.id ? currentAlertState(alert, this.#state.delivery.unresolved) : null;
  }

  /** @param {ItemRow["item"]} item */
  #isExpanded(item) {
    const isExpandedByDefault =
      Boolean(this.#state.current.isExpanded) && (item.size ?? 0) <= MAX_EXPAND_ALL_SIZE;
    return this.#toggledItems.has(item) !== isExpandedByDefault;
  }

  /** @param {Row} row */
  #renderRow(row) {
    if (row.type === "divider")
      return el("li", { class: `divider ${row.style}` }, el("span", {}, row.text));
    const element = this.#renderItemOrPlaceholder(row);
    element.dataset.id = row.id;
    if (this.#state.search) element.onclick = () => this.#onSelectResult(row.id);
    return element;
  }

  /**
   * Renders an item, or a placeholder if rendering throws, so that one item cannot break the list.
   * @param {ItemRow} row
   */
  #renderItemOrPlaceholder(row) {
    const { item } = row;
    try {
      return renderItem(row, this.#state, {
        isExpanded: this.#isExpanded(item),
        alertState: this.#alertStateOf(item),
        delivery: this.#actions.delivery,
        onToggleExpanded: () => {
          if (!this.#toggledItems.delete(item)) this.#toggledItems.add(item);
          this.render();
        },
        preserveScroll: (update) => this.#preserveScroll(update),
      });
    } catch (error) {
      console.error(error);
      return el(
        "li",
        { class: "message", tabindex: -1 },
        el("b", { class: "sender" }, item.type === "message" ? item.from : item.command),
        el("div", { class: "content error" }, "This message cannot be displayed."),
      );
    }
  }

  /** Reuses the elements between renders, because replacing one would cancel a click on it. */
  #renderEmptyState() {
    const channels = this.#state.availableChannels;
    if (!this.#emptyStateCache?.rows.length || this.#emptyStateCache.channels !== channels) {
      this.#emptyStateCache = { channels, rows: renderEmptyState(this.#state) };
    }
    return this.#emptyStateCache.rows;
  }

  /**
   * Runs a DOM update without moving the rows that the user is reading.
   * @param {() => void} update
   */
  #preserveScroll(update) {
    if (this.isAtEnd) {
      update();
      return;
    }

    const viewportTop = this.#container.getBoundingClientRect().top;
    const candidates = [...this.#list.children]
      .map((row) => ({ row, bounds: row.getBoundingClientRect() }))
      .filter(({ bounds }) => bounds.bottom > viewportTop);
    update();
    const anchor = candidates.find(({ row }) => row.isConnected);
    if (anchor)
      this.#container.scrollTop += anchor.row.getBoundingClientRect().top - anchor.bounds.top;
  }

  #onScroll() {
    const { items } = this.#itemSource;
    const { scrollTop, scrollHeight, clientHeight } = this.#container;
    const distanceToEnd = -scrollTop;
    const distanceToStart = scrollHeight - clientHeight - distanceToEnd;

    if (this.#isFollowing && distanceToEnd > END_TOLERANCE_PX) {
      this.#lastId = items.at(-1)?.id;
      this.render();
    } else if (!this.#isFollowing && distanceToEnd < PRELOAD_DISTANCE_PX) {
      const { start, end } = this.#window();
      if (end < items.length) {
        this.#lastId = items[Math.min(end + PAGE_SIZE, items.length) - 1]?.id;
        this.#firstId = items[Math.max(start, end + PAGE_SIZE - MAX_WINDOW_SIZE)]?.id;
        this.render();
      } else if (distanceToEnd < END_TOLERANCE_PX) {
        this.#lastId = undefined;
        this.render();
        this.#actions.navigation.markReadIfViewing();
      }
    }
    if (distanceToStart < PRELOAD_DISTANCE_PX) this.#extendBackwards();
  }

  /** Adds older items to the window, fetching more history if none are left in memory. */
  async #extendBackwards() {
    const { items } = this.#itemSource;
    const { start, end } = this.#window();
    if (start > 0) {
      const newStart = Math.max(0, start - PAGE_SIZE);
      this.#firstId = items[newStart]?.id;
      if (end - newStart > MAX_WINDOW_SIZE)
        this.#lastId = items[newStart + MAX_WINDOW_SIZE - 1]?.id;
      this.render();
    } else if (items.length && !this.#state.search) {
      await this.#actions.subscriptions.loadOlder();
      if (this.#window().start > 0) this.#extendBackwards();
    }
  }

  /**
   * The arrow keys move between messages, Enter moves into a message, and Escape moves back out.
   * @param {KeyboardEvent} event
   */
  #onKeyDown(event) {
    const rows = $$(".log .message");
    const index = rows.findIndex((row) => row.contains(document.activeElement));
    const row = rows[index];
    const isRowFocused = row === document.activeElement;

    if (event.key === "ArrowUp" || event.key === "ArrowDown") {
      const next = row ? rows[index + (event.key === "ArrowUp" ? -1 : 1)] : rows.at(-1);
      next?.focus();
    } else if (event.key === "Enter" && row && isRowFocused) {
      if (this.#state.search) row.click();
      else $$("a, button", row)[0]?.focus();
    } else if (event.key === "Escape") {
      if (row && !isRowFocused) row.focus();
      else this.#composer.focus();
    } else {
      return;
    }
    event.preventDefault();
  }
}
