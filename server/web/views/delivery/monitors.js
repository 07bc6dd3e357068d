// The page of monitors.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { AlertInfo, MonitorInfo, OncallReply, RunInfo } from "../../core/protocol.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Page } from "./pane.js" */

import { alertUrl } from "../../core/names.js";
import { displayName, findPerson, isOwnAccount } from "../../core/people.js";
import {
  capitalize,
  formatDate,
  formatInterval,
  formatList,
  formatMoment,
  formatNumber,
  formatRelative,
  formatTime,
  pluralize,
} from "../../lib/format.js";
import { h, icon } from "../../lib/tree.js";
import { CURL } from "../channels/senders.js";
import {
  button,
  buttonLink,
  copyable,
  hint,
  inline,
  line,
  listingNote,
  section,
  small,
  soft,
  textButton,
} from "../controls.js";
import { HINTS } from "../hints.js";
import { freshness, Query, Task } from "../requests.js";
import { describePaging, describeSchedule } from "./descriptions.js";
import { argumentsOf, MonitorForm, renderCoverage } from "./monitor-form.js";
import { SilenceForm } from "./silences.js";

/** @typedef {DeepReadonly<MonitorInfo>} Monitor */

/** Each row fetches its own runs. */
const ROWS_PER_PAGE = 25;
const SHOWN_RUNS = 30;
const OUTPUT_LINES = 6;
/** The key of the alert that a monitor opens. */
const ALERT_KEY = "heartbeat";

/** @type {Record<MonitorInfo["state"], { label: string, tone: string, sign: string }>} */
const STATES = {
  new: { label: "New", tone: "soft", sign: "ring" },
  up: { label: "Up", tone: "good", sign: "check" },
  running: { label: "Running", tone: "soft", sign: "play" },
  late: { label: "Late", tone: "warn", sign: "high" },
  down: { label: "Down", tone: "bad", sign: "max" },
};
/** @type {Record<RunInfo["status"], string>} */
const RUN_LABELS = {
  success: "Succeeded",
  failure: "Failed",
  timeout: "Did not finish",
  missed: "Missed",
  running: "Running",
  excused: "Excused",
};
/** @type {[RunInfo["status"], string][]} */
const LEGEND = [
  ["success", "Succeeded; taller took longer"],
  ["failure", "Failed"],
  ["missed", "Missed"],
  ["running", "Running"],
  ["excused", "Excused: the hub was down"],
];

/** @param {RunInfo} run */
function describeDuration({ duration_ms: ms }) {
  if (ms === undefined) return "";
  return `Took ${ms < 1000 ? `${ms} ms` : formatInterval(Math.round(ms / 1000))}`;
}

/**
 * Draws a run, or an empty place, 5 units wide. Each status has its own shape.
 * @param {RunInfo["status"] | "none"} status
 * @param {number} x
 */
function drawRun(status, x, successHeight = 12) {
  /** @param {number} height */
  const bar = (height) => `M${x} 22v${-height}h5v${height}z`;
  const failure = `M${x} 1h5v14h-5z${bar(4.5)}`;
  const shapes = {
    success: bar(successHeight),
    failure,
    timeout: failure,
    missed: `M${x + 0.5} 1.5h4v20h-4z`,
    running: `M${x + 0.5} 8.5h4v13h-4z`,
    excused: `M${x} 19.5a2.5 2.5 0 1 0 5 0a2.5 2.5 0 1 0-5 0`,
    none: bar(2),
  };
  return h("path", { class: status, d: shapes[status] });
}

/** @param {RunInfo[]} all Newest first. */
function drawRuns(all) {
  const runs = all.slice(0, SHOWN_RUNS);
  const longest = Math.max(1, ...runs.map((run) => run.duration_ms ?? 0));
  const shapes = Array.from({ length: SHOWN_RUNS }, (_, index) => {
    const { status = "none", duration_ms: ms } = runs[SHOWN_RUNS - 1 - index] ?? {};
    return drawRun(status, index * 8, ms === undefined ? 10 : 6 + (10 * ms) / longest);
  });
  const counts = Object.entries(RUN_LABELS).flatMap(([status, label]) => {
    const count = runs.filter((run) => run.status === status).length;
    return count ? `${count} ${label.toLowerCase()}` : [];
  });
  const aria = { role: "img", "aria-label": counts.join(", ") || "No runs yet" };
  return h("svg", { class: "runs", viewBox: "0 0 240 24", ...aria }, ...shapes);
}

