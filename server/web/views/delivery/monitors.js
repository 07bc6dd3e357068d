// The page of monitors.

/** @import { Actions, ViewContext } from "../../core/app.js" */
/** @import { MonitorInfo, MonitorReply, RunInfo } from "../../core/protocol.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Field } from "../dashboard/edit-form.js" */
/** @import { Badge } from "./descriptions.js" */
/** @import { Page } from "./parts.js" */
/** @import { RecordData } from "./record-list.js" */

import { el, linkButton } from "../../lib/dom.js";
import { formatDateTime, formatInterval } from "../../lib/format.js";
import { openEditForm } from "../dashboard/edit-form.js";
import { describeSchedule } from "./descriptions.js";
import {
  channelLink,
  renderBadge,
  renderCopyable,
  renderEmpty,
  renderFacts,
  renderSection,
  timedFact,
} from "./parts.js";
import { confirmedAction, RecordList } from "./record-list.js";

/** @type {Record<MonitorInfo["state"], Badge>} */
const BADGES = {
  new: { label: "New", tone: "neutral" },
  up: { label: "Up", tone: "good" },
  running: { label: "Running", tone: "good" },
  late: { label: "Late", tone: "warning" },
  down: { label: "Down", tone: "bad" },
};

/** @type {Record<RunInfo["status"], Badge>} */
const RUN_BADGES = {
  running: { label: "Running", tone: "neutral" },
  success: { label: "Succeeded", tone: "good" },
  failure: { label: "Failed", tone: "bad" },
  timeout: { label: "Did not finish", tone: "bad" },
  missed: { label: "Missed", tone: "bad" },
  excused: { label: "Excused: the hub was down", tone: "warning" },
};

const KINDS = { "": "Default", ping: "Only pings", activity: "Device messages" };

/** @type {Field[]} */
const FIELDS = [
  { name: "channel", label: "Channel or MQTT topic", isRequired: true, placeholder: "backups.db" },
  { name: "kind", label: "Counts", options: KINDS },
  { name: "every", label: "Interval", placeholder: "1d" },
  { name: "cron", label: "Or cron expression", placeholder: "30 2 * * *" },
  { name: "tz", label: "Time zone for cron", placeholder: "Europe/Berlin" },
  { name: "grace", label: "Grace period", placeholder: "1h" },
];

/** @param {MonitorReply} reply */
function renderCreated({ monitor, created, ping_url, targets }) {
  const outcome = created ? "The monitor is running." : "The schedule was changed.";
  const advice =
    monitor.kind === "ping"
      ? "Have the job request this URL when it succeeds, and keep it secret:"
      : `It counts what devices and programs publish to ${monitor.channel}, and this secret URL:`;
  return el(
    "div",
    { class: "result" },
    el("p", {}, `${outcome} ${advice}`),
    renderCopyable(ping_url),
    !targets &&
      el(
        "p",
        { class: "warning" },
        "This channel has no route that pages somebody within an hour. ",
        el("a", { href: "/?routes" }, "Add a route"),
      ),
  );
}

/** @param {RunInfo[]} runs */
function renderRuns(runs) {
  if (!runs.length) return el("p", {}, "No runs yet.");
  /** @param {number} ms */
  const duration = (ms) => (ms < 1000 ? `${ms} ms` : formatInterval(Math.round(ms / 1000)));
  const rows = runs.map(({ at, status, duration_ms }) =>
    el(
      "tr",
      {},
      el("td", {}, formatDateTime(at)),
      el("td", {}, renderBadge(RUN_BADGES[status])),
      el("td", {}, duration_ms === undefined ? "–" : duration(duration_ms)),
    ),
  );
  const headings = ["Run", "Status", "Duration"].map((title) => el("th", {}, title));
  return el(
    "div",
    { class: "table-scroll", tabindex: 0 },
    el("table", {}, el("thead", {}, el("tr", {}, ...headings)), el("tbody", {}, ...rows)),
  );
}

/**
 * @param {DeepReadonly<MonitorInfo>} monitor
 * @param {Actions["delivery"]} delivery
 * @returns {RecordData}
 */
function monitorRecord(monitor, delivery) {
  const { channel, kind, state, last_success_at, deadline, owner } = monitor;
  return {
    key: channel,
    badge: BADGES[state],
    content: [
      el("p", { class: "title" }, channelLink(channel)),
      el("p", { class: "text" }, describeSchedule(monitor)),
      renderFacts(
        last_success_at ? timedFact("Last success", last_success_at) : "No success yet",
        deadline && timedFact("Deadline", deadline),
        `Counts ${kind === "ping" ? "pings" : "messages"}`,
        owner && `Owned by ${owner}`,
      ),
    ],
    actions: [
      { label: "Runs", run: async () => renderRuns(await delivery.fetchRuns(channel)) },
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
        "hubbub monitor add backups.db --every 1d --grace 1h",
      ),
    );
  const section = renderSection("Monitors", linkButton("New", add), formContainer, list.element);
  return { elements: [section], update };
}
