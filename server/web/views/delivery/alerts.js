// The list of alerts and silences, and the page of one alert with its timeline.

/** @import { Actions, ReadonlyState, ViewContext } from "../../core/app.js" */
/** @import { AlertInfo, SilenceInfo } from "../../core/protocol.js" */
/** @import { MessageHeaders } from "../../lib/sanitize.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Step } from "./descriptions.js" */
/** @import { Page } from "./pane.js" */
/** @import { RecordAction, RecordData } from "./record-list.js" */

import { alertUrl } from "../../core/names.js";
import { displayName, fullName } from "../../core/people.js";
import { parseTags } from "../../lib/emoji.js";
import {
  formatDate,
  formatDateTime,
  formatExactTime,
  formatNumber,
  pluralize,
} from "../../lib/format.js";
import { plainText } from "../../lib/markdown.js";
import { MAX_PAYLOAD_LENGTH, sanitize } from "../../lib/sanitize.js";
import { joinLines, singleLine, truncate } from "../../lib/text.js";
import { createElement, h, icon } from "../../lib/tree.js";
import { button, textButton } from "../controls.js";
import { renderActionButtons } from "../messages/action-buttons.js";
import { renderAttachment, renderIcon } from "../messages/attachment.js";
import { PRIORITY_ICONS, renderClickLink, renderTags, renderText } from "../messages/message.js";
import { Task } from "../requests.js";
import { ALERT_BADGES, describePaging, timelineOf } from "./descriptions.js";
import { channelLink, renderBadge, renderFacts, renderSection, timedFact } from "./parts.js";
import { RecordList } from "./record-list.js";
import { SilenceForm } from "./silences.js";

/** @typedef {DeepReadonly<AlertInfo>} Alert */

const MAX_PREVIEW_LENGTH = 200;
const ACK_DURATIONS = { "30m": "30 min", "2h": "2 h", "8h": "8 h", "1d": "1 day" };
const ALL_CLEAR = [
  h("p", { class: "title" }, "All clear"),
  h("p", {}, "An alert is a message that stays open until somebody resolves it. To open one, run:"),
  h("p", {}, h("code", {}, "hubbub alert ops 'disk full' --key db1")),
];

/**
 * @param {Alert} alert
 * @param {Actions["delivery"]} delivery
 * @returns {RecordAction[]}
 */
function actionsFor(alert, delivery) {
  const resolve = { label: "Resolve", run: () => delivery.respond("resolve", [alert]) };
  const escalate = { label: "Escalate now", run: () => delivery.escalate(alert) };
  const others = alert.can_escalate ? [escalate, resolve] : [resolve];
  if (alert.state !== "open") return alert.state === "acked" ? others : [];

  const answers = Object.entries(ACK_DURATIONS).map(([duration, label]) => ({
    label,
    run: () => delivery.respond("ack", [alert], duration),
  }));
  return [
    { label: "Acknowledge", style: "primary", run: () => delivery.respond("ack", [alert]) },
    { label: "Snooze…", prompt: { question: "Acknowledge, and reopen after", answers } },
    ...others,
  ];
}

/** @param {Alert} alert */
const urgencyOf = ({ state, priority }) => (state === "open" ? priority : 0);

/** @param {string} text */
const preview = (text) => singleLine(joinLines(text), MAX_PREVIEW_LENGTH);

/** @param {Alert} alert */
const headingOf = ({ title, text, key, headers }) =>
  preview(title || plainText(text, sanitize({ headers }).headers) || key);

/**
 * @param {ReadonlyState} state
 * @param {Alert} alert
 */
function factsOf(state, alert) {
  const { count, acked_by = "", acked_until, resolved_by = "", resolved_at } = alert;
  const until = acked_until ? ` until ${formatDateTime(acked_until)}` : "";
  const paging = describePaging(state, alert);
  return [
    channelLink(alert.channel),
    timedFact("Opened", alert.opened_at),
    count > 1 && `Reported ${pluralize(count, "time")}`,
    alert.state === "acked" && `Acknowledged by ${displayName(state, acked_by)}${until}`,
    resolved_at && timedFact("Resolved", resolved_at, ` by ${displayName(state, resolved_by)}`),
    alert.successor_id ? h("a", { href: alertUrl(alert.successor_id) }, "A new one is open") : null,
    alert.policy && `Policy ${alert.policy}`,
    paging && (alert.paging === "nobody" ? h("strong", { class: "error" }, paging) : paging),
  ];
}