/**
 * @param {Monitor} monitor
 * @param {RunInfo | undefined} run The latest.
 */
function renderLast({ kind, last_success_at, created_at }, run) {
  if (run && run.status !== "success") {
    const isBad = run.status !== "running" && run.status !== "excused";
    const text = `${run.status === "running" ? "Started" : RUN_LABELS[run.status]} ${formatMoment(run.at)}`;
    return [h("span", { class: isBad && "bad" }, text), small(describeDuration(run))];
  }
  if (last_success_at)
    return [capitalize(formatMoment(last_success_at)), small(run && describeDuration(run))];
  return [
    soft(`No ${kind === "ping" ? "ping" : "message"} yet`),
    small(`Added ${formatMoment(created_at)}`),
  ];
}

/** @param {Monitor} monitor */
function renderNext({ state, deadline, grace_s }) {
  if (!deadline) return [soft("Awaited")];
  const due = Date.parse(deadline) - grace_s * 1000;
  let text = h("span", {}, capitalize(formatMoment(due)));
  if (state === "late") text = h("span", { class: "warn" }, `Due ${formatRelative(due)}`);
  else if (state === "running") text = soft("When it ends");
  const isSameDay = formatDate(due) === formatDate(deadline) && state !== "running";
  return [text, small(`Deadline ${isSameDay ? formatTime(deadline) : formatMoment(deadline)}`)];
}

/** One monitor, which unfolds to its alert, its ping URL and its actions. */
class MonitorRow {
  isOpen = false;
  pingUrl = "";

  #context;
  #redraw;
  #task = new Task();
  #silenceForm;
  /** @type {MonitorForm | null} */
  #form = null;
  #showsRuns = false;
  /** @type {Query<RunInfo[]>} */
  #runs;
  /** @type {Query<OncallReply | null>} */
  #coverage;
  /** @type {Query<AlertInfo | undefined>} */
  #alert;

  /**
   * @param {ViewContext} context
   * @param {() => void} redraw
   */
  constructor(context, redraw) {
    this.#context = context;
    this.#redraw = redraw;
    this.#silenceForm = new SilenceForm(context, redraw);
    this.#runs = new Query(redraw);
    this.#coverage = new Query(redraw);
    this.#alert = new Query(redraw);
  }

