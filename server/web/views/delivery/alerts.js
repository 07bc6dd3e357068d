// The list of alerts, which begins with the user's own, and the list of silences.

/** @import { ReadonlyState, ViewContext } from "../../core/app.js" */
/** @import { AlertGroup } from "../../core/controllers/alert-list.js" */
/** @import { AlertInfo, SilenceInfo } from "../../core/protocol.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Badge } from "./descriptions.js" */
/** @import { Page } from "./pane.js" */
/** @import { RecordAction, RecordData } from "./record-list.js" */

import { scopeOf } from "../../core/chat-commands.js";
import { alertUrl } from "../../core/names.js";
import { displayName } from "../../core/people.js";
import { parseTags } from "../../lib/emoji.js";
import { formatDateTime, formatMoment, formatNumber, pluralize } from "../../lib/format.js";
import { plainText } from "../../lib/markdown.js";
import { sanitize } from "../../lib/sanitize.js";
import { joinLines, singleLine } from "../../lib/text.js";
import { h, icon } from "../../lib/tree.js";
import { button, hint, input, textButton } from "../controls.js";
import { HINTS } from "../hints.js";
import { PRIORITY_ICONS } from "../messages/message.js";
import { Task } from "../requests.js";
import { alertBadge, describeHours } from "./descriptions.js";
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
export const badgeOf = ({ state, mine, question }) =>
  mine ? alertBadge(state, question) : { ...alertBadge(state, question), tone: "neutral" };

/**
 * Returns a button for each choice of an unresolved question. Returns `undefined` for other alerts.
 * @param {Pick<Alert, "id" | "question"> & Partial<Pick<Alert, "state">>} alert
 * @param {ViewContext["actions"]["delivery"]} delivery
 */
export function answerActions({ id, state, question }, delivery) {
  const choices = state === "resolved" ? undefined : question?.choices;
  return choices?.map((choice) => ({ label: choice, run: () => delivery.answer(id, choice) }));
}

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
    actions: answerActions(alert, delivery) ?? actions[alert.state],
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
  /** @type {AlertGroup | null} The group that is being loaded in order to select it. */
  #loadingGroup = null;
  #state;
  #delivery;

  /** @param {ViewContext} context */
  constructor({ state, actions }) {
    this.#state = state;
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
   * @param {AlertGroup} group
   */
  renderToggle(label, group) {
    const { items, isTruncated } = this.#state.delivery[group];
    const isSelected =
      items.length > 0 && !isTruncated && items.every(({ id }) => this.#ids.has(id));
    const onchange = () => {
      if (!isSelected) return this.#selectAll(group);
      for (const { id } of items) this.#ids.delete(id);
    };
    const checked = isSelected || this.#loadingGroup === group;
    const props = { type: "checkbox", checked, disabled: !items.length, onchange };
    return h("label", { class: "select-all" }, h("input", props), label);
  }

  /**
   * Selects a whole group, including the alerts that have yet to be loaded.
   * @param {AlertGroup} group
   */
  async #selectAll(group) {
    if (this.#state.delivery[group].isTruncated) {
      this.#loadingGroup = group;
      await this.#delivery.list.extend(group, Infinity);
      this.#loadingGroup = null;
    }
    // If the request has failed, a part must not pass for the whole.
    const { items, isTruncated } = this.#state.delivery[group];
    if (isTruncated) return;
    for (const { id } of items) this.#ids.add(id);
  }

  /** Renders the buttons, which change only the selected alerts that match the filter. */
  renderBar() {
    const { own, others } = this.#state.delivery;
    const alerts = [...own.items, ...others.items];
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
      this.renderToggle(others.items.length ? "Select all of yours" : "Select all", "own"),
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

/**
 * Says why the user's list is empty. All is clear only if a connected client can read every channel.
 * @param {ReadonlyState} state
 * @param {string} filter
 */
function describeEmpty({ connection, delivery: { own, others }, alertsView }, filter) {
  if (others.items.length) return ["None of these alerts are yours."];
  if (!connection.isOnline) return ["The alerts are unknown until the hub is connected again."];
  const scope = scopeOf(own.isRestricted);
  if (filter.trim()) return [`No alerts${scope} match the filter.`];
  if (alertsView.showsResolved) return [`No alerts${scope} have been resolved recently.`];
  return own.isRestricted
    ? [`Nothing is unresolved${scope}. Other channels may have alerts.`]
    : ALL_CLEAR;
}

/** @type {Page} */
export function alertListPage(context, redraw) {
  const { state } = context;
  const { list } = context.actions.delivery;
  list.reset();
  const filter = { text: "" };
  const ownList = new RecordList();
  const othersList = new RecordList();
  const selection = new AlertSelection(context);
  const silences = new RecordList();
  const silenceForm = new SilenceForm(context, redraw);

  /** @param {boolean} showsResolved */
  function renderAlerts(showsResolved) {
    const { own, others, unresolved } = state.delivery;
    const canSelect = !showsResolved && unresolved.items.length > 1;
    /** @param {Alert} alert */
    const describe = (alert) => ({
      ...alertRecord(context, alert),
      selection: canSelect ? selection.checkboxOf(alert) : undefined,
    });

    return h(
      "div",
      { class: "alert-list" },
      canSelect && selection.renderBar(),
      ownList.render(own, describe, describeEmpty(state, filter.text), (count) =>
        list.extend("own", count),
      ),
      others.items.length > 0 &&
        h(
          "section",
          { class: "others", "aria-label": "Other people's alerts" },
          h("h3", {}, `Other people's alerts (${formatNumber(others.total ?? 0)})`),
          !showsResolved && hint(HINTS.alert.others),
          canSelect && selection.renderToggle("Select these", "others"),
          othersList.render(others, describe, [], (count) => list.extend("others", count)),
        ),
    );
  }

  /** @param {Event} event */
  const oninput = ({ target }) => {
    filter.text = /** @type {HTMLInputElement} */ (target).value;
    list.setSearch(filter.text);
  };

  return () => {
    const { showsResolved } = state.alertsView;
    const tabs = renderAlertTabs(showsResolved ? "Resolved" : "Unresolved");
    const props = { type: "search", placeholder: "Filter", class: "field alert-filter", oninput };
    const silenceList = silences.render(
      state.delivery.silences,
      (silence) => silenceRecord(context, silence),
      ["None. A silence pauses the pages and routes of a channel, for example during maintenance."],
    );
    const add = textButton("New", () => silenceForm.open());
    const { own, others } = state.delivery;
    const total = (own.total ?? 0) + (others.total ?? 0);
    return {
      topic: total > 0 && pluralize(total, "alert"),
      controls: [input(filter, "text", "Filter the alerts", props)],
      content: [
        renderSection("Alerts", null, tabs, renderAlerts(showsResolved)),
        renderSection("Silences", add, silenceForm.render(), silenceList),
      ],
    };
  };
}