/** The text, labels, picture and links of alerts. Their elements are kept, so that they load once. */
class AlertDetails {
  /** @type {Map<number, { element: HTMLElement, signature: string }>} */
  #byId = new Map();

  /** @param {{ isExpanded: boolean }} options A list has a preview of the text, and no picture. */
  constructor({ isExpanded }) {
    this.isExpanded = isExpanded;
  }

  /**
   * @param {ReadonlyState} state
   * @param {Alert} alert
   */
  render(state, alert) {
    const signature = JSON.stringify([alert.title, alert.text, alert.headers]);
    const cached = this.#byId.get(alert.id);
    if (cached?.signature === signature) return cached.element;

    const { headers } = sanitize({ headers: alert.headers });
    const { click, attachment, actions } = headers;
    const element = createElement(
      h(
        "div",
        { class: "content" },
        this.isExpanded && headers.icon && renderIcon(headers.icon),
        ...this.#renderText(alert, headers),
        click && renderClickLink(click),
        this.isExpanded && attachment && renderAttachment(attachment, (update) => update()),
        renderTags(parseTags(headers.tags).tags),
        renderActionButtons(actions, fullName(state, alert.opened_by)),
      ),
    );
    this.#byId.set(alert.id, { element, signature });
    return element;
  }

  /**
   * @param {Alert} alert
   * @param {MessageHeaders} headers
   */
  #renderText(alert, headers) {
    const { title, text } = alert;
    if (!text || text === headingOf(alert)) return [];
    if (this.isExpanded) return renderText(truncate(text, MAX_PAYLOAD_LENGTH), headers);
    return title ? [h("p", { class: "text" }, preview(plainText(text, headers)))] : [];
  }
}

/**
 * @param {ViewContext} context
 * @param {Alert} alert
 * @param {AlertDetails} details
 * @returns {RecordData}
 */
function alertRecord(context, alert, details) {
  const { id, state } = alert;
  const priority = state === "open" && PRIORITY_ICONS.get(alert.priority);
  const heading = parseTags(alert.headers?.tags).emoji + headingOf(alert);
  const content = [
    h(
      "p",
      { class: "title" },
      details.isExpanded ? heading : h("a", { href: alertUrl(id) }, heading),
      priority && icon(priority.name, priority.label, priority.name),
    ),
    details.render(context.state, alert),
    renderFacts(...factsOf(context.state, alert)),
  ];
  return {
    key: String(id),
    badge: ALERT_BADGES[state],
    content,
    actions: actionsFor(alert, context.actions.delivery),
  };
}

/**
 * @param {ViewContext} context
 * @param {Readonly<SilenceInfo>} silence
 * @returns {RecordData}
 */