  /** @param {Monitor} monitor */
  render(monitor) {
    const { state, actions } = this.#context;
    const { channel } = monitor;
    const { label, tone, sign } = STATES[monitor.state];
    // A monitor that is down looks the same after another failure.
    const inputs = [
      monitor,
      monitor.state === "down" ? freshness(state) : state.connection.isOnline,
    ];
    const runs = this.#runs.follow(inputs, () => actions.delivery.fetchRuns(channel)).value;
    /** @param {Event} event */
    const onclick = (event) => {
      event.preventDefault();
      this.isOpen = !this.isOpen;
    };
    return h(
      "details",
      { class: "monitor", key: channel, open: this.isOpen },
      h(
        "summary",
        { class: "line", onclick },
        h("span", { class: `key ${tone}` }, label),
        icon(sign, "", `sign ${tone}`),
        h(
          "span",
          { class: "val monitor-columns" },
          h("span", {}, h("span", { class: "name" }, channel), small(describeSchedule(monitor))),
          runs ? drawRuns(runs) : h("span", { class: "runs" }),
          h("span", {}, ...renderLast(monitor, runs?.[0])),
          h("span", {}, ...renderNext(monitor)),
          icon("forward", "", "fold"),
        ),
      ),
      this.isOpen &&
        h(
          "div",
          { class: "form" },
          h("div", { class: "form" }, ...this.#renderAlert(monitor)),
          h("div", { class: "form" }, ...this.#renderPingUrl(monitor)),
          this.#showsRuns && this.#renderRuns(runs ?? []),
          this.#renderActions(monitor),
        ),
    );
  }

  /** @param {Monitor} monitor */
  #renderAlert({ channel, priority }) {
    const { state, actions } = this.#context;
    const { unresolved, silences } = state.delivery;
    const listed = unresolved.items.find((it) => it.channel === channel && it.key === ALERT_KEY);
    if (!listed) {
      this.#coverage.follow([priority, silences.items, freshness(state)], () =>
        actions.oncall.fetchCoverage(channel, String(priority)),
      );
      return [line("Alert", h("p", {}, renderCoverage(state, this.#coverage)))];
    }

    const { value } = this.#alert.follow(listed, () => actions.delivery.fetchAlert(listed.id));
    const { opened_at, acked_by, acked_at = "", text, deliveries = [] } = value ?? listed;
    const paged = deliveries.flatMap(({ person, policy, state: outcome }) =>
      person && policy && ["accepted", "bundled"].includes(outcome)
        ? displayName(state, person)
        : [],
    );
    const progress = acked_by
      ? `${displayName(state, acked_by)} acknowledged ${formatMoment(acked_at)}`
      : describePaging(state, listed);
    const summary = h(
      "p",
      {},
      h("b", {}, `Open since ${formatMoment(opened_at)}. `),
      paged.length > 0 && `Paged ${formatList([...new Set(paged)])}. `,
      progress && `${progress}.`,
    );
    const lines = text.trimEnd().split("\n");
    return [
      line(
        "Alert",
        h("div", { class: "problem down" }, summary, buttonLink("View alert", alertUrl(listed.id))),
      ),
      text &&
        line(
          "Last report",
          h("pre", { class: "output" }, lines.slice(-OUTPUT_LINES).join("\n")),
          lines.length > OUTPUT_LINES && hint(HINTS.monitor.output(OUTPUT_LINES)),
        ),
    ];
  }

  /** @param {Monitor} monitor */
  #renderPingUrl({ channel, kind, cron, tz }) {
    if (!this.pingUrl) return [];
    const log = `${channel.replace(/^-|[^\p{L}\p{N}._-]/gu, "_")}.log`;
    const report = `${CURL} -o /dev/null --data-binary @${log} ${this.pingUrl}/$?`;
    const command = `YOUR_COMMAND >${log} 2>&1; ${report}`;
    const zone = cron && ` ${HINTS.monitor.zone(tz ?? "UTC")}`;
    return [
      line("Ping URL", copyable(this.pingUrl), hint(HINTS.monitor.pingUrl)),
      kind === "ping" &&
        line(
          cron ? "Crontab" : "Command",
          // In a crontab, a percent sign ends the command.
          copyable(cron ? `${cron} ${command.replaceAll("%", "\\%")}` : command),
          hint(HINTS.monitor.command, zone),
        ),
    ];
  }

  /** @param {RunInfo[]} runs */
  #renderRuns(runs) {
    const rows = runs.map((run) => {
      const cells = [
        capitalize(formatMoment(run.at)),
        RUN_LABELS[run.status],
        describeDuration(run),
      ];
      return h("li", {}, ...cells.map((text) => h("span", {}, text)));
    });
    return line(
      "Runs",
      rows.length ? h("ol", { class: "run-list" }, ...rows) : h("p", {}, "No runs yet."),
    );
  }

  /** @param {Monitor} monitor */
  #renderActions(monitor) {
    const { state, actions } = this.#context;
    const { channel, owner } = monitor;
    const isOwner = owner ? isOwnAccount(state, owner) : !state.user.account;
    // An admin may delete a member's monitor, but must not rely on a URL that the member knows.
    const mayEdit = isOwner || (state.isAdmin && (!owner || findPerson(state, owner)?.admin));
    const edit = () => {
      this.#form = new MonitorForm(this.#context, this.#redraw, monitor);
    };
    const close = () => {
      this.#form = null;
    };
    const showUrl = () =>
      this.#task.run(async () => {
        this.pingUrl = (await actions.delivery.addMonitor(argumentsOf(monitor))).ping_url;
      });
    const replaceUrl = () =>
      this.#task.ask(
        {
          question: "Replace the ping URL?",
          consequence: "The current one stops working, so give the job the new one.",
          answer: "Replace",
        },
        async () => {
          this.pingUrl = await actions.delivery.regeneratePingUrl(channel);
        },
      );
    const toggleRuns = () => {
      this.#showsRuns = !this.#showsRuns;
    };
    const remove = () =>
      this.#task.ask(
        {
          question: "Delete this monitor?",
          consequence: "Its ping URL stops working.",
          answer: "Delete",
        },
        () => actions.delivery.deleteMonitor(channel),
      );
    return line(
      null,
      inline(
        mayEdit && button("Edit", edit),
        button("Silence…", () => this.#silenceForm.open(channel)),
        button(this.#showsRuns ? "Hide runs" : "All runs", toggleRuns),
        mayEdit && !this.pingUrl && button("Show ping URL", showUrl),
        (isOwner || state.isAdmin) && button("Replace ping URL", replaceUrl),
        h(
          "span",
          { class: "push soft" },
          owner && !isOwner && `Owned by ${displayName(state, owner)}`,
        ),
        (isOwner || state.isAdmin) && button("Delete", remove, "bare"),
      ),
      this.#task.render(),
      this.#form?.render(close),
      this.#silenceForm.render(),
    );
  }
}

