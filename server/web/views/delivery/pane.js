// The pane that displays the page for alerts, monitors or routes.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { Page } from "./parts.js" */

import { isDeliveryPage, PAGE_TITLES } from "../../core/names.js";
import { $, morph, toNodes } from "../../lib/dom.js";
import { formatTime } from "../../lib/format.js";
import { alertListPage, alertPage } from "./alerts.js";
import { monitorsPage } from "./monitors.js";
import { routesPage } from "./routes.js";

export class DeliveryPane {
  #context;
  #pane = $("#delivery");
  #container = $("#delivery .page");
  /** @type {Page | null} */
  #page = null;

  /** @param {ViewContext} context */
  constructor(context) {
    this.#context = context;
    context.on("route", () => this.#open());
  }

  render() {
    if (!this.#page) return;
    this.#page.update();
    const { lostAt } = this.#context.state.connection;
    const warning = lostAt ? `Offline since ${formatTime(lostAt)}. This may be out of date.` : "";
    morph($("#delivery .topic"), toNodes([warning]));
  }

  /** Creates the page anew, so that a secret that it displayed does not outlive the visit. */
  #open() {
    const { page, alertsView } = this.#context.state;
    const hadFocus = this.#container.contains(document.activeElement);
    this.#pane.hidden = !isDeliveryPage(page);
    this.#page = null;
    if (isDeliveryPage(page)) {
      const alerts = alertsView.id ? alertPage : alertListPage;
      this.#page = { alerts, monitors: monitorsPage, routes: routesPage }[page](this.#context);
      $("#delivery h1").textContent = PAGE_TITLES[page];
    }
    this.#container.replaceChildren(...(this.#page?.elements ?? []));
    this.#container.scrollTop = 0;
    if (hadFocus) this.#container.focus();
  }
}
