// The page of monitors.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { AlertInfo, MonitorInfo, OncallReply, RunInfo } from "../../core/protocol.js" */
/** @import { Monitor } from "../../core/monitors.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Page } from "./pane.js" */

import { describeCondition } from "../../core/conditions.js";
import { changesToSave } from "../../core/edits.js";
import { hasOpened, isOwner, mayEdit } from "../../core/monitors.js";
import { alertUrl, channelKey, monitorUrl, previewUrl, urlOf } from "../../core/names.js";
import { displayName } from "../../core/people.js";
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
import { CURL, crontabLine } from "../channels/senders.js";
import { Chart } from "../chart.js";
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
import { headingOf } from "./alerts.js";
import { renderVerdicts } from "./conditions.js";
import { describePaging, describeSchedule } from "./descriptions.js";
import { MonitorForm } from "./monitor-form.js";
import { renderCoverage } from "./monitor-preview.js";
import { SilenceForm } from "./silences.js";

/** Each row fetches its own runs. */
const ROWS_PER_PAGE = 25;
const SHOWN_RUNS = 30;
const OUTPUT_LINES = 6;
/** How many devices that need attention a folded pattern names. */
const NAMED_DEVICES = 3;

/** @type {Record<MonitorInfo["state"], { label: string, tone: string, sign: string }>} */
const STATES = {
  new: { label: "New", tone: "soft", sign: "ring" },
  up: { label: "Up", tone: "good", sign: "check" },
  running: { label: "Running", tone: "soft", sign: "play" },
  late: { label: "Late", tone: "warn", sign: "high" },
  down: { label: "Down", tone: "bad", sign: "max" },
  "no-data": { label: "No data", tone: "soft", sign: "ring" },
  pending: { label: "Pending", tone: "warn", sign: "clock" },
  warning: { label: "Warning", tone: "warn", sign: "high" },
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

/** @param {Monitor} monitor */
const stateOf = ({ state }) => STATES[state];

/**
 * Whether a monitor only awaits reports, so that its runs tell everything about it.
 * @param {Monitor} monitor
 */
const isHeartbeat = ({ conditions, probe, device_count }) =>
  !conditions?.length && !probe && device_count === undefined;

/**
 * Says what is wrong with a monitor or its devices, or else what it watches for.
 * @param {Monitor} monitor
 */
function renderSummary(monitor) {
  const { problem, probe, conditions = [], devices = [], last_success_at } = monitor;
  const troubled = devices.filter(({ state }) => state !== "up");
  const lines = troubled.slice(0, NAMED_DEVICES).map((device) => {
    const { label, tone } = stateOf(device);
    return h("span", { class: tone }, `${device.channel}: ${device.problem ?? label}`);
  });
  if (troubled.length > lines.length) lines.push(soft("and more"));
  if (!lines.length && problem) lines.push(h("span", { class: stateOf(monitor).tone }, problem));
  if (lines.length) return lines;
  return [
    ...conditions.map((it) => soft(describeCondition(it, Boolean(probe)))),
    last_success_at &&
      small(`Last ${probe ? "answer" : "reading"} ${formatMoment(last_success_at)}`),
  ];
}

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

/** @param {readonly RunInfo[]} all Newest first. */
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

/** One monitor, which unfolds to its alerts, its chart or devices, its ping URL and its actions. */
class MonitorRow {
  isOpen = false;
  pingUrl = "";

  #context;
  #redraw;
  #task = new Task();
  #silenceForm;
  /** @type {MonitorForm | null} */
  #form = null;
  /** @type {Monitor | undefined} The monitor as it was when its form was opened, while that is open. */
  edited;
  #showsRuns = false;
  #deviceLimit = ROWS_PER_PAGE;
  /** @type {Chart | undefined} */
  #chart;
  /** @type {Query<MonitorInfo | undefined>} With the runs, values and devices that the list omits. */
  #details;
  /** @type {Query<OncallReply | null>} */
  #coverage;
  /** @type {Query<(AlertInfo | undefined)[]>} */
  #alerts;
  /** @type {Query<AlertInfo[] | undefined>} */
  #channelAlerts;

  /**
   * @param {ViewContext} context
   * @param {() => void} redraw
   */
  constructor(context, redraw) {
    this.#context = context;
    this.#redraw = redraw;
    this.#silenceForm = new SilenceForm(context, redraw);
    this.#details = new Query(redraw);
    this.#coverage = new Query(redraw);
    this.#alerts = new Query(redraw);
    this.#channelAlerts = new Query(redraw);
  }

  /** @param {Monitor} monitor */
  render(monitor) {
    const { state, actions } = this.#context;
    const { channel } = monitor;
    const { label, tone, sign } = stateOf(monitor);
    if (this.isOpen || isHeartbeat(monitor)) {
      // A monitor that is down looks the same after another failure, and so does a new value.
      const looksCurrent = monitor.state !== "down" && isHeartbeat(monitor);
      const inputs = [monitor, looksCurrent ? state.connection.isOnline : freshness(state)];
      this.#details.follow(inputs, () => actions.delivery.fetchMonitor(channel));
    }
    const details = this.#details.value;
    const runs = details && (details.runs ?? []);
    const columns = isHeartbeat(monitor)
      ? [
          runs ? drawRuns(runs) : h("span", { class: "runs" }),
          h("span", {}, ...renderLast(monitor, runs?.[0])),
          h("span", {}, ...renderNext(monitor)),
        ]
      : [h("span", { class: "wide" }, ...renderSummary(monitor))];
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
          ...columns,
          icon("forward", "", "fold"),
        ),
      ),
      this.isOpen &&
        h(
          "div",
          { class: "form" },
          h("div", { class: "form" }, ...this.#renderAlerts(monitor)),
          h("div", { class: "form" }, ...this.#renderReadings(details ?? monitor)),
          h("div", { class: "form" }, ...this.#renderPingUrl(monitor)),
          this.#showsRuns && this.#renderRuns(runs ?? []),
          this.#renderActions(monitor),
        ),
    );
  }

  /** @param {Monitor} monitor */
  #renderAlerts(monitor) {
    const { state, actions } = this.#context;
    const { channel, priority, device_count } = monitor;
    if (device_count !== undefined) return [];
    const { unresolved, silences } = state.delivery;
    // In a storm, the first page of all alerts may lack those of this channel.
    const { value: inChannel = unresolved.items } = this.#channelAlerts.follow(
      unresolved.isTruncated && [monitor.state, freshness(state)],
      async () =>
        unresolved.isTruncated
          ? (await actions.delivery.fetchAlerts({ match: channel })).alerts
          : undefined,
    );
    const listed = inChannel.filter((alert) => hasOpened(monitor, alert));
    if (!listed.length) {
      this.#coverage.follow([priority, silences.items, freshness(state)], () =>
        actions.oncall.fetchCoverage(channel, String(priority)),
      );
      return [line("Alert", h("p", {}, renderCoverage(state, this.#coverage)))];
    }

    const { value } = this.#alerts.follow(listed, () =>
      Promise.all(listed.map(({ id }) => actions.delivery.fetchAlert(id))),
    );
    const alerts = listed.map((alert) => value?.find((it) => it?.id === alert.id) ?? alert);
    const text = (isHeartbeat(monitor) && alerts[0]?.text) || "";
    const lines = text.trimEnd().split("\n");
    return [
      line("Alert", ...alerts.map((alert) => this.#renderAlert(alert, alerts.length > 1))),
      text &&
        line(
          "Last report",
          h("pre", { class: "output" }, lines.slice(-OUTPUT_LINES).join("\n")),
          lines.length > OUTPUT_LINES && hint(HINTS.monitor.output(OUTPUT_LINES)),
        ),
    ];
  }

  /**
   * @param {DeepReadonly<AlertInfo>} alert
   * @param {boolean} showsTitle
   */
  #renderAlert(alert, showsTitle) {
    const { state } = this.#context;
    const { opened_at, acked_by, acked_at = "", deliveries = [] } = alert;
    const paged = deliveries.flatMap(({ person, policy, state: outcome }) =>
      person && policy && ["accepted", "bundled"].includes(outcome)
        ? displayName(state, person)
        : [],
    );
    const progress = acked_by
      ? `${displayName(state, acked_by)} acknowledged ${formatMoment(acked_at)}`
      : describePaging(state, alert);
    const summary = h(
      "p",
      {},
      h("b", {}, showsTitle && `${headingOf(alert)}. `, `Open since ${formatMoment(opened_at)}. `),
      paged.length > 0 && `Paged ${formatList([...new Set(paged)])}. `,
      progress && `${progress}.`,
    );
    return h(
      "div",
      { class: "problem down" },
      summary,
      buttonLink("View alert", alertUrl(alert.id)),
    );
  }

  /** @param {Monitor} monitor */
  #renderReadings(monitor) {
    const { channel, kind, conditions, for_s, device_count } = monitor;
    if (kind === "ping") return [];
    const delay = for_s && hint(HINTS.monitor.delay(formatInterval(for_s)));
    const verdicts =
      !!conditions?.length && line("Conditions", renderVerdicts(monitor), delay || null);
    if (device_count !== undefined) return [verdicts, ...this.#renderDevices(monitor)];
    this.#chart ??= new Chart(this.#context, this.#redraw, channel);
    const chart = this.#chart.render(monitor);
    return [verdicts, chart && line("Readings", chart)];
  }

  /** @param {Monitor} monitor The monitor of a pattern. */
  #renderDevices(monitor) {
    const { state, actions } = this.#context;
    const { devices = [], exclude = [] } = monitor;
    const mayChange = mayEdit(state, monitor);
    /**
     * @param {string} label
     * @param {string} name
     * @param {() => Promise<unknown>} run
     */
    const action = (label, name, run) => {
      const onclick = () => this.#task.run(async () => void (await run()));
      return mayChange && button(label, onclick, "bare", { "aria-label": `${label} ${name}` });
    };
    /** @param {string[]} names */
    const setExcluded = (names) => async () => {
      const current = await actions.delivery.fetchMonitor(monitor.channel);
      const changes = changesToSave("monitor", {
        opened: { exclude: monitor.exclude },
        wanted: { exclude: names },
        current: current && { exclude: current.exclude },
      });
      return actions.delivery.changeMonitor(monitor.channel, changes);
    };
    const sorted = devices.toSorted((a, b) => Number(a.state === "up") - Number(b.state === "up"));
    const rows = sorted.slice(0, this.#deviceLimit).map((device) => {
      const { channel, problem, pattern } = device;
      const { label, tone, sign } = stateOf(device);
      return h(
        "li",
        { key: channel },
        icon(sign, label, tone),
        h(
          "p",
          {},
          h("a", { href: monitorUrl(channel) }, channel),
          " ",
          soft(problem ?? (device.state !== "up" && label)),
        ),
        pattern && action("Forget", channel, () => actions.delivery.forgetDevice(channel)),
        action("Exclude", channel, setExcluded([...exclude, channel])),
      );
    });
    const excluded = exclude.map((name) => {
      const include = setExcluded(exclude.filter((other) => other !== name));
      return h("li", { key: name }, h("p", {}, name), action("Include", name, include));
    });
    const showMore = () => {
      this.#deviceLimit += 4 * ROWS_PER_PAGE;
    };
    return [
      line(
        "Devices",
        rows.length
          ? h("ul", { class: "devices" }, ...rows)
          : h("p", {}, "Each device appears here with its next reading."),
        devices.length > rows.length &&
          textButton(`${formatNumber(devices.length - rows.length)} more`, showMore),
        mayChange && rows.length > 0 && hint(HINTS.monitor.forget),
      ),
      excluded.length > 0 && line("Excluded", h("ul", { class: "devices" }, ...excluded)),
    ];
  }

  /** @param {Monitor} monitor */
  #renderPingUrl({ channel, kind, cron, tz }) {
    if (!this.pingUrl) return [];
    const log = `${channel.replace(/^-|[^\p{L}\p{N}._-]/gu, "_")}.log`;
    const report = `${CURL} -o /dev/null --data-binary @${log} ${this.pingUrl}/$?`;
    /** @param {string} command */
    const copyableJob = (command) => copyable(cron ? crontabLine(cron, command) : command);
    const zone = cron && ` ${HINTS.monitor.zone(tz ?? "UTC")}`;
    return [
      line("Ping URL", copyable(this.pingUrl), hint(HINTS.monitor.pingUrl)),
      kind === "ping" &&
        line(
          cron ? "Crontab" : "Command",
          copyableJob(`hubbub run ${this.pingUrl} -- YOUR_COMMAND`),
          hint(HINTS.monitor.command, zone),
        ),
      kind === "ping" && line("Or with curl", copyableJob(`YOUR_COMMAND >${log} 2>&1; ${report}`)),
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
    const { channel, owner, probe, pattern, device_count } = monitor;
    const isOwn = isOwner(state, monitor);
    // A device that only a pattern covers has no monitor to change.
    const mayChange = !pattern && mayEdit(state, monitor);
    const mayDelete = !pattern && (isOwn || state.isAdmin);
    const hasPingUrl = !probe && !pattern && device_count === undefined;
    const edit = () => {
      this.#form = new MonitorForm(this.#context, this.#redraw, monitor);
      this.edited = monitor;
    };
    const close = () => {
      this.#form = null;
      this.edited = undefined;
    };
    const showUrl = () =>
      this.#task.run(async () => {
        this.pingUrl = (await actions.delivery.changeMonitor(channel, {})).ping_url ?? "";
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
          consequence:
            monitor.kind === "ping"
              ? "Its ping URL stops working."
              : "The readings stay in the history.",
          answer: "Delete",
        },
        () => actions.delivery.deleteMonitor(channel).then(close),
      );
    return line(
      null,
      inline(
        mayChange && button("Edit", edit),
        button("Silence…", () => this.#silenceForm.open(channel)),
        monitor.kind !== "ping" &&
          buttonLink(
            "Messages",
            device_count === undefined
              ? previewUrl(channelKey(channel))
              : urlOf(channelKey(channel)),
          ),
        isHeartbeat(monitor) && button(this.#showsRuns ? "Hide runs" : "All runs", toggleRuns),
        hasPingUrl && mayChange && !this.pingUrl && button("Show ping URL", showUrl),
        hasPingUrl &&
          mayDelete &&
          (isHeartbeat(monitor) || !mayChange || this.pingUrl) &&
          button("Replace ping URL", replaceUrl),
        h(
          "span",
          { class: "push soft" },
          owner && !isOwn && `Owned by ${displayName(state, owner)}`,
        ),
        mayDelete && button("Delete", remove, "bare"),
      ),
      this.#task.render(),
      this.#form?.render(close),
      this.#silenceForm.render(),
    );
  }
}

