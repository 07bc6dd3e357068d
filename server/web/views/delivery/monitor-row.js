// One monitor in the list, and all that it shows when it is unfolded.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { AlertInfo, MonitorInfo, OncallReply, RunInfo } from "../../core/protocol.js" */
/** @import { Monitor } from "../../core/monitors.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */

import { changesToSave } from "../../core/edits.js";
import { hasOpened, isOwner, mayEdit } from "../../core/monitors.js";
import { alertUrl, channelKey, monitorUrl, previewUrl, urlOf } from "../../core/names.js";
import { displayName } from "../../core/people.js";
import { formatPercent, spanOf } from "../../core/uptime.js";
import {
  capitalize,
  formatInterval,
  formatList,
  formatMoment,
  formatNumber,
} from "../../lib/format.js";
import { h, icon } from "../../lib/tree.js";
import { CURL, crontabLine } from "../channels/senders.js";
import { Chart } from "../chart.js";
import { button, buttonLink, copyable, hint, inline, line, soft, textButton } from "../controls.js";
import { HINTS } from "../hints.js";
import { freshness, Query, Task } from "../requests.js";
import { headingOf } from "./alerts.js";
import { renderVerdicts } from "./conditions.js";
import { describePaging } from "./descriptions.js";
import { renderMonitorFacts } from "./monitor-facts.js";
import { MonitorForm } from "./monitor-form.js";
import { renderCoverage } from "./monitor-preview.js";
import { describeState, renderSummary, stateOf } from "./monitor-summary.js";
import { SilenceForm } from "./silences.js";
import { renderBars } from "./uptime.js";

const DEVICES_PER_PAGE = 25;
const OUTPUT_LINES = 6;

/** @type {Record<RunInfo["status"], string>} */
const RUN_LABELS = {
  success: "Succeeded",
  failure: "Failed",
  timeout: "Did not finish",
  missed: "Missed",
  running: "Running",
  excused: "Excused",
};

/**
 * Whether a monitor only awaits reports, so that its runs tell everything about it.
 * @param {Monitor} monitor
 */
const isHeartbeat = ({ conditions, probe, device_count }) =>
  !conditions?.length && !probe && device_count === undefined;

/** @param {RunInfo} run */
function describeDuration({ duration_ms: ms }) {
  if (ms === undefined) return "";
  return `Took ${ms < 1000 ? `${ms} ms` : formatInterval(Math.round(ms / 1000))}`;
}

/** One monitor, which unfolds to its alerts, its chart or devices, its ping URL and its actions. */
export class MonitorRow {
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
  #deviceLimit = DEVICES_PER_PAGE;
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
    /** @param {Event} event */
    const onclick = (event) => {
      event.preventDefault();
      this.isOpen = !this.isOpen;
    };
    return h(
      "details",
      { class: "monitor", key: monitor.channel, open: this.isOpen },
      h("summary", { onclick }, ...renderSummary(monitor)),
      this.isOpen && this.#renderDetails(monitor),
    );
  }

  /** @param {Monitor} monitor */
  #renderDetails(monitor) {
    const { state, actions } = this.#context;
    const inputs = [monitor, freshness(state)];
    const { value: details } = this.#details.follow(inputs, () =>
      actions.delivery.fetchMonitor(monitor.channel, spanOf(state.query)),
    );
    return h(
      "div",
      { class: "form" },
      h("div", { class: "form" }, ...this.#renderAlerts(monitor)),
      h("div", { class: "form" }, ...renderMonitorFacts(monitor, state.delivery.monitors.items)),
      h("div", { class: "form" }, ...this.#renderReadings(details ?? monitor)),
      h("div", { class: "form" }, ...this.#renderPingUrl(monitor)),
      this.#showsRuns && this.#renderRuns(details?.runs ?? []),
      this.#renderActions(monitor),
    );
  }

  /** @param {Monitor} monitor */
  #renderAlerts(monitor) {
    const { state, actions } = this.#context;
    const { channel, priority, device_count, held_by } = monitor;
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
    if (!listed.length && held_by) {
      const cause = h("a", { href: monitorUrl(held_by) }, held_by);
      return [line("Alert", h("p", {}, "Held by ", cause, `. ${HINTS.monitor.held}`))];
    }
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
      const { channel, pattern, uptime } = device;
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
          device.state !== "up" && soft(describeState(device)),
        ),
        uptime && renderBars(uptime),
        h("span", { class: "percent" }, formatPercent(uptime)),
        pattern && action("Forget", channel, () => actions.delivery.forgetDevice(channel)),
        action("Exclude", channel, setExcluded([...exclude, channel])),
      );
    });
    const excluded = exclude.map((name) => {
      const include = setExcluded(exclude.filter((other) => other !== name));
      return h("li", { key: name }, h("p", {}, name), action("Include", name, include));
    });
    const showMore = () => {
      this.#deviceLimit += 4 * DEVICES_PER_PAGE;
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
