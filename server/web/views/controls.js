// The layout and the form controls that views share. A control reads and writes one field of a
// draft, which is an object that holds the user's input until the form is submitted.

/** @import { Warned } from "../core/warnings.js" */
/** @import { HoursDraft } from "../core/schedules.js" */
/** @import { Child, Props } from "../lib/tree.js" */

import { DAYS, localZone } from "../core/schedules.js";
import { warningText } from "../core/warnings.js";
import { formatInterval } from "../lib/format.js";
import { h, icon } from "../lib/tree.js";
import { describePriority } from "./delivery/descriptions.js";

/** @typedef {[value: string, label: string][]} Options */

const TONE_ICONS = { good: "check", warn: "high", bad: "max" };

/**
 * A row of a form, with its label in the left column.
 * @param {Child} key
 * @param {...Child} content
 */
export const line = (key, ...content) =>
  h(
    "div",
    { class: "line" },
    key && h("span", { class: "key" }, key),
    h("div", { class: "val" }, ...content),
  );

/** @param {...Child} content */
export const inline = (...content) => h("div", { class: "inline" }, ...content);

/** @param {...Child} content */
export const hint = (...content) => h("p", { class: "hint" }, ...content);

/** @param {...Child} content */
export const small = (...content) => h("small", {}, ...content);

/** @param {...Child} content */
export const soft = (...content) => h("span", { class: "soft" }, ...content);

/**
 * @param {{ title: string, note?: Child, controls?: Child[] }} heading
 * @param {...Child} content
 */
export const section = ({ title, note, controls }, ...content) =>
  h(
    "section",
    { "aria-label": title },
    h(
      "div",
      { class: "heading" },
      h("h2", {}, title),
      note && h("p", {}, note),
      controls && h("div", { class: "inline push" }, ...controls),
    ),
    ...content,
  );

/**
 * Text with an icon for success, a warning or an error.
 * @param {keyof typeof TONE_ICONS} tone
 * @param {...Child} text
 */
export const status = (tone, ...text) =>
  h("span", { class: `state ${tone}` }, icon(TONE_ICONS[tone]), h("span", {}, ...text));

/**
 * The warnings of a dry run or of a list, if it has any.
 * @param {Warned} reply
 */
export function renderWarnings(reply) {
  const text = warningText(reply);
  return text && status("warn", h("span", { class: "lines" }, text));
}

/**
 * A warning with its consequence, and the controls that fix the problem.
 * @param {string} title
 * @param {Child} consequence
 * @param {...Child} controls
 */
export const problem = (title, consequence, ...controls) =>
  h(
    "div",
    { class: "problem" },
    icon("high", "", "high"),
    h("p", {}, h("b", {}, title), consequence),
    controls.some(Boolean) && inline(...controls),
  );

/**
 * @param {string} label
 * @param {(event: Event) => unknown} onclick
 * @param {"primary" | "bare" | "danger" | ""} style
 * @param {Props} [props]
 */
export const button = (label, onclick, style = "", props) =>
  h("button", { type: "button", class: `button ${style}`, onclick, ...props }, label);

/**
 * A button that looks like a link.
 * @param {string} label
 * @param {() => unknown} onclick
 */
export const textButton = (label, onclick) =>
  h("button", { type: "button", class: "link-button", onclick }, label);

/**
 * @param {string} name
 * @param {string} title
 * @param {() => unknown} onclick
 * @param {Props} [props]
 */
export const iconButton = (name, title, onclick, props) =>
  h("button", { type: "button", class: "icon-button", title, onclick, ...props }, icon(name));

/**
 * A link that looks like a button.
 * @param {string} label
 * @param {string} href
 */
export const buttonLink = (label, href, style = "") =>
  h("a", { class: `button ${style}`, href }, label);

/** @param {string} label */
export const submitButton = (label, style = "primary") =>
  h("button", { class: `button ${style}` }, label);

/**
 * @param {{ submit: () => unknown, id?: string, className?: string, isBusy?: boolean }} options
 * @param {...Child} content
 */
export function form({ submit, id, className = "form", isBusy }, ...content) {
  /** @param {Event} event */
  const onsubmit = (event) => {
    event.preventDefault();
    return submit();
  };
  return h("form", { class: className, id, "aria-busy": isBusy && "true", onsubmit }, ...content);
}

/**
 * The error of a form. The element exists while it is empty, so that screen readers announce changes.
 * @param {string} text
 */
export const formError = (text) => h("p", { class: "error", role: "alert" }, text);

/**
 * Returns the props of a control that displays and updates `draft[field]`.
 * @template {string} Field
 * @param {Record<NoInfer<Field>, string>} draft
 * @param {Field} field
 * @param {string} [label] The accessible name, for a control without a label element.
 * @returns {Props}
 */
export const bind = (draft, field, label) => ({
  class: "field",
  "aria-label": label,
  value: draft[field],
  oninput: ({ target }) => {
    draft[field] = /** @type {HTMLInputElement} */ (target).value;
  },
});

/**
 * @template {string} Field
 * @param {Record<NoInfer<Field>, string>} draft
 * @param {Field} field
 * @param {string} label
 * @param {Props} [props]
 */
