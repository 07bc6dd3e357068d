// The sidebar: the conversation list, the links to other pages, and the connection status.

/** @import { ReadonlyState, ViewContext } from "../core/app.js" */
/** @import { Shell } from "./shell.js" */

import { alertCard } from "../core/alerts.js";
import { createConversation, sortConversations } from "../core/conversations.js";
import { listInbox } from "../core/inbox.js";
import {
  isHubConversation,
  kindOf,
  nameOf,
  PAGE_TITLES,
  showsConversation,
  urlOf,
} from "../core/names.js";
import {
  colleagues,
  conversationName,
  displayName,
  findPerson,
  foldName,
  fullName,
} from "../core/people.js";
import { isNewHub, offersSetup, setupProgress } from "../core/setup.js";
import { latestMessage } from "../core/timeline.js";
import { totalCounts } from "../core/unread.js";
import { $, $$ } from "../lib/dom.js";
import { formatNumber, formatRounded } from "../lib/format.js";
import { plainText } from "../lib/markdown.js";
import { singleLine, splitLastToken } from "../lib/text.js";
import { classNames, h, icon, renderTree } from "../lib/tree.js";
import { iconButton, textButton } from "./controls.js";
import { canBePaged, groupProblems } from "./delivery/descriptions.js";
import { conversationIcon } from "./labels.js";
import { OPEN_ALERT_ICON, PRIORITY_ICONS } from "./messages/message.js";

const MAX_PREVIEW_LENGTH = 200;
/** In a larger team, only the people with whom the user has a conversation are listed. */
const MAX_LISTED_PEOPLE = 20;
const MAX_INBOX_COUNT = 99;
const PAGE_LINKS = /** @type {const} */ ([
  { page: "setup", iconName: "check" },
  { page: "channels", iconName: "tree" },
  { page: "alerts", iconName: "bell" },
  { page: "oncall", iconName: "calendar" },
  { page: "monitors", iconName: "pulse" },
  { page: "contacts", iconName: "mobile" },
  { page: "admin", iconName: "shield" },
]);

/**
 * Renders a badge. Mentions and direct messages have a filled one.
 * @param {number} count
 * @param {"unread" | "mention" | "direct"} kind
 */
function renderCount(count, kind) {
  const isMention = kind === "mention";
  const label = isMention ? ` mention${count === 1 ? "" : "s"}, ` : " unread";
  return h(
    "span",
    { class: classNames("count", kind !== "unread" && "filled") },
    isMention && h("span", { "aria-hidden": "true" }, "@"),
    formatNumber(count),
    h("span", { class: "visually-hidden" }, label),
  );
}

/**
 * Returns the user's own unacknowledged alerts.
 * @param {ReadonlyState} state
 */
const openAlerts = ({ delivery }) =>
  [...delivery.alerts.values()].filter(({ state, mine }) => state === "open" && mine);

/**
 * Renders the number of the user's unacknowledged alerts, if there are any.
 * @param {ReadonlyState} state
 */
function renderOpenAlerts(state) {
  const count = state.delivery.ownOpenCount ?? openAlerts(state).length;
  if (!count) return null;
  return h(
    "span",
    { class: "count" },
    formatNumber(count),
    h("span", { class: "visually-hidden" }, ` open alert${count === 1 ? "" : "s"}`),
  );
}

/**
 * Renders an icon and the number of problems on a page, if there are any.
 * @param {ReadonlyState} state
 * @param {string} page
 */
function renderTrouble({ delivery: { problems, onCall, policies, monitors, contacts } }, page) {
  /**
   * @param {readonly unknown[]} items
   * @param {string} sign
   * @param {string} label
   */
  const render = ({ length }, sign, label) =>
    length > 0 &&
    h(
      "span",
      { class: "trouble" },
      icon(sign, "", sign),
      formatNumber(length),
      h("span", { class: "visually-hidden" }, ` ${label}`),
    );
  if (page === "oncall") {
    const unused = [...onCall.items, ...policies.items].filter((it) => it.unused);
    return render([...unused, ...groupProblems(problems.items)], "high", "to fix");
  }
  if (page === "monitors") {
    const down = monitors.items.filter(({ state }) => state === "down");
    const warning = monitors.items.filter(({ state }) => state === "warning");
    return render(down, "max", "down") || render(warning, "high", "warning");
  }
  return (
    page === "contacts" &&
    render(
      contacts.items.filter((it) => !canBePaged(it)),
      "high",
      "not working",
    )
  );
}

