// The sidebar: the conversation list, or the dashboard's sections, the links to other pages, and
// the connection status.

/** @import { ReadonlyState, ViewContext } from "../core/app.js" */
/** @import { Shell } from "./shell.js" */

import { sortConversations } from "../core/conversations.js";
import { kindOf, nameOf, PAGE_TITLES, showsConversation, urlOf } from "../core/names.js";
import { $, classNames, el, icon, morph } from "../lib/dom.js";
import { formatNumber, formatRounded } from "../lib/format.js";
import { singleLine, splitLastToken } from "../lib/text.js";
import { PRIORITY_ICONS } from "./messages/message.js";

const MAX_PREVIEW_LENGTH = 200;
const PAGE_LINKS = /** @type {const} */ ([
  { page: "alerts", iconName: "bell" },
  { page: "monitors", iconName: "pulse" },
  { page: "routes", iconName: "route" },
]);

export class Sidebar {
  #state;
  #views;
  /** @type {WeakMap<object, string>} Caches previews, which are expensive for large JSON. */
  #previews = new WeakMap();

  /**
   * @param {ViewContext} context
   * @param {Pick<Shell, "dashboard" | "settings" | "switcher">} views
   */
  constructor({ state }, views) {
    this.#state = state;
    this.#views = views;
    $(".switcher-button").onclick = () => views.switcher.toggle();
    $("#open-settings").onclick = () => views.settings.open();
  }

  render() {
    const { page, user, connection } = this.#state;
    const navigation =
      page === "dashboard" ? this.#views.dashboard.renderNavigation() : this.#renderConversations();
    morph($(".navigation"), navigation);
    morph($(".page-links"), this.#renderPageLinks());

    const { isOnline, lostAt, latencyMs } = connection;
    const latency = latencyMs === null ? "" : `, ${formatRounded(latencyMs)} ms`;
    const offlineText = lostAt ? "Offline" : "Connecting";
    const status = $(".session span");
    status.className = isOnline ? "online" : "offline";
    status.textContent = isOnline ? `${user.server}${latency}` : offlineText;
    $(".session b").textContent = user.name;
  }

  #renderPageLinks() {
    const { items, isTruncated } = this.#state.delivery.unresolved;
    const openCount = items.filter(({ state }) => state === "open").length;
    const count = el(
      "span",
      { class: "count" },
      `${formatNumber(openCount)}${isTruncated ? "+" : ""}`,
      el("span", { class: "visually-hidden" }, " unacknowledged"),
    );
    return PAGE_LINKS.map(({ page, iconName }) => {
      const link = el(
        "a",
        { href: `/?${page}`, "aria-current": page === this.#state.page && "page" },
        icon(iconName),
        el("span", {}, PAGE_TITLES[page]),
        page === "alerts" && openCount > 0 && count,
      );
      return el("li", {}, link);
    });
  }

  #renderConversations() {
    const sorted = sortConversations(this.#state.conversations);
    const channels = sorted.filter(({ key }) => kindOf(key) !== "direct");
    const direct = sorted.filter(({ key }) => kindOf(key) === "direct");
    const onclick = () => this.#views.switcher.toggle();
    const joinButton = el(
      "button",
      { class: "icon-button", title: "Join or create a channel", onclick },
      icon("plus"),
    );

    /** @param {typeof sorted} conversations */
    const list = (conversations) =>
      el("ul", {}, ...conversations.map((entry) => this.#renderEntry(entry)));
    return [
      el("h2", {}, "Channels", joinButton),
      list(channels),
      ...(direct.length ? [el("h2", {}, "Direct messages"), list(direct)] : []),
    ];
  }

  /** @param {ReadonlyState["current"]} conversation */
  #renderEntry(conversation) {
    const { key, unreadCount, mentionCount, maxUnreadPriority } = conversation;
    const isMuted = conversation.isMuted || kindOf(key) === "pattern";
    const isUnread = !isMuted && unreadCount > 0;
    const isMentioned = !isMuted && mentionCount > 0;
    const priority = isUnread && PRIORITY_ICONS.get(maxUnreadPriority);
    const [prefix, lastToken] = splitLastToken(nameOf(key));
    const count = formatNumber(isMentioned ? mentionCount : unreadCount);

    const link = el(
      "a",
      {
        href: urlOf(key),
        class: classNames(isMuted && "muted", isUnread && "unread", isMentioned && "mentioned"),
        "aria-current":
          conversation === this.#state.current && showsConversation(this.#state.page) && "page",
      },
      el("span", {}, prefix && el("i", {}, prefix), lastToken),
      priority && icon(priority.name, priority.label, priority.name),
      unreadCount > 0 &&
        el("span", { class: "count" }, count, el("span", { class: "visually-hidden" }, " unread")),
      isUnread && this.#renderPreview(conversation),
    );
    return el("li", {}, link);
  }

  /**
   * Renders the newest message on one line. Only narrow screens display it.
   * @param {ReadonlyState["current"]} conversation
   */
  #renderPreview({ key, items }) {
    const message = items.findLast((item) => item.type === "message");
    if (!message) return null;
    const preview =
      this.#previews.get(message) ??
      singleLine(message.headers.title || message.data, MAX_PREVIEW_LENGTH);
    this.#previews.set(message, preview);
    return el("small", {}, kindOf(key) === "direct" ? preview : `${message.from}: ${preview}`);
  }
}
