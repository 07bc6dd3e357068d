// What the other pages show of paging: the page that calls for the user, and the silences that cover
// the open conversation.

/** @import { ViewContext } from "../../core/app.js" */

import { alertUrl, channelTitle, kindOf, matchesPattern, nameOf } from "../../core/names.js";
import { displayName } from "../../core/people.js";
import { $, icon } from "../../lib/dom.js";
import { formatMoment, pluralize } from "../../lib/format.js";
import { singleLine } from "../../lib/text.js";
import { h, renderTree } from "../../lib/tree.js";
import { button, inline } from "./controls.js";
import { Task } from "./requests.js";

const MAX_SILENCES = 3;
const MAX_REASON_LENGTH = 200;

export class PagingBanners {
  #state;
  #delivery;
  #task = new Task();
  /** @type {number | undefined} */
  #shownId;

  /** @param {ViewContext} context */
  constructor({ state, actions }) {
    this.#state = state;
    this.#delivery = actions.delivery;
  }

  render = () => {
    renderTree($("#paged"), [this.#renderPage()], this.render);
    renderTree($("#silences"), this.#renderSilences(), this.render);
  };

  #renderPage() {
    const { pages, morePages } = this.#state.delivery;
    const [page] = pages;
    if (page?.alert_id !== this.#shownId) this.#task.clear();
    this.#shownId = page?.alert_id;
    const dismiss = button("Dismiss", () => this.#delivery.dismissPages());
    if (!page) {
      const link = h("a", { href: "/?alerts" }, pluralize(morePages, "more alert"));
      const text = h("p", { role: "alert" }, h("b", {}, "You were also paged for "), link);
      return morePages > 0 && h("div", {}, icon("max", "", "max"), text, dismiss);
    }

    const { alert_id: id, channel, summary } = page;
    const more = Math.max(page.more, pages.length - 1);
    const acknowledge = () => this.#task.run(() => this.#delivery.acknowledge({ id, channel }));
    return h(
      "div",
      // A click that was meant for one alert must not acknowledge the next.
      { key: id },
      icon("max", "", "max"),
      h(
        "p",
        { role: "alert" },
        h("b", {}, `You are paged for ${channelTitle(channel)}: `),
        h("a", { href: alertUrl(id) }, singleLine(summary)),
        more > 0 && h("a", { href: "/?alerts" }, `and ${pluralize(more, "more alert")}`),
      ),
      inline(button("Acknowledge", acknowledge, "primary"), dismiss),
      this.#task.render(),
    );
  }

  #renderSilences() {
    const { current, delivery } = this.#state;
    if (!current.key || kindOf(current.key) === "direct") return [];
    const name = nameOf(current.key);
    /** @param {string} channel */
    const covers = (channel) =>
      // A pattern does not cover private channels.
      current.isPrivate
        ? channel === name
        : matchesPattern(channel, name) || matchesPattern(name, channel);
    return delivery.silences.items
      .filter(({ channel }) => covers(channel))
      .slice(0, MAX_SILENCES)
      .map(({ channel, by, reason, since, until }) => {
        const from = Date.parse(since) > Date.now() ? ` from ${formatMoment(since)}` : "";
        const why = reason && `: ${singleLine(reason, MAX_REASON_LENGTH)}`;
        const text = `${displayName(this.#state, by)} silenced ${channelTitle(channel)}${from} until ${formatMoment(until)}`;
        return h(
          "p",
          { class: "divider" },
          icon("bell-off", "", "status-icon"),
          h("span", {}, text + why),
        );
      });
  }
}
