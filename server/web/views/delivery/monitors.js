// The list of monitors, and the page of a single one.

/** @import { Monitor } from "../../core/monitors.js" */
/** @import { MonitorInfo } from "../../core/protocol.js" */
/** @import { Page } from "./pane.js" */

import { FAULT_STATES, groupMonitors, isFault } from "../../core/monitor-list.js";
import { monitorUrl } from "../../core/names.js";
import { SPANS, spanOf } from "../../core/uptime.js";
import { formatNumber, pluralize } from "../../lib/format.js";
import { searchForm } from "../../lib/text.js";
import { h } from "../../lib/tree.js";
import { findField } from "../admin/table.js";
import { button, buttonLink, line, listingNote, section, soft } from "../controls.js";
import { HINTS } from "../hints.js";
import { freshness, Query } from "../requests.js";
import { statusPageLink } from "./monitor-facts.js";
import { MonitorForm } from "./monitor-form.js";
import { MonitorRow } from "./monitor-row.js";
import { STATES } from "./monitor-summary.js";
import { renderBarLegend } from "./uptime.js";

/** A longer list gets a field that narrows it down. */
const MAX_UNFILTERED = 40;

/**
 * The tabs that choose the period of the uptimes.
 * @param {Readonly<Record<string, string>>} query
 */
const renderSpans = (query) =>
  [...SPANS].map(([span, label]) => {
    const href = `/?${new URLSearchParams({ ...query, span })}`;
    return h("a", { href, "aria-current": span === spanOf(query) && "true" }, label);
  });

/**
 * Counts the monitors and their faults: "30 monitors: 2 down, 1 late".
 * @param {readonly Monitor[]} monitors
 * @param {boolean} isTruncated
 */
function describeList(monitors, isTruncated) {
  const faults = Map.groupBy(monitors.filter(isFault), ({ state }) => state);
  const counts = FAULT_STATES.flatMap((state) => {
    const count = faults.get(state)?.length;
    return count ? `${formatNumber(count)} ${STATES[state].label.toLowerCase()}` : [];
  });
  const total = `${isTruncated ? "More than " : ""}${pluralize(monitors.length, "monitor")}`;
  return counts.length ? `${total}: ${counts.join(", ")}` : total;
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
      [state.delivery.monitors.items, freshness(state), spanOf(state.query)],
      async () => ({
        monitor: await actions.delivery.fetchMonitor(channel, spanOf(state.query)),
      }),
    );
    const note = line(null, listingNote({ isLoaded: false, error }));
    return {
      tabs: field === undefined ? renderSpans(state.query) : [],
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
  const filter = { text: "" };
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
    filter.text = "";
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
    const text = searchForm(filter.text.trim());
    const groups = groupMonitors(
      items.filter(({ channel }) => searchForm(channel).includes(text)),
      // A row with a form stays in its group, because moving it would take away the focus.
      (monitor) => isFault(rows.get(monitor.channel)?.edited ?? monitor),
    );
    revealAdded(groups.flatMap(({ monitors }) => monitors));
    const sections = groups.map(({ key, title, monitors }) =>
      h(
        "div",
        { class: "monitor-group", key },
        h("h2", { title }, title),
        ...monitors.map((monitor) => rowOf(monitor.channel).render(monitor)),
      ),
    );
    const hasFilter = items.length > MAX_UNFILTERED || filter.text !== "";
    return h(
      "section",
      { class: "monitor-list", "aria-label": "All monitors" },
      hasFilter && line(null, findField(filter, "Find a monitor")),
      h("div", {}, ...sections),
      groups.length ? renderBarLegend() : line(null, soft("No monitor has such a name.")),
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
    const hasStatusPage = items.some(({ spec }) => spec?.public);
    const empty = "No monitors yet.";
    const note = listingNote(monitors) || (isEmpty && soft(empty));
    return {
      tabs: items.length ? renderSpans(state.query) : [],
      topic: isLoaded && describeList(items, isTruncated),
      controls: [
        hasStatusPage && statusPageLink("Status page", "button"),
        !form && button("New monitor", open, "primary"),
      ],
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
