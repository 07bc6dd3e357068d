// The dashboard page: a summary, the sections, and their navigation in the sidebar.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { Data, Section } from "./section.js" */

import { previewUrl, urlOf } from "../../core/names.js";
import { $, el, icon, morph, toNodes } from "../../lib/dom.js";
import { formatNumber } from "../../lib/format.js";
import { accountsSection, bansSection, rulesSection, tokensSection } from "./access-control.js";
import { invitationsSection } from "./invitations.js";
import {
  channelsSection,
  clientsSection,
  isUnhealthy,
  serversSection,
  slowConsumersSection,
  warningIcon,
} from "./monitoring.js";

/** The sidebar highlights a section once it has scrolled to within this distance of the top. */
const CURRENT_SECTION_OFFSET_PX = 80;

/**
 * Renders a summary such as "1,284 connections on 3 servers. 2,310 messages per second."
 * @param {Data} data
 */
function renderSummary({ servers, channels, outboundRate, paging }) {
  /** @param {number} value */
  const figure = (value) => el("b", {}, formatNumber(Math.round(value)));
  const connectionCount = servers.reduce((sum, { clients }) => sum + clients, 0);
  const inboundRate = channels.reduce((sum, { rate }) => sum + rate, 0);
  const isSingleServer = servers.length === 1;
  return el(
    "span",
    {},
    figure(connectionCount),
    connectionCount === 1 ? " connection on " : " connections on ",
    figure(servers.length),
    isSingleServer ? " server. " : " servers. ",
    figure(inboundRate),
    " messages per second",
    // The outbound rate covers only one server, so it would be misleading for a cluster.
    ...(isSingleServer && outboundRate !== null ? [" in, ", figure(outboundRate), " out."] : ["."]),
    paging !== "ok" && el("b", {}, " ", warningIcon(), ` The hub cannot page: ${paging}.`),
  );
}

export class DashboardPage {
  #context;
  #container = $(".dashboard");
  #summary = el("p", { class: "summary" });
  /**
   * Created when the dashboard first opens, because the chart headings ("Load since 14:03") show
   * the time of creation.
   * @type {Section[]}
   */
  #sections = [];
  /** The URL fragment to scroll to once data has arrived. */
  #pendingFragment = "";

  /**
   * @param {ViewContext} context
   * @param {() => void} onScroll
   */
  constructor(context, onScroll) {
    this.#context = context;
    this.#container.onscroll = onScroll;
    context.on("dashboardUpdated", () => this.#update());
    context.on("route", () => {
      if (context.state.page === "dashboard") this.#open();
    });
  }

  /** @param {string} fragment A section ID, prefixed with `#`. */
  scrollToSection(fragment) {
    this.#sections.find(({ spec }) => `#${spec.id}` === fragment)?.element.scrollIntoView();
  }

  /** Renders the sidebar's links to the sections. */
  renderNavigation() {
    const { current, dashboard } = this.#context.state;
    const visible = this.#sections.filter(({ element }) => !element.hidden);
    const threshold = this.#container.scrollTop + CURRENT_SECTION_OFFSET_PX;
    const active = visible.findLast(({ element }) => element.offsetTop < threshold) ?? visible[0];
    const links = visible.map(({ spec, table }) =>
      el(
        "a",
        { href: `/?hub#${spec.id}`, "aria-current": spec === active?.spec && "true" },
        el("span", {}, spec.title),
        spec.id === "servers" && dashboard?.servers.some(isUnhealthy) && warningIcon(),
        el("span", { class: "count" }, formatNumber(table.size)),
      ),
    );
    const back = el(
      "a",
      { href: current.isPreview ? previewUrl(current.key) : urlOf(current.key) },
      icon("back"),
      el("span", {}, "Conversations"),
    );
    return [
      el("ul", {}, el("li", {}, back)),
      el("h2", {}, "Dashboard"),
      el("ul", {}, ...links.map((link) => el("li", {}, link))),
    ];
  }

  #open() {
    this.#pendingFragment = location.hash;
    if (this.#sections.length) return;
    const context = this.#context;
    this.#sections = [
      serversSection(context),
      slowConsumersSection(),
      clientsSection(context),
      channelsSection(),
      accountsSection(context),
      invitationsSection(context),
      tokensSection(context),
      rulesSection(context),
      bansSection(context),
    ];
    this.#container.append(this.#summary, ...this.#sections.map(({ element }) => element));
  }

  #update() {
    const data = this.#context.state.dashboard;
    if (!data) return;
    for (const section of this.#sections) section.update(data);
    morph(this.#summary, [renderSummary(data)]);

    const unhealthy = data.servers.filter(isUnhealthy).map(({ name }) => name);
    const warning = unhealthy.length
      ? [warningIcon(), `Overloaded or unreachable: ${unhealthy.join(", ")}`]
      : [];
    $("#dashboard .topic").replaceChildren(...toNodes(warning));

    this.scrollToSection(this.#pendingFragment);
    this.#pendingFragment = "";
  }
}