export class Sidebar {
  #state;
  #views;
  /** @type {WeakMap<object, string>} Caches previews, which are expensive for large JSON. */
  #previews = new WeakMap();

  /**
   * @param {ViewContext} context
   * @param {Pick<Shell, "channelDialog" | "settings" | "switcher">} views
   */
  constructor({ state }, views) {
    this.#state = state;
    this.#views = views;
    $(".switcher-button").onclick = () => views.switcher.toggle();
    $("#open-settings").onclick = () => views.settings.open();
  }

  render() {
    const { page, user, connection } = this.#state;
    // On a narrow screen, the sidebar is a page of its own.
    const isPage = page === "sidebar" && !$("#conversation").checkVisibility();
    $(".sidebar").role = isPage ? "main" : "navigation";
    $(".sidebar h1").hidden = !isPage;
    renderTree($(".inbox-link"), [this.#renderInboxLink()]);
    renderTree($(".navigation"), this.#renderConversations());
    renderTree($(".page-links"), this.#renderPageLinks());
    for (const link of $$(".back")) renderTree(link, this.#renderBackLink());

    const { isOnline, lostAt, latencyMs } = connection;
    const latency = latencyMs === null ? "" : `, ${formatRounded(latencyMs)} ms`;
    const offlineText = lostAt ? "Offline" : "Connecting";
    const status = $(".session span");
    status.className = isOnline ? "online" : "offline";
    status.textContent = isOnline ? `${user.server}${latency}` : offlineText;
    $(".session b").textContent = fullName(this.#state, user.name);
  }

  /** Renders the link to the sidebar on a narrow screen, with the counts of the other pages. */
  #renderBackLink() {
    const { conversations, current, page } = this.#state;
    const hidden = [...conversations.values()].filter(
      (conversation) => conversation !== current || !showsConversation(page),
    );
    const { unread, mentions } = totalCounts(hidden);
    const alerts = page !== "alerts" && renderOpenAlerts(this.#state);
    return [
      icon("back"),
      h("span", { class: "visually-hidden" }, "Conversations "),
      unread > 0 && renderCount(mentions || unread, mentions ? "direct" : "unread"),
      alerts && h("span", { class: "trouble" }, icon("max", "", "max"), alerts),
    ];
  }

  #renderInboxLink() {
    const { conversations, page } = this.#state;
    const options = { limit: MAX_INBOX_COUNT, includesRead: false };
    const { entries, hasMore, missing } = listInbox(conversations, options);
    const count = h(
      "span",
      { class: "count" },
      `${entries.length}${hasMore || missing.length ? "+" : ""}`,
      h("span", { class: "visually-hidden" }, " unread"),
    );
    const isUnread = entries.length > 0;
    return h(
      "a",
      { href: "/?inbox", class: isUnread && "unread", "aria-current": page === "inbox" && "page" },
      icon("inbox"),
      h("span", {}, PAGE_TITLES.inbox),
      isUnread && count,
    );
  }

  #renderPageLinks() {
    const { isAdmin, user } = this.#state;
    const links = PAGE_LINKS.filter(
      ({ page }) => (page !== "admin" || isAdmin) && (page !== "contacts" || user.account),
    );
    if (!offersSetup(this.#state)) links.shift();
    const { done, total } = setupProgress(this.#state);
    const isEditing = this.#state.page === "policy" || this.#state.page === "rotation";
    const current = isEditing ? "oncall" : this.#state.page;
    return links.map(({ page, iconName }) => {
      const link = h(
        "a",
        { href: `/?${page}`, "aria-current": page === current && "page" },
        icon(iconName),
        h("span", {}, PAGE_TITLES[page]),
        page === "alerts" && renderOpenAlerts(this.#state),
        page === "setup" &&
          this.#state.setup &&
          h("span", { class: "progress" }, `${done} of ${total}`),
        !isNewHub(this.#state) && renderTrouble(this.#state, page),
      );
      return h("li", {}, link);
    });
  }

  #renderConversations() {
    const conversations = new Map(this.#state.conversations);
    const people = colleagues(this.#state);
    const listsEverybody = people.length <= MAX_LISTED_PEOPLE;
    const keys = new Set([...conversations.keys()].map(foldName));
    for (const key of listsEverybody ? people.map(({ name }) => `@${name}`) : []) {
      if (!keys.has(foldName(key))) conversations.set(key, createConversation(key));
    }

    const sorted = sortConversations(conversations);
    const fromHub = sorted.filter(({ key }) => isHubConversation(key));
    const others = sorted.filter(({ key }) => !isHubConversation(key));
    const channels = others.filter(({ key }) => kindOf(key) !== "direct");
    const direct = others.filter(({ key }) => kindOf(key) === "direct");
    const programs = direct.filter(({ key }) => findPerson(this.#state, nameOf(key))?.bot);
    const humans = direct.filter((conversation) => !programs.includes(conversation));
    const newButton = iconButton("plus", "New channel", () => this.#views.channelDialog.openNew());
    const findButton = textButton("Find a person", () => this.#views.switcher.toggle("@"));

    const alertedChannels = new Set(openAlerts(this.#state).map(({ channel }) => channel));
    /** @param {typeof sorted} conversations */
    const list = (conversations) =>
      h("ul", {}, ...conversations.map((entry) => this.#renderEntry(entry, alertedChannels)));
    return [
      h("h2", {}, "Channels", newButton),
      list(channels),
      ...(humans.length || people.length ? [h("h2", {}, "People"), list(humans)] : []),
      ...(listsEverybody ? [] : [findButton]),
      ...(programs.length ? [h("h2", {}, "Programs"), list(programs)] : []),
      ...(fromHub.length ? [h("h2", {}, "From the hub"), list(fromHub)] : []),
    ];
  }

  /**
   * @param {ReadonlyState["current"]} conversation
   * @param {Set<string | undefined>} alertedChannels The channels in which an alert of the user is open.
   */
  #renderEntry(conversation, alertedChannels) {
    const { key, unreadCount, mentionCount, maxUnreadPriority } = conversation;
    const isMuted = conversation.isMuted || kindOf(key) === "pattern";
    const isUnread = !isMuted && unreadCount > 0;
    const isMentioned = !isMuted && mentionCount > 0;
    const hasOpenAlert = !isMuted && alertedChannels.has(conversation.channel);
    const priority = hasOpenAlert
      ? OPEN_ALERT_ICON
      : isUnread && PRIORITY_ICONS.get(maxUnreadPriority);
    const isDirect = kindOf(key) === "direct";
    const name = conversationName(this.#state, key);
    const [prefix, lastToken] = isDirect ? ["", name] : splitLastToken(name);

    const link = h(
      "a",
      {
        href: urlOf(key),
        title: isDirect && fullName(this.#state, nameOf(key)),
        class: classNames(isMuted && "muted", isUnread && "unread", isMentioned && "mentioned"),
        "aria-current":
          conversation === this.#state.current && showsConversation(this.#state.page) && "page",
      },
      conversationIcon(this.#state, conversation),
      h("span", {}, prefix && h("i", {}, prefix), lastToken),
      priority && icon(priority.name, priority.label, priority.name),
      isMentioned && !isDirect && renderCount(mentionCount, "mention"),
      unreadCount > 0 && renderCount(unreadCount, isMentioned && isDirect ? "direct" : "unread"),
      isUnread && this.#renderPreview(conversation),
    );
    return h("li", {}, link);
  }

  /**
   * Renders the newest message on one line. Only narrow screens display it.
   * @param {ReadonlyState["current"]} conversation
   */
  #renderPreview(conversation) {
    const { key } = conversation;
    const message = latestMessage(conversation);
    if (!message) return null;
    const preview =
      this.#previews.get(message) ??
      singleLine(
        message.headers.title || plainText(message.data, message.headers),
        MAX_PREVIEW_LENGTH,
      );
    this.#previews.set(message, preview);
    // The message that acknowledges or resolves an alert names its sender itself.
    const card = alertCard(this.#state.delivery.alerts, message);
    const hasSender = kindOf(key) !== "direct" && (!card || card.state === "open");
    const sender = hasSender ? `${displayName(this.#state, message.from)}: ` : "";
    return h("small", {}, sender + preview);
  }
}
