// The page of one alert, with its actions and its timeline.

/** @import { Actions, ReadonlyState, ViewContext } from "../../core/app.js" */
/** @import { MonitorInfo } from "../../core/protocol.js" */
/** @import { Alert } from "./alerts.js" */
/** @import { Step } from "./descriptions.js" */
/** @import { Page } from "./pane.js" */
/** @import { RecordAction } from "./record-list.js" */

import { hasOpened } from "../../core/monitors.js";
import { alertUrl, monitorUrl } from "../../core/names.js";
import { displayName, fullName, isVisitor } from "../../core/people.js";
import { parseTags } from "../../lib/emoji.js";
import { formatDate, formatDateTime, formatExactTime, pluralize } from "../../lib/format.js";
import { MAX_PAYLOAD_LENGTH, sanitize } from "../../lib/sanitize.js";
import { singleLine, truncate } from "../../lib/text.js";
import { createElement, h } from "../../lib/tree.js";
import { Chart } from "../chart.js";
import { form, hint, inline, input, submitButton } from "../controls.js";
import { HINTS } from "../hints.js";
import { renderActionButtons } from "../messages/action-buttons.js";
import { renderAttachment, renderIcon } from "../messages/attachment.js";
import { renderClickLink, renderTags, renderText } from "../messages/message.js";
import { Query, Task } from "../requests.js";
import { answerActions, badgeOf, emojiOf, headingOf, renderPriority } from "./alerts.js";
import { describePaging, PRIORITY_OPTIONS, timelineOf } from "./descriptions.js";
import { channelLink, renderBadge, renderFacts, renderSection, timedFact } from "./parts.js";
import { RecordList } from "./record-list.js";

const ACK_DURATIONS = { "30m": "30 min", "2h": "2 h", "8h": "8 h", "1d": "1 day" };
/** The hub's limit, which it counts in bytes. */
const MAX_NOTE_LENGTH = 1024;

/**
 * Renders the field for a note, which is added by itself or with a change of the alert.
 * @param {ViewContext} context
 * @param {Alert} alert
 * @param {Task} task
 */
function renderNoteForm({ state, actions: { delivery } }, alert, task) {
  const draft = { text: state.delivery.note?.text ?? "" };
  /** @param {Event} event */
  const oninput = ({ target }) =>
    delivery.typeNote(alert.id, /** @type {HTMLInputElement} */ (target).value);
  const props = { placeholder: "What you found or did", maxlength: MAX_NOTE_LENGTH, oninput };
  return form(
    { submit: () => task.run(() => delivery.addNote(alert)), className: "note-form" },
    inline(input(draft, "text", "Note", props), submitButton("Add note", "")),
    alert.state !== "resolved" && hint(HINTS.alert.note),
    task.render(),
  );
}

/**
 * @param {Alert} alert
 * @param {Actions["delivery"]} delivery
 * @returns {RecordAction[]}
 */
function actionsFor(alert, delivery) {
  /**
   * @param {"ack" | "resolve"} action
   * @param {string} [duration]
   */
  const respond = (action, duration) => () => delivery.respond(action, [alert], { duration });
  const resolve = { label: "Resolve", run: respond("resolve") };
  const escalate = { label: "Escalate now", run: () => delivery.escalate(alert) };
  const choices = answerActions(alert, delivery);
  if (choices) return alert.can_escalate ? [...choices, escalate] : choices;
  const others = alert.can_escalate ? [escalate, resolve] : [resolve];
  if (alert.state !== "open") return alert.state === "acked" ? others : [];

  const answers = Object.entries(ACK_DURATIONS).map(([duration, label]) => ({
    label,
    run: respond("ack", duration),
  }));
  return [
    { label: "Acknowledge", style: alert.mine ? "primary" : undefined, run: respond("ack") },
    { label: "Snooze…", prompt: { question: "Acknowledge, and reopen after", answers } },
    ...others,
  ];
}

/**
 * @param {ReadonlyState} state
 * @param {Alert} alert
 */
