// The banners for paging: the alert for which the user is being paged, the result of their response,
// and the silences that cover the open conversation.

/** @import { ViewContext } from "../../core/app.js" */

import {
  alertUrl,
  channelTitle,
  isQuestionsChannel,
  kindOf,
  matchesPattern,
  nameOf,
} from "../../core/names.js";
import { displayName } from "../../core/people.js";
import { $ } from "../../lib/dom.js";
import { formatMoment, pluralize } from "../../lib/format.js";
import { singleLine } from "../../lib/text.js";
import { h, icon, renderTree } from "../../lib/tree.js";
import { button, inline } from "../controls.js";
import { Task } from "../requests.js";

const MAX_SILENCES = 3;
const MAX_REASON_LENGTH = 200;
const MAX_QUESTION_LENGTH = 160;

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
    renderTree($("#outcome"), [this.#renderOutcome()], this.render);
    renderTree($("#silences"), this.#renderSilences(), this.render);
  };

  #renderPage() {
    const { pages } = this.#state.delivery;
    const [page] = pages;
    if (page?.alert_id !== this.#shownId) this.#task.clear();
    this.#shownId = page?.alert_id;
    if (!page) return null;

    const { alert_id: id, channel, summary, choices } = page;
    const more = pages.length - 1;
    // The title of a monitor's alert starts with its channel.
    const needsChannel =
      channel && !isQuestionsChannel(channel) && !summary.startsWith(`${channel}: `);
    const alerts = pages.filter((other) => !other.choices);
    const shown = alerts.map((other) => ({ id: other.alert_id, channel: other.channel }));
    const acknowledge = () => this.#task.run(() => this.#delivery.respond("ack", shown));
    /** @param {string} choice */
    const answer = (choice) => () => this.#task.run(() => this.#delivery.answer(id, choice));
    // A longer question is answered on its page, which shows all of it.
    const answers = choices && summary.length > MAX_QUESTION_LENGTH ? [] : choices;
    const responses = answers?.map((choice) => button(choice, answer(choice), "primary")) ?? [
      button(alerts.length > 1 ? "Acknowledge all" : "Acknowledge", acknowledge, "primary"),
    ];
    const [lead, preposition] = choices ? ["You are asked", "in"] : ["You are paged", "for"];
    const dismiss = button("Dismiss", () => this.#delivery.dismissPages());
    return h(
      "div",
      // A click that was meant for one alert must not acknowledge the next.
      { key: id },
      icon("max", "", "max"),
      h(
        "p",
        { role: "alert" },
        h(
          "b",
          {},
          needsChannel ? `${lead} ${preposition} ${channelTitle(channel)}: ` : `${lead}: `,
        ),
        h("a", { href: alertUrl(id) }, singleLine(summary, choices && MAX_QUESTION_LENGTH)),
        more > 0 && h("a", { href: "/?alerts" }, `and ${pluralize(more, "more alert")}`),
      ),
      inline(...responses, dismiss),
      this.#task.render(),
    );
  }

  #renderOutcome() {
    const { outcome } = this.#state.delivery;
    if (!outcome) return null;
    const [id, ...others] = outcome.successors;
    const onclick = () => this.#delivery.dismissOutcome();
    const link = others.length
      ? h("a", { href: "/?alerts", onclick }, "Show the new alerts")
      : id && h("a", { href: alertUrl(id), onclick }, "Show the new alert");
    return h("div", {}, h("p", {}, `${outcome.text} `, link || null), button("Dismiss", onclick));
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
    // A silence that recurs is shown only while it is in effect, or its banner would never leave.
    return delivery.silences.items
      .filter(({ channel }) => covers(channel))
      .filter(({ hours, since }) => !hours || Date.parse(since) <= Date.now())
      .sort((a, b) => Date.parse(b.until) - Date.parse(a.until))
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
