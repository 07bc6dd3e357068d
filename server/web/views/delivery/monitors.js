// The page of heartbeat monitors.

/** @import { Actions, ViewContext } from "../../core/app.js" */
/** @import { HeartbeatInfo, HeartbeatReply } from "../../core/protocol.js" */
/** @import { Field } from "../dashboard/edit-form.js" */
/** @import { Badge } from "./descriptions.js" */
/** @import { Page } from "./parts.js" */
/** @import { RecordData } from "./record-list.js" */

import { el, linkButton } from "../../lib/dom.js";
import { openEditForm } from "../dashboard/edit-form.js";
import { describeSchedule } from "./descriptions.js";
import {
  channelLink,
  renderCopyable,
  renderEmpty,
  renderFacts,
  renderSection,
  timedFact,
} from "./parts.js";
import { confirmedAction, RecordList } from "./record-list.js";

/** @type {Record<HeartbeatInfo["state"], Badge>} */
const BADGES = {
  new: { label: "New", tone: "neutral" },
  up: { label: "Up", tone: "good" },
  running: { label: "Running", tone: "good" },
  late: { label: "Late", tone: "warning" },
  down: { label: "Down", tone: "bad" },
};

/** @type {Field[]} */
const FIELDS = [
  { name: "channel", label: "Channel", isRequired: true, placeholder: "backups.db" },
  { name: "every", label: "Interval", placeholder: "1d" },
  { name: "cron", label: "Or cron expression", placeholder: "30 2 * * *" },
  { name: "tz", label: "Time zone for cron", placeholder: "Europe/Berlin" },
  { name: "grace", label: "Grace period", placeholder: "1h" },
];

/** @param {HeartbeatReply} reply */
function renderCreated({ created, ping_url, targets }) {
  const outcome = created ? "The monitor is running." : "The schedule was changed.";
  return el(
    "div",
    { class: "result" },
    el("p", {}, `${outcome} Have the job request this URL when it succeeds, and keep it secret:`),
    renderCopyable(ping_url),
    !targets &&
      el(
        "p",
        { class: "warning" },
        "This channel has no route, so its alert reaches only connected clients. ",
        el("a", { href: "/?routes" }, "Add a route"),
      ),
  );
}

/**
 * @param {Readonly<HeartbeatInfo>} monitor
 * @param {Actions["delivery"]} delivery
 * @returns {RecordData}
 */
function monitorRecord(monitor, delivery) {
  const { channel, state, last_success_at, deadline, owner } = monitor;
  return {
    key: channel,
    badge: BADGES[state],
    content: [
      el("p", { class: "title" }, channelLink(channel)),
      el("p", { class: "text" }, describeSchedule(monitor)),
      renderFacts(
        last_success_at ? timedFact("Last success", last_success_at) : "No success yet",
        deadline && timedFact("Deadline", deadline),
        owner && `Owned by ${owner}`,
      ),
    ],
    actions: [
      confirmedAction("Delete", "Delete this monitor?", () => delivery.deleteMonitor(channel)),
    ],
  };
}

/**
 * @param {ViewContext} context
 * @returns {Page}
 */
export function monitorsPage({ state, actions: { delivery } }) {
  const list = new RecordList();
  const formContainer = el("div");
  const add = () =>
    openEditForm(formContainer, {
      fields: FIELDS,
      submit: async (values) => renderCreated(await delivery.addMonitor(values)),
    });

  const update = () =>
    list.update(
      state.delivery.monitors,
      (monitor) => monitorRecord(monitor, delivery),
      renderEmpty(
        "No monitors yet",
        "A monitor opens an alert when a job, such as a backup, does not report in time. " +
          "Choose New, or run:",
        "hubbub heartbeat add backups.db --every 1d --grace 1h",
      ),
    );
  const section = renderSection("Monitors", linkButton("New", add), formContainer, list.element);
  return { elements: [section], update };
}
