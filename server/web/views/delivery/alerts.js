// The list of alerts, which begins with the user's own, and the list of silences.

/** @import { ReadonlyState, ViewContext } from "../../core/app.js" */
/** @import { AlertInfo, SilenceInfo } from "../../core/protocol.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Badge } from "./descriptions.js" */
/** @import { Page } from "./pane.js" */
/** @import { RecordAction, RecordData } from "./record-list.js" */

import { filterAlerts } from "../../core/alerts.js";
import { alertUrl } from "../../core/names.js";
import { displayName } from "../../core/people.js";
import { parseTags } from "../../lib/emoji.js";
import { formatDateTime, formatMoment, formatNumber } from "../../lib/format.js";
import { plainText } from "../../lib/markdown.js";
import { sanitize } from "../../lib/sanitize.js";
import { joinLines, singleLine } from "../../lib/text.js";
import { h, icon } from "../../lib/tree.js";
import { button, hint, input, textButton } from "../controls.js";
import { HINTS } from "../hints.js";
import { PRIORITY_ICONS } from "../messages/message.js";
import { Task } from "../requests.js";
import { ALERT_BADGES, describeHours } from "./descriptions.js";
import { channelLink, renderAlertTabs, renderFacts, renderSection, timedFact } from "./parts.js";
import { RecordList } from "./record-list.js";
import { SilenceForm } from "./silences.js";

/** @typedef {DeepReadonly<AlertInfo>} Alert */

const MAX_PREVIEW_LENGTH = 200;
const ALL_CLEAR = [
  h("p", { class: "title" }, "All clear"),
  h("p", {}, "An alert is a message that stays open until somebody resolves it. To open one, run:"),
  h("p", {}, h("code", {}, "hubbub alert ops 'disk full' --key db1")),
];

/** @param {string} text */
const preview = (text) => singleLine(joinLines(text), MAX_PREVIEW_LENGTH);

/** @param {Alert} alert */
const textOf = ({ text, headers }) => preview(plainText(text, sanitize({ headers }).headers));

/** @param {Alert} alert */
export const headingOf = (alert) => preview(alert.title || textOf(alert) || alert.key);

/** @param {Alert} alert */
export const emojiOf = ({ headers }) => parseTags(headers?.tags).emoji;

/**
 * Returns the badge for an alert's state. Only the user's own alerts have a color.
 * @param {Alert} alert
 * @returns {Badge}
 */
export const badgeOf = ({ state, mine }) =>
  mine ? ALERT_BADGES[state] : { ...ALERT_BADGES[state], tone: "neutral" };

/** @param {Alert} alert */
export function renderPriority({ priority, state, mine }) {
  const sign = PRIORITY_ICONS.get(priority);
  return sign && icon(sign.name, sign.label, mine && state === "open" ? sign.name : "soft");
}

/**
 * Says who has handled an alert, or why it is not paging.
 * @param {ReadonlyState} state
 * @param {Alert} alert
 */
function renderRemark(state, alert) {
  if (alert.state !== "open") {
    return `by ${displayName(state, alert.resolved_by ?? alert.acked_by ?? "")}`;
  }
  if (alert.silenced_until) return "Silenced";
  if (alert.paging === "nobody") return h("strong", { class: "error" }, "Pages nobody");
  return alert.paging === "quiet-hours" && "Quiet hours";
}

/**
 * Describes an alert in one row, with only the action that comes next.
 * @param {ViewContext} context
 * @param {Alert} alert
 * @returns {RecordData}
 */
function alertRecord({ state, actions: { delivery } }, alert) {
  const heading = headingOf(alert);
  const text = textOf(alert);
  /** @type {Record<Alert["state"], RecordAction[]>} */
  const actions = {
    open: [
      {
        label: "Acknowledge",
        style: alert.mine ? "primary" : undefined,
        run: () => delivery.respond("ack", [alert]),
      },
    ],
    acked: [{ label: "Resolve", run: () => delivery.respond("resolve", [alert]) }],
    resolved: [],
  };
  return {
    key: String(alert.id),
    badge: badgeOf(alert),
    content: [
      h(
        "p",
        { class: "title" },
        renderPriority(alert),
        h(
          "a",
          { href: alertUrl(alert.id) },
          emojiOf(alert) + heading,
          text !== heading && " ",
          text !== heading && h("span", { class: "text" }, text),
        ),
      ),
      renderFacts(
        renderRemark(state, alert),
        channelLink(alert.channel),
        timedFact("", alert.resolved_at ?? alert.opened_at),
      ),
    ],
    actions: actions[alert.state],
  };
}

/**
 * @param {ViewContext} context
 * @param {Readonly<SilenceInfo>} silence
 * @returns {RecordData}
 */
function silenceRecord({ state, actions: { delivery } }, silence) {
  const { channel, by, reason, since, until, hours, tz, recurs_until } = silence;
  const isPlanned = Date.parse(since) > Date.now();
  const times = hours
    ? [
        `Every week: ${describeHours(hours, tz)}`,
        isPlanned ? `Next ${formatMoment(since)}` : `Now until ${formatMoment(until)}`,
        recurs_until && `Ends ${formatMoment(recurs_until)}`,
      ]
    : [`${formatDateTime(since)} to ${formatDateTime(until)}`];
  const [badge, action] = isPlanned ? ["Planned", "Cancel"] : ["Silenced", "Lift"];
  return {
    key: `${channel} ${hours ? `${hours} ${tz}` : since}`,
    badge: { label: hours && isPlanned ? "Recurring" : badge, tone: "neutral" },
    content: [
      h("p", { class: "title" }, channelLink(channel)),
      reason && h("p", { class: "text" }, singleLine(reason, MAX_PREVIEW_LENGTH)),
      renderFacts(...times, `Set by ${displayName(state, by)}`),
    ],
    actions: [{ label: hours ? "Remove" : action, run: () => delivery.liftSilence(silence) }],
  };
}