export const input = (draft, field, label, props) =>
  h("input", {
    type: "text",
    autocomplete: "off",
    autocapitalize: "none",
    ...bind(draft, field, label),
    ...props,
  });

/**
 * @template {string} Field
 * @param {Record<NoInfer<Field>, string>} draft
 * @param {Field} field
 * @param {string} label
 * @param {Options} options
 * @param {Props} [props]
 */
export const select = (draft, field, label, options, props) =>
  h(
    "select",
    { ...bind(draft, field, label), ...props },
    ...options.map(([value, text]) => h("option", { value }, text)),
  );

/**
 * Radio buttons side by side.
 * @template {string} Field
 * @param {Record<NoInfer<Field>, string>} draft
 * @param {Field} field
 * @param {string} name
 * @param {Options} options
 * @param {(value: string) => void} [choose] Runs in place of the update of the draft.
 */
export function segments(draft, field, name, options, choose) {
  const choices = options.map(([value, text]) => {
    const onchange = () => {
      if (choose) choose(value);
      else draft[field] = value;
    };
    const checked = draft[field] === value;
    return h("label", {}, h("input", { type: "radio", name, checked, onchange }), text);
  });
  return h("span", { class: "segments", role: "radiogroup", "aria-label": name }, ...choices);
}

/**
 * Returns options whose values are seconds. They include the current value, which may have been set
 * from the command line.
 * @param {number[]} minutes
 * @param {string} current
 * @param {(seconds: number) => string} [describe]
 * @returns {Options}
 */
export const durations = (minutes, current, describe = formatInterval) =>
  [...new Set([...minutes.map((count) => count * 60), Number(current)])]
    .filter(Number.isFinite)
    .sort((a, b) => a - b)
    .map((seconds) => [String(seconds), describe(seconds)]);

/** @param {{ tz: string }} draft */
export function zoneSelect(draft) {
  const zones = new Set([localZone(), "UTC", ...Intl.supportedValuesOf("timeZone"), draft.tz]);
  /** @type {Options} */
  const options = [...zones].map((zone) => [zone, zone.replaceAll("_", " ")]);
  return select(draft, "tz", "Time zone", options, { class: "field zone" });
}

/**
 * The choice of the lowest priority.
 * @param {{ priority: string }} draft
 */
export function priorityLine(draft, levels = ["1", "4", "5"]) {
  const values = [...new Set([...levels, draft.priority])].sort();
  /** @type {Options} */
  const options = values.map((value) => [value, describePriority(Number(value))]);
  return line("Priority", segments(draft, "priority", "Priority", options));
}

/**
 * The choice between all hours and weekly ones.
 * @param {HoursDraft} draft
 * @param {{ outside: string, hasZone?: boolean }} options `outside` says what happens at other times.
 */
export function hoursLine(draft, { outside, hasZone = true }) {
  const mode = segments(draft, "mode", "Hours", [
    ["always", "At all hours"],
    ["weekly", "Weekly hours"],
  ]);
  if (draft.mode === "always") return line("Hours", mode);
  return line("Hours", mode, ...weeklyHours(draft, hasZone), hint(outside));
}

/**
 * The days, times and time zone of weekly hours.
 * @param {HoursDraft} draft
 */
export function weeklyHours(draft, hasZone = true) {
  const days = DAYS.map((day) => {
    const checked = draft.days.includes(day);
    const onchange = () => {
      draft.days = checked ? draft.days.filter((other) => other !== day) : [...draft.days, day];
    };
    return h("label", {}, h("input", { type: "checkbox", checked, onchange }), day);
  });
  const time = { type: "time", required: true };
  return [
    inline(h("span", { class: "segments", role: "group", "aria-label": "Days" }, ...days)),
    inline(
      input(draft, "start", "From", time),
      "to",
      input(draft, "end", "Until", time),
      hasZone && zoneSelect(draft),
    ),
  ];
}

/**
 * A line of text with a button that copies it.
 * @param {string} value
 */
export function copyable(value) {
  /** @param {Event} event */
  const onclick = async ({ currentTarget }) => {
    const source = /** @type {HTMLElement} */ (currentTarget);
    getSelection()?.selectAllChildren(source.previousElementSibling ?? source);
    // The Clipboard API is missing on a hub without HTTPS.
    if (isSecureContext) await navigator.clipboard.writeText(value);
    else if (!document.execCommand("copy")) return;
    source.dataset.copied = "";
  };
  const labels = [h("span", {}, "Copy"), h("span", {}, "Copied")];
  return h(
    "div",
    { class: "copy", key: value },
    h("code", {}, value),
    h("button", { type: "button", class: "button", onclick }, icon("copy"), ...labels),
  );
}

/**
 * A webhook's signing secret.
 * @param {string} secret
 */
export const secretNotice = (secret, of = "the webhook") =>
  h(
    "div",
    {},
    h("p", {}, `Copy the signing secret of ${of} now. It is shown only once.`),
    copyable(secret),
  );

/**
 * Returns a list's error or loading message, or `false` if it is up to date.
 * @param {{ readonly isLoaded: boolean, readonly error?: string }} listing
 */
export function listingNote({ isLoaded, error }) {
  if (error) return status("bad", `${isLoaded ? "Could not refresh" : "Not available"}: ${error}`);
  return !isLoaded && soft("Loading…");
}
