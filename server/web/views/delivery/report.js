// The report on the alerts and pages of a period, by escalation policy.

/** @import { ReadonlyState } from "../../core/app.js" */
/** @import { PolicyReport, ReportReply, ResponseTimes } from "../../core/protocol.js" */
/** @import { Child } from "../../lib/tree.js" */
/** @import { Options } from "../controls.js" */
/** @import { Page } from "./pane.js" */

import { scopeOf } from "../../core/chat-commands.js";
import { channelTitle } from "../../core/names.js";
import { displayName } from "../../core/people.js";
import { toLocalInput } from "../../core/schedules.js";
import {
  formatDate,
  formatInterval,
  formatMonth,
  formatNumber,
  formatShortDate,
  pluralize,
} from "../../lib/format.js";
import { singleLine } from "../../lib/text.js";
import { h } from "../../lib/tree.js";
import {
  form,
  hint,
  input,
  problem,
  renderWarnings,
  select,
  small,
  soft,
  status,
  submitButton,
} from "../controls.js";
import { HINTS } from "../hints.js";
import { Query } from "../requests.js";
import { renderAlertTabs, renderSection } from "./parts.js";

/** How many months before the current one the hub can report on. */
const PAST_MONTHS = 13;
const COUNTING_RULES =
  "A page counts when an alert first reaches a person, and again after it has reopened, got worse " +
  "or been silenced. Reminders do not count. Night is from 22:00 to 08:00 in the person's time zone.";

/** @param {number} monthsAgo */
function startOfMonth(monthsAgo) {
  const now = new Date();
  return new Date(now.getFullYear(), now.getMonth() - monthsAgo);
}

/** @param {string} day Such as `2027-01-31`. Without a time, JavaScript would take it for UTC. */
const noonOf = (day) => `${day}T12:00`;

/** @param {number} seconds Formatted with its two largest units: "1 h 40 min". */
const formatSeconds = (seconds) => formatInterval(seconds).split(" ", 4).join(" ");

/**
 * @param {{ period: string, from: string, to: string }} draft `period` is a month, `dates`, or empty
 *   for the last 30 days.
 * @param {(url: string) => void} navigate
 */
function renderPeriodForm(draft, navigate) {
  /** @type {Options} */
  const periods = [["", "Last 30 days"]];
  for (let monthsAgo = 0; monthsAgo <= PAST_MONTHS; monthsAgo++) {
    const start = startOfMonth(monthsAgo);
    periods.push([toLocalInput(start).slice(0, 7), formatMonth(start)]);
  }
  periods.push(["dates", "Between two dates"]);

  const { period, from, to } = draft;
  const hasDates = period === "dates";
  const parameters = hasDates ? `&from=${from}&to=${to}` : period && `&month=${period}`;
  const [min, max] = [startOfMonth(PAST_MONTHS), new Date()].map((it) =>
    toLocalInput(it).slice(0, 10),
  );
  const props = { type: "date", required: true, min, max };
  return form(
    { submit: () => navigate(`/?alerts&report${parameters}`), className: "inline period" },
    select(draft, "period", "Period", periods),
    hasDates && input(draft, "from", "First day", props),
    hasDates && input(draft, "to", "Last day", props),
    submitButton("Show", ""),
  );
}

/**
 * @param {string} title
 * @param {ResponseTimes | undefined} times
 */
const renderTimes = (title, times) =>
  h(
    "div",
    {},
    h("dt", {}, title),
    h("dd", { class: "lead" }, times ? formatSeconds(times.median_s) : "None"),
    times &&
      h(
        "dd",
        {},
        small(`Mean ${formatSeconds(times.mean_s)}, of ${pluralize(times.count, "alert")}`),
      ),
  );

/** @param {PolicyReport} report */
function renderFigures({ alerts, people, time_to_ack, time_to_resolve }) {
  const pages = people.reduce((sum, person) => sum + person.pages, 0);
  return h(
    "dl",
    { class: "figures" },
    h(
      "div",
      {},
      h("dt", {}, "Alerts"),
      h("dd", { class: "lead" }, formatNumber(alerts)),
      h("dd", {}, small(pluralize(pages, "page"))),
    ),
    renderTimes("Median time to acknowledge", time_to_ack),
    renderTimes("Median time to resolve", time_to_resolve),
  );
}

