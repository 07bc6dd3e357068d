// The pane that displays the inbox, and the pages for alerts, on-call duty, monitors, contact
// methods, channels and admins.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { Child } from "../../lib/tree.js" */

import { isDeliveryPage, PAGE_TITLES } from "../../core/names.js";
import { $ } from "../../lib/dom.js";
import { formatTime } from "../../lib/format.js";
import { h, renderTree } from "../../lib/tree.js";
import { adminPage } from "../admin/page.js";
import { channelSettingsPage } from "../channels/settings.js";
import { inboxPage } from "../messages/inbox.js";
import { setupPage } from "../setup.js";
import { alertPage } from "./alert.js";
import { alertListPage } from "./alerts.js";
import { contactsPage } from "./contacts.js";
import { monitorsPage } from "./monitors.js";
import { oncallPage } from "./oncall.js";
import { policyPage } from "./policy.js";
import { reportPage } from "./report.js";
import { rotationPage } from "./rotation.js";

/**
 * What a page displays now. `tabs`, `topic` and `controls` go in the header.
 * @typedef {{ title?: string, tabs?: Child[], topic?: Child, controls?: Child[], content: Child[] }
 *   } PageView
 */
/**
 * Creates a page's state when it opens, and returns the function that renders it.
 * @typedef {(context: ViewContext, redraw: () => void) => () => PageView} Page
 */

const PAGES = {
  admin: adminPage,
  alerts: alertListPage,
  channel: channelSettingsPage,
  contacts: contactsPage,
  inbox: inboxPage,
  monitors: monitorsPage,
  oncall: oncallPage,
  policy: policyPage,
  rotation: rotationPage,
  setup: setupPage,
};

/** Returns the part of the URL that selects the view. Another period of uptimes keeps its forms. */
function viewKey() {
  const query = new URLSearchParams(location.search);
  query.delete("span");
  return query.toString();
}

export class DeliveryPane {
  #context;
  #pane = $("#delivery");
  #container = $("#delivery .page");
  /** @type {(() => PageView) | null} */
  #view = null;
  #query = "";
  #isRedrawScheduled = false;

  /** @param {ViewContext} context */
  constructor(context) {
    this.#context = context;
    context.on("accountChanged", () => this.#open());
    context.on("route", () => {
      if (viewKey() !== this.#query) this.#open();
    });
  }

  render() {
    const { page, connection } = this.#context.state;
    if (!this.#view || !isDeliveryPage(page)) return;
    const { title = PAGE_TITLES[page], tabs = [], topic, controls = [], content } = this.#view();
    const warning =
      connection.lostAt &&
      `Offline since ${formatTime(connection.lostAt)}. This may be out of date.`;

    const hadFocus = this.#pane.contains(document.activeElement);
    const offline = h("span", { class: "warn", role: "status" }, warning || "");
    renderTree($("#delivery h1"), [title], this.#redraw);
    this.#renderTabs(tabs);
    renderTree($("#delivery .topic"), [offline, !warning && topic], this.#redraw);
    renderTree($("#delivery > header > .inline"), controls, this.#redraw);
    renderTree(this.#container, content, this.#redraw);
    if (hadFocus && document.activeElement === document.body) {
      this.#container.focus({ preventScroll: true });
    }
  }

  /** @param {Child[]} tabs */
  #renderTabs(tabs) {
    const nav = $("#delivery > header > nav");
    const previous = nav.querySelector("[aria-current]");
    nav.hidden = !tabs.length;
    renderTree(nav, tabs, this.#redraw);
    const current = nav.querySelector("[aria-current]");
    // On a phone, not all tabs fit.
    if (current !== previous) current?.scrollIntoView({ block: "nearest", inline: "center" });
  }

  /** Schedules a render in a microtask, so that the next event's listener sees current values. */
  #redraw = () => {
    if (this.#isRedrawScheduled) return;
    this.#isRedrawScheduled = true;
    queueMicrotask(() => {
      this.#isRedrawScheduled = false;
      this.render();
    });
  };

  /** Creates the page for the current URL. The previous one is discarded with any secret in it. */
  #open() {
    const { page, alertsView, query } = this.#context.state;
    const hadFocus = this.#container.contains(document.activeElement);
    this.#query = viewKey();
    this.#pane.hidden = !isDeliveryPage(page);
    this.#view = null;
    if (isDeliveryPage(page)) {
      let create = PAGES[page];
      if (page === "alerts" && alertsView.id) create = alertPage;
      else if (page === "alerts" && "report" in query) create = reportPage;
      this.#view = create(this.#context, this.#redraw);
    }
    this.#container.replaceChildren();
    this.#container.scrollTop = 0;
    this.#redraw();
    if (hadFocus) this.#container.focus();
  }
}