/**
 * The page of one channel's monitor. If the URL names a field, it is the form that adds a condition.
 * @type {Page}
 */
function monitorPage(context, redraw) {
  const { state, actions } = context;
  const { monitors: channel = "", field } = state.query;
  const row = Object.assign(new MonitorRow(context, redraw), { isOpen: true });
  /** @type {Query<{ monitor?: MonitorInfo }>} */
  const query = new Query(redraw);
  /** @type {MonitorForm | undefined} */
  let form;
  /** @param {{ monitor: Monitor }} [reply] */
  const close = (reply) =>
    reply ? actions.navigation.navigate(monitorUrl(reply.monitor.channel)) : history.back();

  /** @param {Monitor} [monitor] */
  function renderContent(monitor = row.edited) {
    if (field === undefined)
      return monitor ? row.render(monitor) : line(null, soft(`${channel} has no monitor.`));
    const saved = monitor?.pattern ? undefined : monitor;
    form ??= new MonitorForm(context, redraw, saved, { channel, field });
    return section({ title: saved ? `Monitor of ${channel}` : "New monitor" }, form.render(close));
  }

  return () => {
    const { value, error } = query.follow(
      [state.delivery.monitors.items, freshness(state)],
      async () => ({
        monitor: await actions.delivery.fetchMonitor(channel),
      }),
    );
    const note = line(null, listingNote({ isLoaded: false, error }));
    return {
      controls: [buttonLink("All monitors", "/?monitors")],
      content: [h("div", { class: "sheet" }, value || form ? renderContent(value?.monitor) : note)],
    };
  };
}