function silenceRecord({ state, actions: { delivery } }, { channel, by, reason, since, until }) {
  const from = Date.parse(since) > Date.now() ? since : undefined;
  const period = `${formatDateTime(since)} to ${formatDateTime(until)}`;
  return {
    key: `${channel} ${since}`,
    badge: { label: from ? "Planned" : "Silenced", tone: "neutral" },
    content: [
      h("p", { class: "title" }, channelLink(channel)),
      reason && h("p", { class: "text" }, singleLine(reason, MAX_PREVIEW_LENGTH)),
      renderFacts(period, `Set by ${displayName(state, by)}`),
    ],
    actions: [{ label: from ? "Cancel" : "Lift", run: () => delivery.liftSilence(channel, from) }],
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

  /** @param {Alert[]} alerts Those in the list. */
  render(alerts) {
    const selected = alerts.filter(({ id }) => this.#ids.has(id));
    const open = selected.filter(({ state }) => state === "open");
    const checked = selected.length === alerts.length;
    const onchange = () => {
      this.#ids = new Set(checked ? [] : alerts.map(({ id }) => id));
    };
    /**
     * @param {"ack" | "resolve"} action
     * @param {Alert[]} chosen
     */
    const respond = (action, chosen) => () =>
      this.#task.run(async () => {
        await this.#delivery.respond(action, chosen);
        this.#ids.clear();
      });
    return h(
      "div",
      { class: "selection-bar", "aria-busy": this.#task.isPending && "true" },
      h("label", {}, h("input", { type: "checkbox", checked, onchange }), "Select all"),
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
  const alerts = new RecordList();
  const details = new AlertDetails({ isExpanded: false });
  const selection = new AlertSelection(context);
  const silences = new RecordList();
  const silenceForm = new SilenceForm(context, redraw);

  return () => {
    const { showsResolved } = state.alertsView;
    const filter = h(
      "nav",
      { class: "tabs", "aria-label": "Filter" },
      h("a", { href: "/?alerts", "aria-current": !showsResolved && "true" }, "Unresolved"),
      h("a", { href: "/?alerts&resolved", "aria-current": showsResolved && "true" }, "Resolved"),
    );

    const listing = showsResolved ? state.delivery.resolved : state.delivery.unresolved;
    const items = listing.items.toSorted((a, b) => urgencyOf(b) - urgencyOf(a));
    const emptyContent = showsResolved ? ["No alerts have been resolved recently."] : ALL_CLEAR;
    const canSelect = !showsResolved && items.length > 1;
    const alertList = alerts.render(
      { ...listing, items },
      (alert) => ({
        ...alertRecord(context, alert, details),
        selection: canSelect ? selection.checkboxOf(alert) : undefined,
      }),
      emptyContent,
    );
    const silenceList = silences.render(
      state.delivery.silences,
      (silence) => silenceRecord(context, silence),
      ["None. A silence pauses the pages and routes of a channel, for example during maintenance."],
    );
    const add = textButton("New", () => silenceForm.open());
    const content = [
      renderSection("Alerts", null, filter, canSelect && selection.render(items), alertList),
      renderSection("Silences", add, silenceForm.render(), silenceList),
    ];
    return { content };
  };
}

/**
 * @param {Step} step
 * @param {Step | undefined} previous
 */
function renderStep({ at, text, badge, detail, error }, previous) {
  const date = formatDate(at);
  const isNewDay = date !== formatDate(previous?.at ?? Date.now());
  return h(
    "li",
    {},
    h("time", { datetime: at, title: formatDateTime(at) }, formatExactTime(at)),
    h(
      "div",
      {},
      h("p", { class: !badge && "title" }, text),
      renderFacts(badge && renderBadge(badge), isNewDay && date, detail),
      error && h("p", { class: "error" }, singleLine(error)),
    ),
  );
}

/** @type {Page} */
export function alertPage(context) {
  const { state } = context;
  const summary = new RecordList();
  const details = new AlertDetails({ isExpanded: true });
  const back = h("nav", { class: "tabs" }, h("a", { href: "/?alerts" }, "All alerts"));

  return () => {
    const { selected } = state.delivery;
    const record = summary.render(selected, (alert) => alertRecord(context, alert, details), [
      "There is no such alert. It may have been deleted, or you may not have access to it.",
    ]);
    const top = renderSection("Alert", null, back, record);

    const [alert] = selected.items;
    if (!alert) return { content: [top] };
    const steps = timelineOf(state, alert).map((step, index, all) =>
      renderStep(step, all[index - 1]),
    );
    const timeline = h("ol", { class: "timeline" }, ...steps);
    const text = alert.deliveries?.length
      ? "A service can accept a notification that nobody sees. Only an acknowledgment shows that " +
        "somebody did."
      : "No notification has been sent about this alert.";
    return {
      content: [top, renderSection("Timeline", null, timeline, h("p", { class: "note" }, text))],
    };
  };
}