/** @type {Page} */
export function monitorsPage(context, redraw) {
  const { state } = context;
  /** @type {Map<string, MonitorRow>} */
  const rows = new Map();
  /** @type {MonitorForm | null} */
  let form = null;
  let limit = ROWS_PER_PAGE;
  let wasEmpty = false;

  /** @param {string} channel */
  function rowOf(channel) {
    const row = rows.get(channel) ?? new MonitorRow(context, redraw);
    rows.set(channel, row);
    return row;
  }
  const open = () => {
    form = new MonitorForm(context, redraw);
  };
  /** @param {{ monitor: Monitor, ping_url: string }} [reply] */
  const close = (reply) => {
    form = null;
    if (!reply) return;
    rows.delete(reply.monitor.channel);
    Object.assign(rowOf(reply.monitor.channel), { isOpen: true, pingUrl: reply.ping_url });
  };

  /** @param {readonly Monitor[]} items */
  function renderList(items) {
    const shown = items.filter(({ channel }, index) => index < limit || rows.get(channel)?.isOpen);
    const titles = ["Monitor", `Last ${SHOWN_RUNS} runs, newest at the right`, "Last", "Next"];
    const columns = h(
      "div",
      { class: "val monitor-columns columns" },
      ...titles.map((it) => h("span", {}, it)),
    );
    const showMore = () => {
      limit += ROWS_PER_PAGE;
    };
    const legend = LEGEND.map(([status, text]) => {
      const attributes = { class: "runs", viewBox: "0 0 5 24", "aria-hidden": "true" };
      return h("li", {}, h("svg", attributes, drawRun(status, 0)), text);
    });
    return h(
      "section",
      { "aria-label": "All monitors" },
      h("div", { class: "line", "aria-hidden": "true" }, columns),
      h("div", {}, ...shown.map((monitor) => rowOf(monitor.channel).render(monitor))),
      items.length > shown.length &&
        line(null, textButton(`${formatNumber(items.length - shown.length)} more`, showMore)),
      h("ul", { class: "foot legend" }, ...legend),
    );
  }

  return () => {
    const { monitors } = state.delivery;
    const { items, isLoaded, isTruncated } = monitors;
    const isEmpty = isLoaded && !items.length;
    if (isEmpty && !wasEmpty && !form) open();
    wasEmpty = isEmpty;
    const trouble = ["down", "late"].flatMap((name) => {
      const count = items.filter((monitor) => monitor.state === name).length;
      return count ? `${formatNumber(count)} ${name}` : [];
    });
    const total = `${isTruncated ? "More than " : ""}${pluralize(items.length, "monitor")}`;
    const empty =
      "No monitors yet. A monitor opens an alert when a job, such as a backup, does not report in time.";
    const note = listingNote(monitors) || (isEmpty && soft(empty));
    return {
      topic: isLoaded && [total, trouble.join(", ")].filter(Boolean).join(": "),
      controls: [!form && button("New monitor", open, "primary")],
      content: [
        h(
          "div",
          { class: "sheet" },
          note && line(null, note),
          form &&
            h(
              "div",
              { class: "opened" },
              section({ title: "New monitor", note: HINTS.monitor.purpose }, form.render(close)),
            ),
          items.length > 0 && renderList(items),
        ),
      ],
    };
  };
}