/** @type {Page} */
export function monitorsPage(context, redraw) {
  const { state } = context;
  if (state.query.monitors) return monitorPage(context, redraw);
  /** @type {Map<string, MonitorRow>} */
  const rows = new Map();
  /** @type {MonitorForm | null} */
  let form = null;
  let limit = ROWS_PER_PAGE;
  let wasEmpty = false;
  /** The channel of a monitor that has been added, until its row is in view. */
  let added = "";

  /** @param {string} channel */
  function rowOf(channel) {
    const row = rows.get(channel) ?? new MonitorRow(context, redraw);
    rows.set(channel, row);
    return row;
  }
  const open = () => {
    form = new MonitorForm(context, redraw);
  };
  /** @param {{ monitor: Monitor, ping_url?: string }} [reply] */
  const close = (reply) => {
    form = null;
    if (!reply) return;
    added = reply.monitor.channel;
    rows.delete(added);
    const pingUrl = reply.monitor.kind === "ping" ? reply.ping_url : "";
    Object.assign(rowOf(added), { isOpen: true, pingUrl });
  };

  /** @param {readonly Monitor[]} shown */
  function revealAdded(shown) {
    const index = shown.findIndex(({ channel }) => channel === added);
    if (index < 0) return;
    added = "";
    requestAnimationFrame(() =>
      document.querySelectorAll("#delivery .monitor")[index]?.scrollIntoView({ block: "start" }),
    );
  }

  /** @param {readonly Monitor[]} items */
  function renderList(items) {
    const shown = items.filter(({ channel }, index) => index < limit || rows.get(channel)?.isOpen);
    revealAdded(shown);
    const hasRuns = shown.some(isHeartbeat);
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
      hasRuns && h("div", { class: "line", "aria-hidden": "true" }, columns),
      h("div", {}, ...shown.map((monitor) => rowOf(monitor.channel).render(monitor))),
      items.length > shown.length &&
        line(null, textButton(`${formatNumber(items.length - shown.length)} more`, showMore)),
      hasRuns && h("ul", { class: "foot legend" }, ...legend),
    );
  }

  return () => {
    const { monitors } = state.delivery;
    const { items, isLoaded, isTruncated } = monitors;
    // A monitor that somebody deletes stays while its form is open, so that the form can say so.
    const edited = [...rows.values()].flatMap((row) => (row.isOpen && row.edited) || []);
    const deleted = edited.filter(({ channel }) => !items.some((it) => it.channel === channel));
    const isEmpty = isLoaded && !items.length && !deleted.length;
    if (isEmpty && !wasEmpty && !form) open();
    wasEmpty = isEmpty;
    const trouble = ["down", "warning", "pending", "late"].flatMap((name) => {
      const count = items.filter((monitor) => monitor.state === name).length;
      return count ? `${formatNumber(count)} ${name}` : [];
    });
    const total = `${isTruncated ? "More than " : ""}${pluralize(items.length, "monitor")}`;
    const empty = "No monitors yet.";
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
          items.length + deleted.length > 0 && renderList([...items, ...deleted]),
        ),
      ],
    };
  };
}
