// What a monitor would make of the latest readings, and whom its alert would page.

/** @import { ReadonlyState } from "../../core/app.js" */
/** @import { MonitorInfo, MonitorReply, OncallReply } from "../../core/protocol.js" */
/** @import { Query } from "../requests.js" */

import { tallyDevices, toneOfFaults } from "../../core/monitors.js";
import { displayName } from "../../core/people.js";
import { fieldsOf } from "../../core/readings.js";
import { formatList, formatMoment, formatNumber, pluralize } from "../../lib/format.js";
import { singleLine } from "../../lib/text.js";
import { h } from "../../lib/tree.js";
import { renderWarnings, soft, status } from "../controls.js";
import { renderVerdicts } from "./conditions.js";
import { awaitedStep, describeRecipient } from "./descriptions.js";

const NO_VALUE = " (no usable value)";
const MAX_ANSWERS_LENGTH = 1000;

/**
 * Says what the hub would make of a check, of a device's latest reading, or of a group's devices.
 * @param {MonitorReply} reply That of a dry run.
 */
export function renderPreview(reply) {
  const { monitor, reading } = reply;
  let verdict = h("div", {}, soft("There is no reading to judge yet."));
  if (monitor.device_count) verdict = renderDevices(monitor);
  else if (reading && monitor.probe) verdict = renderCheck(monitor, fieldsOf(reading.data));
  else if (reading) verdict = renderReading(monitor, reading.at);
  return h("div", {}, verdict, h("p", {}, renderWarnings(reply)));
}

/**
 * @param {MonitorInfo} monitor
 * @param {string} at The time of the reading.
 */
function renderReading(monitor, at) {
  const outcomes = { bad: "would open an alert", warn: "would warn", good: "would open no alert" };
  const tone = toneOfFaults(monitor);
  const outcome = tone ? outcomes[tone] : "cannot be judged";
  return h(
    "div",
    {},
    h("p", {}, `The latest reading, from ${formatMoment(at)}, ${outcome}.`),
    renderVerdicts(monitor, NO_VALUE),
  );
}

/**
 * @param {MonitorInfo} monitor
 * @param {Map<string, string>} fields
 */
function renderCheck(monitor, fields) {
  const answers = [...fields].flatMap(([field, text]) =>
    field.startsWith("answers.") ? text : [],
  );
  const summary =
    fields.get("ok") === "true"
      ? status(
          "good",
          "It answered",
          fields.has("status") && ` with status ${fields.get("status")}`,
          ` in ${fields.get("ms")} ms.`,
          fields.has("cert_days") && ` Its certificate has ${fields.get("cert_days")} days left.`,
        )
      : status("bad", `The check failed. ${fields.get("error") ?? ""}`);
  return h(
    "div",
    {},
    h("p", {}, summary),
    answers.length > 0 &&
      h("p", {}, `Answers: ${singleLine(answers.join(", "), MAX_ANSWERS_LENGTH)}`),
    fields.get("ok") === "true" && renderVerdicts(monitor, NO_VALUE),
  );
}

/** @param {MonitorInfo} monitor The monitor of a pattern. */
function renderDevices(monitor) {
  const { devices = [], device_count = 0 } = monitor;
  const outcomes = { bad: "would alert", warn: "would warn", unknown: "cannot be judged" };
  const counts = tallyDevices(monitor).map(
    ({ tone, count, isPartial }) =>
      `${isPartial ? "at least " : ""}${formatNumber(count)} ${outcomes[tone]}`,
  );
  const rows = devices.map((device) => {
    const tone = toneOfFaults(device);
    const text = `${device.channel}: ${device.problem ?? "No usable value"}`;
    return h("li", {}, tone === "bad" || tone === "warn" ? status(tone, text) : soft(text));
  });
  const summary = `Of ${pluralize(device_count, "device")}, ${formatList(counts) || "none would alert"}.`;
  return h(
    "div",
    {},
    h("p", {}, counts.length ? summary : status("good", summary)),
    h("ul", { class: "verdicts" }, ...rows),
  );
}

/**
 * Says whom an alert would page.
 * @param {ReadonlyState} state
 * @param {Query<OncallReply | null>} query
 */
export function renderCoverage(state, { value, error }) {
  if (error) return status("warn", `Coverage is unknown. ${error}`);
  if (!value) return null;
  const [policy] = value.policies;
  if (!policy) return status("warn", "No policy covers this priority, so it would page nobody.");

  const reached = policy.steps
    .map(({ recipients }) => recipients.filter(({ obstacle }) => !obstacle))
    .find((recipients) => recipients.length);
  const follows = [
    "Follows the policy ",
    h("a", { href: "/?oncall" }, policy.name),
    ", which would ",
  ];
  const end = awaitedStep(policy.steps)?.waits_until;
  if (end) return status("warn", ...follows, `wait for quiet hours to end, ${formatMoment(end)}.`);
  if (!reached) return status("warn", ...follows, "now page nobody.");
  const names = reached.map((it) =>
    it.person ? displayName(state, it.person) : describeRecipient(state, it),
  );
  const text = [...follows, `now page ${formatList(names)}.`];
  if (!value.silenced_until) return h("span", {}, ...text);
  return status("warn", `Silenced until ${formatMoment(value.silenced_until)}. `, ...text);
}