/** @param {PolicyReport} report */
function renderDays({ alerts_per_day }) {
  const days = Object.entries(alerts_per_day).map(([day, count]) => ({
    date: formatShortDate(noonOf(day)),
    count,
  }));
  const most = Math.max(1, ...days.map(({ count }) => count));
  const worst = days.find(({ count }) => count === most);
  const bars = days.map(({ date, count }) => {
    const title = `${date}: ${pluralize(count, "alert")}`;
    return h(
      "li",
      { title, class: count > 0 && "filled", style: `--share: ${count / most}` },
      h("span", { class: "visually-hidden" }, title),
    );
  });
  return h(
    "figure",
    { class: "per-day" },
    h("figcaption", {}, "Alerts per day ", worst && soft(`(most on ${worst.date})`)),
    h("span", { class: "scale", "aria-hidden": "true" }, soft(formatNumber(most)), soft("0")),
    h("ol", {}, ...bars),
    h(
      "span",
      { class: "dates", "aria-hidden": "true" },
      soft(days[0]?.date),
      soft(days.at(-1)?.date),
    ),
  );
}

/**
 * Renders a table whose rows have a description and two numbers.
 * @param {string} caption
 * @param {Child[]} headings
 * @param {[Child, number, number][]} rows
 */
const renderTable = (caption, headings, rows) =>
  rows.length > 0 &&
  h(
    "table",
    {},
    h("caption", {}, caption),
    h("thead", {}, h("tr", {}, ...headings.map((heading) => h("th", { scope: "col" }, heading)))),
    h(
      "tbody",
      {},
      ...rows.map(([description, ...numbers]) =>
        h(
          "tr",
          {},
          h("td", {}, description),
          ...numbers.map((it) => h("td", {}, formatNumber(it))),
        ),
      ),
    ),
  );

/**
 * @param {ReadonlyState} state
 * @param {PolicyReport} report
 */
function renderPeople(state, { people }) {
  const most = Math.max(1, ...people.map(({ pages }) => pages));
  return renderTable(
    "Pages per person",
    ["Person", h("span", {}, "Pages"), h("span", { class: "night" }, "At night")],
    people.map(({ person, pages, night_pages, tz }) => {
      const style = `--share: ${pages / most}; --night: ${night_pages / most}`;
      const bar = h("p", { class: "bar", style }, displayName(state, person), " ", soft(tz));
      return [bar, pages, night_pages];
    }),
  );
}

/** @param {PolicyReport} report */
const renderNoisiest = ({ noisiest }) =>
  renderTable(
    "Noisiest alerts",
    ["Alert", "Times", "Pages"],
    noisiest.map(({ channel, key, title, alerts, pages }) => [
      h("p", {}, singleLine(title || key), " ", soft(`in ${channelTitle(channel)}`)),
      alerts,
      pages,
    ]),
  );

/**
 * @param {ReadonlyState} state
 * @param {PolicyReport} report
 */
const renderPolicy = (state, report) =>
  renderSection(
    `Policy ${report.policy}`,
    null,
    h(
      "div",
      { class: "report" },
      renderFigures(report),
      renderDays(report),
      renderPeople(state, report),
      renderNoisiest(report),
    ),
  );

/**
 * @param {ReadonlyState} state
 * @param {ReportReply} report
 */
function renderSummary(state, report) {
  const { from, to, tz, policies, truncated } = report;
  const scope = scopeOf(state.delivery.unresolved.isRestricted ?? true);
  const days = [from, to].map((day) => formatDate(noonOf(day))).join(" to ");
  return [
    hint(HINTS.report.period(`${days} (${tz})`)),
    renderWarnings(report),
    truncated && problem("Some policies are missing", "The hub has more than it can list here."),
    !policies.length && h("p", { class: "note" }, `There were no alerts${scope} in this period.`),
  ];
}

/** @type {Page} */
export function reportPage({ state, actions }, redraw) {
  const { month, from, to } = state.query;
  const draft = { period: month ?? (from ? "dates" : ""), from: from ?? "", to: to ?? "" };
  /** @type {Query<ReportReply | null>} */
  let query = new Query(redraw);

  /** @param {string} url */
  function show(url) {
    // The page stays open if the period is the same, and must not keep its figures.
    query = new Query(redraw);
    actions.navigation.navigate(url);
  }

  return () => {
    const { isOnline } = state.connection;
    const { value, error } = query.follow(isOnline, async () =>
      isOnline ? actions.delivery.fetchReport({ month, from, to }) : (query.value ?? null),
    );
    const top = renderSection(
      "Alerts",
      null,
      renderAlertTabs("Report"),
      renderPeriodForm(draft, show),
      ...(value ? renderSummary(state, value) : [error ? status("bad", error) : soft("Loading…")]),
    );
    if (!value?.policies.length) return { content: [top] };

    const command = h("code", {}, "hubbub alerts report --csv");
    const notes = renderSection(
      "Notes",
      null,
      h("p", { class: "note" }, COUNTING_RULES),
      h("p", { class: "note" }, "For a spreadsheet, run ", command),
    );
    return { content: [top, ...value.policies.map((it) => renderPolicy(state, it)), notes] };
  };
}
