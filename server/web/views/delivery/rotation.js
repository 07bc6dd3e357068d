// The editor of a rotation, with a preview of its shifts.

/** @import { RotationInfo, RotationReply } from "../../core/protocol.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Options } from "../controls.js" */
/** @import { Page } from "./pane.js" */

import { changesToSave } from "../../core/edits.js";
import { displayName } from "../../core/people.js";
import { DAYS, hoursArguments, localZone, parseHours } from "../../core/schedules.js";
import { MONTH_S } from "../../lib/constants.js";
import { capitalize, formatMoment, formatPeriod } from "../../lib/format.js";
import { h } from "../../lib/tree.js";
import {
  button,
  durations,
  hint,
  hoursLine,
  inline,
  input,
  line,
  listingNote,
  renderWarnings,
  section,
  segments,
  select,
  small,
  soft,
  status,
  zoneSelect,
} from "../controls.js";
import { HINTS } from "../hints.js";
import { FieldError, freshness, Query, Task } from "../requests.js";
import { describeMethods, describeShiftLength, monthsOf } from "./descriptions.js";
import { checkName, editorView, nameLine, noticeView } from "./editor.js";
import { offerPeople, Picker, personItem } from "./pickers.js";

const DEFAULT_TIME = "09:00";
const WEEK_S = 7 * 86_400;
const SHIFT_MINUTES = [8, 12, 24, 7 * 24, 14 * 24, 28 * 24].map((hours) => hours * 60);

/**
 * `day` is a day of the week, a date, or empty for hand-overs on any day.
 * @param {DeepReadonly<RotationInfo> | undefined} saved
 */
function createDraft(saved) {
  const from = saved?.from ?? `Mon ${DEFAULT_TIME}`;
  const [, day = "", time = ""] = /^(?:(.+)[ T])?(.+)$/.exec(from) ?? [];
  return {
    name: saved?.name ?? "",
    people: [...(saved?.people ?? [])],
    every: String(saved?.every_s ?? WEEK_S),
    day,
    time,
    tz: saved?.tz ?? localZone(),
    hours: parseHours(saved ?? {}),
    applies: "next",
  };
}

/**
 * Returns the arguments of `rotation set` that state everything in a form.
 * @param {ReturnType<typeof createDraft>} draft
 */
const settingsOf = ({ people, every, day, time, tz, hours }) => ({
  people,
  every: `${every}s`,
  from: [day, time].join(DAYS.includes(day) || !day ? " " : "T").trim(),
  hours: hoursArguments(hours).hours,
  tz,
});

/** @param {DeepReadonly<RotationInfo> | undefined} rotation */
const storedSettings = (rotation) => rotation && settingsOf(createDraft(rotation));

