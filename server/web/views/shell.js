// The root view. Creates all other views, schedules rendering and handles internal links.

/** @import { ViewContext } from "../core/app.js" */
/** @import { Tree } from "../lib/tree.js" */

import {
  acceptsScripts,
  HEALTH_CHANNEL,
  kindOf,
  NOTICES_KEY,
  nameOf,
  PAGE_TITLES,
  showsConversation,
} from "../core/names.js";
import { conversationName, isVisitor } from "../core/people.js";
import { totalCounts } from "../core/unread.js";
import { $, query } from "../lib/dom.js";
import { formatNumber, formatTime } from "../lib/format.js";
import { singleLine } from "../lib/text.js";
import { h, renderTree } from "../lib/tree.js";
import { ChannelBrowser } from "./channels/browser.js";
import { ChannelChart } from "./channels/chart.js";
import { ChannelDialog } from "./channels/dialog.js";
import { RetainedValue } from "./channels/retained-value.js";
import { createScriptDialog } from "./channels/script-dialog.js";
import { Composer } from "./composer/composer.js";
import { PagingBanners } from "./delivery/banners.js";
import { DeliveryPane } from "./delivery/pane.js";
import { conversationIcon } from "./labels.js";
import { LoginForm } from "./login-form.js";
import { MemberList } from "./member-list.js";
import { MessageList } from "./messages/message-list.js";
import { NotificationLevel } from "./notification-level.js";
import { announce, installNotifications } from "./notifications.js";
import { SearchBar } from "./search.js";
import { SettingsDialog } from "./settings.js";
import { installShortcuts } from "./shortcuts.js";
import { Sidebar } from "./sidebar.js";
import { SignupForm } from "./signup-form.js";
import { Switcher } from "./switcher.js";
import { installWarningBar } from "./warning-bar.js";

/**
 * A hidden tab renders on a timer, because it receives no animation frames and its title must still
 * show the unread count.
 */
const HIDDEN_RENDER_DELAY_MS = 500;
/** Shorter outages are not displayed. */
const OFFLINE_GRACE_MS = 300;

/**
 * Hides an icon from screen readers, so that its label is not part of a heading's accessible name.
 * @param {Tree} tree
 */
const decorative = ([tag, props, ...children]) =>
  h(tag, { ...props, "aria-hidden": "true" }, ...children);

export class Shell {
  #state;
  #sidebar;
  #deliveryPane;
  #pagingBanners;
  #retainedValue;
  #chart;
  #scriptDialog;
  #notificationLevel;
  #isRenderScheduled = false;
  #wasOffline = false;