function factsOf(state, alert) {
  const { count, acked_by = "", acked_until, resolved_by = "", resolved_at, question } = alert;
  const until = acked_until ? ` until ${formatDateTime(acked_until)}` : "";
  const paging = describePaging(state, alert);
  return [
    channelLink(alert.channel),
    new Map(PRIORITY_OPTIONS).get(String(alert.priority)),
    timedFact(question ? "Asked" : "Opened", alert.opened_at),
    question && !resolved_at && `Waits until ${formatDateTime(question.expires_at)}`,
    count > 1 && `Reported ${pluralize(count, "time")}`,
    alert.state === "acked" && `Acknowledged by ${displayName(state, acked_by)}${until}`,
    resolved_at &&
      timedFact(badgeOf(alert).label, resolved_at, ` by ${displayName(state, resolved_by)}`),
    alert.successor_id ? h("a", { href: alertUrl(alert.successor_id) }, "A new one is open") : null,
    alert.policy && `Policy ${alert.policy}`,
    paging && (alert.paging === "nobody" ? h("strong", { class: "error" }, paging) : paging),
  ];
}

/** The text, labels, picture and links of an alert. Their element is kept, so that they load once. */
class AlertDetails {
  /** @type {{ element: HTMLElement, signature: string } | undefined} */
  #cached;

  /**
   * @param {ReadonlyState} state
   * @param {Alert} alert
   */
  render(state, alert) {
    const { title, text } = alert;
    const signature = JSON.stringify([title, text, alert.headers]);
    if (this.#cached?.signature === signature) return this.#cached.element;

    const { headers } = sanitize({ headers: alert.headers });
    const { click, attachment, actions } = headers;
    const hasText = text && text !== headingOf(alert);
    const element = createElement(
      h(
        "div",
        { class: "content" },
        headers.icon && renderIcon(headers.icon),
        ...(hasText ? renderText(truncate(text, MAX_PAYLOAD_LENGTH), headers) : []),
        click && renderClickLink(click),
        attachment && renderAttachment(attachment, (update) => update()),
        renderTags(parseTags(headers.tags).tags),
        renderActionButtons(actions, fullName(state, alert.opened_by)),
      ),
    );
    this.#cached = { element, signature };
    return element;
  }
}

/**
 * @param {Step} step
 * @param {Step | undefined} previous
 */
function renderStep({ at, text, badge, detail, note, error }, previous) {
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
      note && h("p", { class: "lines" }, note),
      renderFacts(badge && renderBadge(badge), isNewDay && date, detail),
      error && h("p", { class: "error" }, singleLine(error)),
    ),
  );
}

/** @type {Page} */
export function alertPage(context, redraw) {
  const { state } = context;
  const { delivery } = context.actions;
  /** @type {Query<MonitorInfo | undefined>} */
  const monitorQuery = new Query(redraw);
  /** @type {Chart | undefined} */
  let chart;
  const summary = new RecordList();
  const details = new AlertDetails();
  const noteTask = new Task();
  const back = h("nav", { class: "tabs" }, h("a", { href: "/?alerts" }, "All alerts"));

  /**
   * Returns the monitor that has opened an alert, if any.
   * @param {Alert} alert
   */
  function monitorOf(alert) {
    const inputs = [alert.state, state.connection.isOnline];
    const { value } = monitorQuery.follow(inputs, () => delivery.fetchMonitor(alert.channel));
    return value && hasOpened(value, alert) ? value : undefined;
  }

  /** @param {Alert} alert */
  function renderChart(alert) {
    const monitor = monitorOf(alert);
    if (!monitor || monitor.kind === "ping") return null;
    chart ??= new Chart(context, redraw, alert.channel);
    const element = chart.render(monitor, alert);
    return element && renderSection("Readings", null, element);
  }

  /** @param {Alert} alert */
  const describe = (alert) => ({
    key: String(alert.id),
    badge: badgeOf(alert),
    content: [
      h("p", { class: "title" }, emojiOf(alert) + headingOf(alert), renderPriority(alert)),
      details.render(state, alert),
      renderFacts(
        ...factsOf(state, alert),
        monitorOf(alert) && h("a", { href: monitorUrl(alert.channel) }, "Monitor"),
      ),
      !alert.mine && alert.state === "open" && hint(HINTS.alert.notYours),
    ],
    actions: actionsFor(alert, delivery),
  });

  return () => {
    const { selected } = state.delivery;
    const [alert] = selected.items;
    const record = summary.render(selected, describe, [
      isVisitor(state)
        ? "Log in to see this alert."
        : "There is no such alert. It may have been deleted, or you may not have access to it.",
    ]);
    const top = renderSection(
      "Alert",
      null,
      back,
      record,
      alert && renderNoteForm(context, alert, noteTask),
    );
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
      content: [
        top,
        renderChart(alert),
        renderSection("Timeline", null, timeline, h("p", { class: "note" }, text)),
      ],
    };
  };
}