/** @type {Page} */
export function rotationPage({ state, actions }, redraw) {
  const name = state.query.rotation ?? "";
  const picker = new Picker(redraw);
  const task = new Task();
  const deletion = new Task();
  /** @type {Query<RotationReply | null>} */
  const preview = new Query(redraw);
  /** @type {ReturnType<typeof createDraft> | undefined} */
  let loaded;
  /** @type {ReturnType<typeof storedSettings>} */
  let opened;
  /** The day of the hand-over, kept while the length of a shift has none. */
  let lastDay = "Mon";
  /** Until the user sets it, the time of a new rotation's hand-over is the start of its hours. */
  let isTimeSet = Boolean(name);
  const leave = () => actions.navigation.navigate("/?oncall");
  const nameError = () =>
    name ? undefined : checkName(loaded?.name ?? "", state.delivery.rotations.items);

  /**
   * @param {ReturnType<typeof createDraft>} draft
   * @param {boolean} dry_run
   */
  async function set(draft, dry_run) {
    const error = nameError();
    if (error) throw new Error(error);
    if (!draft.people.length) throw new FieldError("people", "Add at least one person.");
    const wanted = settingsOf(draft);
    const current = storedSettings(await actions.oncall.fetchRotation(draft.name));
    return actions.oncall.rotation({
      action: "set",
      name: draft.name,
      ...changesToSave("rotation", { opened, wanted, current }),
      immediately: draft.applies === "now",
      dry_run,
    });
  }

  /** @param {ReturnType<typeof createDraft>} draft */
  function renderFields(draft) {
    const people = picker.render({
      label: "People",
      chosen: draft.people.map((person) => personItem(state, person)),
      offer: () => offerPeople(state),
      onChange(values) {
        draft.people = values;
      },
      isOrdered: true,
    });
    const onchange = () => {
      lastDay = draft.day || lastDay;
      draft.day = Number(draft.every) % WEEK_S ? "" : lastDay;
    };
    /** @param {Event} event */
    const oninput = ({ target }) => {
      draft.time = /** @type {HTMLInputElement} */ (target).value;
      isTimeSet = true;
    };
    const lengths = durations([...SHIFT_MINUTES, MONTH_S / 60], draft.every, describeShiftLength);
    const isMonthly = monthsOf(Number(draft.every)) > 0;
    /** @type {Options} */
    const days = [...new Set([...DAYS, draft.day || "Mon"])].map((day) => [
      day,
      isMonthly && DAYS.includes(day) ? `on the first ${day}` : day,
    ]);
    if (isMonthly) days.unshift(["", "on the 1st"]);
    const applies = segments(draft, "applies", "Applies", [
      ["next", "At the next hand-over"],
      ["now", "At once"],
    ]);
    const remove = () =>
      deletion.ask(
        {
          question: `Delete the rotation ${name}?`,
          consequence: "Its overrides are deleted with it.",
          answer: "Delete",
        },
        () => actions.oncall.rotation({ action: "delete", name }).then(leave),
      );
    return [
      section(
        { title: "Who takes turns" },
        h(
          "div",
          { class: "form" },
          !name && nameLine(draft, nameError()),
          line("People", people, task.render("people"), hint(HINTS.rotation.people)),
        ),
      ),
      section(
        { title: "When" },
        h(
          "div",
          { class: "form" },
          line(
            "Hand-over",
            inline(
              select(draft, "every", "Length of a shift", lengths, { onchange }),
              (draft.day || isMonthly) && select(draft, "day", "Day of the hand-over", days),
              "at",
              input(draft, "time", "Time of the hand-over", {
                type: "time",
                required: true,
                oninput,
              }),
              zoneSelect(draft),
            ),
          ),
          hoursLine(draft.hours, { outside: HINTS.rotation.hours, hasZone: false }),
          name && line("Applies", applies),
        ),
      ),
      name &&
        h(
          "section",
          {},
          line(null, button("Delete this rotation", remove, "bare"), deletion.render()),
        ),
    ];
  }

  /** @param {RotationReply} reply */
  function renderPreview(reply) {
    const { rotation, changes } = reply;
    const shifts = rotation.shifts.map((shift, index) =>
      h(
        "li",
        {},
        h("span", { class: "rung" }, String(index + 1)),
        h(
          "p",
          {},
          h("b", {}, displayName(state, shift.person)),
          shift.override_id !== undefined && soft(" (override)"),
          small(capitalize(formatPeriod(shift))),
          small(
            shift.methods.length
              ? `Reached by ${describeMethods(shift.methods)}`
              : status("warn", "Has no contact method that works"),
          ),
        ),
      ),
    );
    let effect = "The rotation starts at once.";
    if (!changes.length) effect = "Nothing changes.";
    else if (rotation.applies_at) {
      effect = `The edit applies from the next hand-over, ${formatMoment(rotation.applies_at)}.`;
    } else if (name) effect = "The edit applies at once.";
    const warnings = renderWarnings(reply);
    return [
      h("ol", { class: "events turns thread" }, ...shifts),
      h("h3", {}, "When you save"),
      h("p", { class: "soft", role: "status" }, effect),
      warnings && h("p", { class: "outcome" }, warnings),
    ];
  }

  return () => {
    const { rotations } = state.delivery;
    const saved = rotations.items.find((it) => it.name === name);
    if (!rotations.isLoaded) return noticeView(listingNote(rotations));
    if (!state.isAdmin) return noticeView("Only admins can edit rotations.");
    if (name && !saved && !loaded) return noticeView(`There is no rotation named ${name}.`);
    if (!loaded) opened = storedSettings(saved);
    loaded ??= createDraft(saved);
    const draft = loaded;
    if (!isTimeSet)
      draft.time = (draft.hours.mode === "weekly" && draft.hours.start) || DEFAULT_TIME;

    const { value, error } = preview.follow([draft, freshness(state)], async () =>
      draft.name && draft.people.length ? set(draft, true) : null,
    );
    const missing = error
      ? status("warn", `The shifts are unknown. ${error}`)
      : soft("Enter a name and add people to see their shifts.");
    return editorView({
      noun: "rotation",
      name,
      task,
      // The next page offers to use an unused rotation.
      dryRun: () => set(draft, true).then((reply) => (reply.rotation.unused ? {} : reply)),
      save: () => set(draft, false).then(leave),
      unsaved: Boolean(name && value?.changes.length) && "Unsaved changes",
      fields: renderFields(draft),
      preview: [
        h("h2", {}, "The next shifts"),
        ...(value ? renderPreview(value) : [h("p", { class: "outcome" }, missing)]),
      ],
    });
  };
}