  /** @param {ViewContext} context */
  constructor(context) {
    const { state, actions, on } = context;
    this.#state = state;

    this.composer = new Composer(context);
    this.search = new SearchBar(context, this.composer);
    this.messageList = new MessageList(context, this.composer, (key, id, alertId) => {
      this.search.hide();
      actions.navigation.openMessage(key, id, alertId);
    });
    this.settings = new SettingsDialog(context, this.composer);
    this.channelDialog = new ChannelDialog(context);
    this.channelBrowser = new ChannelBrowser(context, () => this.channelDialog.openNew());
    this.#retainedValue = new RetainedValue(context);
    this.#chart = new ChannelChart(context);
    this.#scriptDialog = createScriptDialog(context);
    this.signupForm = new SignupForm(context);
    this.switcher = new Switcher(context, this);
    this.loginForm = new LoginForm(context, this.composer);
    this.memberList = new MemberList(context, this.channelDialog);
    this.#deliveryPane = new DeliveryPane(context);
    this.#pagingBanners = new PagingBanners(context);
    this.#notificationLevel = new NotificationLevel(context);
    this.#sidebar = new Sidebar(context, this);
    installShortcuts(actions, this);
    installNotifications(context);

    on("change", () => this.#scheduleRender());
    on("route", () => this.#showPage());
    installWarningBar(context);
    $("#visitor button").onclick = () => actions.session.promptLogin();
    $("#connect-script").onclick = () => actions.scripts.prompt(nameOf(state.current.key));
    $("#mute").onclick = () => actions.sync.toggleMute();
    $("#join").onclick = () => actions.navigation.open(state.current.key);
    $("#rename").onclick = () => this.settings.open();
    addEventListener("resize", () => this.#scheduleRender());
    document.addEventListener("visibilitychange", () => {
      // An animation frame that was requested earlier does not run while the tab is hidden.
      this.#isRenderScheduled = false;
      this.#scheduleRender();
    });
    // Updates the reconnection countdown.
    setInterval(() => {
      if (!state.connection.isOnline) this.#scheduleRender();
    }, 1000);

    document.addEventListener("click", (event) => {
      const link = event.target instanceof Element && event.target.closest("a[href]:not([target])");
      const hasModifier = event.ctrlKey || event.metaKey || event.shiftKey;
      if (!(link instanceof HTMLAnchorElement) || hasModifier) return;
      event.preventDefault();
      actions.navigation.navigate(link.href);
    });
  }

  #showPage() {
    const { page } = this.#state;
    $(".app").classList.toggle("show-sidebar", page === "sidebar");
    $("#conversation").hidden = !showsConversation(page);
  }

  #scheduleRender() {
    if (this.#isRenderScheduled) return;
    this.#isRenderScheduled = true;
    const render = () => {
      this.#isRenderScheduled = false;
      this.#render();
    };
    if (document.hidden) setTimeout(render, HIDDEN_RENDER_DELAY_MS);
    else requestAnimationFrame(render);
  }

  #render() {
    this.#sidebar.render();
    this.memberList.render();
    this.#notificationLevel.render();
    this.composer.render();
    this.search.render();
    this.settings.render();
    this.#deliveryPane.render();
    this.#pagingBanners.render();
    this.channelBrowser.render();
    this.channelDialog.render();
    this.#retainedValue.render();
    this.#chart.render();
    this.#scriptDialog.render();
    this.signupForm.render();
    $("#visitor").hidden = !isVisitor(this.#state);
    this.#renderHeader();
    this.#renderTitle();
    this.#renderBanner();
    this.#renderConnectionFailure();
    if (showsConversation(this.#state.page)) this.messageList.render();
  }

  #renderHeader() {
    const { key, topic, isLoaded, items, isMuted = false, isPreview = false } = this.#state.current;
    const heading = $("#conversation h1");
    const name = conversationName(this.#state, key);
    const kind = key && decorative(conversationIcon(this.#state, this.#state.current));
    renderTree(heading, [kind, h("bdi", {}, name)]);
    heading.title = name;

    let hint =
      key && isLoaded && !items.length && !this.#state.current.hasChecks ? "No messages yet" : "";
    if (kindOf(key) === "direct") hint = `Direct conversation with ${key}`;
    if (key === NOTICES_KEY) hint = "Notices from the hub, only for you";
    if (key === HEALTH_CHANNEL) hint = "Alerts about the hub itself";
    $("#topic").textContent = singleLine(topic ?? "") || hint;

    $(".preview-bar").hidden = !isPreview;
    $("#connect-script").hidden = !acceptsScripts(key);
    $("#mute").hidden = isPreview;
    $("#mute").setAttribute("aria-pressed", String(isMuted));
    $("#mute").title = `${isMuted ? "Unmute" : "Mute"} (Alt M)`;
    query("#mute use", SVGElement).setAttribute("href", isMuted ? "#bell-off" : "#bell");
  }

  /** Shows a page in the tab's title, or else the number of mentions or of unread messages. */
  #renderTitle() {
    const { conversations, current, page } = this.#state;
    const { mentions, unread } = totalCounts(conversations.values());
    const badge = mentions || unread ? `(${formatNumber(mentions || unread)}) ` : "";
    const name = showsConversation(page)
      ? conversationName(this.#state, current.key)
      : PAGE_TITLES[page];
    const [paged] = this.#state.delivery.pages;
    document.title = `${paged ? `Paged: ${singleLine(paged.summary)}` : badge + name} · Hubbub`;
  }

  /** Shows the connection status or the current error above the composer. */
  #renderBanner() {
    const { error, current, draft } = this.#state;
    const offlineText = this.#offlineText();
    const isOffline = offlineText !== null;
    if (isOffline !== this.#wasOffline) {
      announce(isOffline ? "Offline. Messages will be queued." : "Reconnected");
    }
    this.#wasOffline = isOffline;

    // An error must not wait for the end of the outage that has caused it.
    const text = [draft.error, error ?? current.error, offlineText].filter(Boolean).join(" · ");
    const label = $(".banner span");
    $(".banner").hidden = !text;
    if (text && label.textContent !== text) label.textContent = text;
  }

  /**
   * Shows why the connection failed. The bar links to a plain page of the hub, on which the browser
   * displays errors that it hides from scripts, such as an invalid certificate.
   */
  #renderConnectionFailure() {
    const { failure } = this.#state.connection;
    $("#connection-failure").hidden = !failure;
    renderTree($("#connection-failure p"), [failure]);
  }

  #offlineText() {
    const { isOnline, lostAt, retryAt } = this.#state.connection;
    if (isOnline || !lostAt || Date.now() - lostAt <= OFFLINE_GRACE_MS) return null;
    const seconds = retryAt ? Math.round((retryAt - Date.now()) / 1000) : 0;
    const retry = seconds > 0 ? `Reconnecting in ${seconds} s` : "Reconnecting";
    return `Offline since ${formatTime(lostAt)}. ${retry}. Messages will be queued.`;
  }
}