/** The alerts that the user has selected. "Select all" does not include alerts that arrive later. */
class AlertSelection {
  /** @type {Set<number>} */
  #ids = new Set();
  #task = new Task();
  #delivery;

  /** @param {ViewContext} context */
  constructor({ actions }) {
    this.#delivery = actions.delivery;
  }

  /**
   * @param {Alert} alert
   * @returns {RecordData["selection"]}
   */
  checkboxOf(alert) {
    const { id } = alert;
    const toggle = () => {
      if (!this.#ids.delete(id)) this.#ids.add(id);
    };
    const label = `Select ${headingOf(alert)}`;
    return { label, isSelected: this.#ids.has(id), toggle };
  }

  /**
   * Renders the checkbox that selects a group of alerts.
   * @param {string} label
   * @param {Alert[]} alerts
   */
  renderToggle(label, alerts) {
    const checked = alerts.length > 0 && alerts.every(({ id }) => this.#ids.has(id));
    const onchange = () => {
      for (const { id } of alerts) {
        if (checked) this.#ids.delete(id);
        else this.#ids.add(id);
      }
    };
    const props = { type: "checkbox", checked, disabled: !alerts.length, onchange };
    return h("label", { class: "select-all" }, h("input", props), label);
  }

  /** @param {Alert[]} alerts Those that match the filter. The buttons change no others. */
  renderBar(alerts) {
    const own = alerts.filter(({ mine }) => mine);
    const selected = alerts.filter(({ id }) => this.#ids.has(id));
    const open = selected.filter(({ state }) => state === "open");
    const foreign = selected.filter(({ mine }) => !mine).length;
    /**
     * @param {"ack" | "resolve"} action
     * @param {Alert[]} chosen
     */
    const respond = (action, chosen) => () =>
      this.#task.run(async () => {
        await this.#delivery.respond(action, chosen, { isBulk: true });
        this.#ids.clear();
      });
    return h(
      "div",
      { class: "selection-bar", "aria-busy": this.#task.isPending && "true" },
      this.renderToggle(own.length < alerts.length ? "Select all of yours" : "Select all", own),
      foreign > 0 &&
        h("span", { class: "warn" }, `Includes ${formatNumber(foreign)} of other people's`),
      open.length > 0 &&
        button(`Acknowledge ${formatNumber(open.length)}`, respond("ack", open), "primary"),
      selected.length > 0 &&
        button(`Resolve ${formatNumber(selected.length)}`, respond("resolve", selected)),
      this.#task.render(),
    );
  }
}

/** @type {Page} */
export function alertListPage(context, redraw) {
  const { state } = context;
  const filter = { text: "" };
  const ownList = new RecordList();
  const othersList = new RecordList();
  const selection = new AlertSelection(context);
  const silences = new RecordList();
  const silenceForm = new SilenceForm(context, redraw);

  /** @param {boolean} showsResolved */
  function renderAlerts(showsResolved) {
    const listing = showsResolved ? state.delivery.resolved : state.delivery.unresolved;
    const matching = filterAlerts(listing.items, filter.text);
    const own = matching.filter(({ mine }) => mine);
    const others = matching.filter(({ mine }) => !mine);
    const canSelect = !showsResolved && listing.items.length > 1;
    /** @param {Alert} alert */
    const describe = (alert) => ({
      ...alertRecord(context, alert),
      selection: canSelect ? selection.checkboxOf(alert) : undefined,
    });

    let emptyContent = showsResolved ? ["No alerts have been resolved recently."] : ALL_CLEAR;
    if (others.length) emptyContent = ["None of these alerts are yours."];
    else if (listing.items.length) emptyContent = ["No alerts match the filter."];
    // The hub lists the user's alerts first, so a truncation affects the last group.
    const isTruncated = listing.isTruncated && !others.length;
    return h(
      "div",
      { class: "alert-list" },
      canSelect && selection.renderBar(matching),
      ownList.render({ ...listing, items: own, isTruncated }, describe, emptyContent),
      others.length > 0 &&
        h(
          "section",
          { class: "others", "aria-label": "Other people's alerts" },
          h("h3", {}, `Other people's alerts (${formatNumber(others.length)})`),
          !showsResolved && hint(HINTS.alert.others),
          canSelect && selection.renderToggle("Select these", others),
          othersList.render({ ...listing, items: others, error: undefined }, describe, []),
        ),
    );
  }

  return () => {
    const { showsResolved } = state.alertsView;
    const tabs = renderAlertTabs(showsResolved ? "Resolved" : "Unresolved");
    const props = { type: "search", placeholder: "Filter", class: "field alert-filter" };
    const silenceList = silences.render(
      state.delivery.silences,
      (silence) => silenceRecord(context, silence),
      ["None. A silence pauses the pages and routes of a channel, for example during maintenance."],
    );
    const add = textButton("New", () => silenceForm.open());
    return {
      controls: [input(filter, "text", "Filter the alerts", props)],
      content: [
        renderSection("Alerts", null, tabs, renderAlerts(showsResolved)),
        renderSection("Silences", add, silenceForm.render(), silenceList),
      ],
    };
  };
}
