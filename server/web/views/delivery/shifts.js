// The timeline of the rotations, their overrides and calendar feed, and the form that takes a shift.

/** @import { ReadonlyState, ViewContext } from "../../core/app.js" */
/** @import { RotationInfo, RotationReply, ShiftInfo } from "../../core/protocol.js" */
/** @import { Child } from "../../lib/tree.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Options } from "../controls.js" */

import { rotationUrl } from "../../core/names.js";
import { displayName, isOwnAccount } from "../../core/people.js";
import {
  addDays,
  DAY_MS,
  DAYS,
  startOfWeek,
  toLocalInput,
  wallClock,
} from "../../core/schedules.js";
import { warningText } from "../../core/warnings.js";
import { formatDays, formatMoment, formatPeriod } from "../../lib/format.js";
import { classNames, h, icon } from "../../lib/tree.js";
import {
  button,
  buttonLink,
  copyable,
  form,
  hint,
  iconButton,
  inline,
  input,
  line,
  listingNote,
  section,
  segments,
  select,
  small,
  soft,
  status,
  submitButton,
  textButton,
} from "../controls.js";
import { HINTS } from "../hints.js";
import { freshness, Query, Task } from "../requests.js";
import { describeShiftLength, obstaclePredicate, rotationOf } from "./descriptions.js";

/** @typedef {DeepReadonly<RotationInfo>} Rotation */
/** @typedef {DeepReadonly<ShiftInfo>} Shift */
/** @typedef {{ rotation: Rotation, shift: Shift }} Choice */

const SHOWN_DAYS = 14;
/** A shift with fewer days on the timeline has room only for a first name. */
const MIN_LABELED_DAYS = 1.6;

/**
 * @param {ReadonlyState} state
 * @param {Rotation} rotation
 */
export const mayOverride = (state, { people }) =>
  state.isAdmin || people.some((name) => isOwnAccount(state, name));

/**
 * Returns why the person on a shift cannot be paged, such as "has no contact method".
 * @param {ReadonlyState} state
 * @param {string} rotation
 * @param {Shift} shift
 * @param {"now" | "during-shift"} when
 */
export function troubleOf({ delivery }, rotation, { person, methods, start, end }, when) {
  if (Date.parse(end) <= Date.now()) return undefined;
  const found = delivery.problems.items.find((it) => {
    if (it.person !== person || rotationOf(it.recipient) !== rotation) return false;
    if (when === "now") return !it.from;
    // The times are those of the first occurrence. Other obstacles return with each shift.
    if (it.obstacle !== "quiet-hours") return true;
    const startsBeforeEnd = !it.from || Date.parse(it.from) < Date.parse(end);
    return startsBeforeEnd && (!it.until || Date.parse(it.until) > Date.parse(start));
  });
  if (found) return obstaclePredicate(found);
  return methods.length ? undefined : "has no contact method that works";
}

/** @param {Rotation["overrides"][number]} override */
const describePeriod = (override) =>
  formatPeriod(override) + (override.keeps_hours ? ", during the rotation's hours" : "");

/** @param {Choice} choice */
const keyOf = ({ rotation, shift }) => `${rotation.name} ${shift.end}`;

/** The form that puts somebody on call for a shift, or for a part of it. */
export class ShiftForm {
  #state;
  #oncall;
  #task = new Task();
  /** @type {Query<RotationReply>} */
  #preview;
  /** @type {Choice[]} The shifts as they were when the form opened. */
  #choices = [];
  #draft = { key: "", person: "", extent: "whole", from: "", until: "", hours: "" };
  #openCount = 0;

  /**
   * @param {ViewContext} context
   * @param {() => void} redraw
   */
  constructor({ state, actions }, redraw) {
    this.#state = state;
    this.#oncall = actions.oncall;
    this.#preview = new Query(redraw);
  }

  get isOpen() {
    return this.#choices.length > 0;
  }

  /**
   * @param {Rotation} [rotation]
   * @param {Shift} [shift] By default, the first one that is somebody else's.
   */
  open(rotation, shift) {
    const state = this.#state;
    const upcoming = state.delivery.rotations.items
      .filter((it) => mayOverride(state, it))
      .flatMap((it) => it.shifts.map((entry) => ({ rotation: it, shift: entry })));
    const others = upcoming.find((it) => !isOwnAccount(state, it.shift.person));
    const chosen = rotation && shift ? { rotation, shift } : (others ?? upcoming[0]);
    if (!chosen) return;

    this.#choices = [...new Map([...upcoming, chosen].map((it) => [keyOf(it), it])).values()];
    const candidates = [state.user.account ?? [], ...chosen.rotation.people].flat();
    const person = candidates.find((name) => name !== chosen.shift.person) ?? chosen.shift.person;
    this.#draft = { key: keyOf(chosen), person, extent: "whole", from: "", until: "", hours: "" };
    this.#openCount++;
    this.#task.clear();
  }

  render() {
    const state = this.#state;
    const draft = this.#draft;
    const choice = this.#choices.find((it) => keyOf(it) === draft.key);
    if (!choice) return null;
    const { rotation, shift } = choice;
    if (draft.extent === "turn" && !rotation.hours) draft.extent = "whole";
    if (draft.extent !== "part") {
      draft.from = toLocalInput(Math.max(Date.parse(shift.start), Date.now()));
      draft.until = toLocalInput(shift.end);
    }

    /** @type {Options} */
    const shifts = this.#choices.map((it) => [
      keyOf(it),
      `${it.rotation.name}: ${displayName(state, it.shift.person)}, ${formatPeriod(it.shift)}`,
    ]);
    const names = [...state.people.values()].filter(({ bot }) => !bot).map(({ name }) => name);
    /** @type {Options} */
    const people = [...new Set([...rotation.people, ...names, draft.person])].map((name) => [
      name,
      displayName(state, name) + (isOwnAccount(state, name) ? " (you)" : ""),
    ]);
    /** @type {Options} Weekly hours divide a turn into several shifts. */
    const turn = rotation.hours ? [["turn", "Until the hand-over"]] : [];
    const extents = segments(draft, "extent", "Time", [
      ["whole", "Whole shift"],
      ...turn,
      ["part", "Part of it"],
    ]);
    const hours = segments(draft, "hours", "Hours", [
      ["", "The rotation's hours"],
      ["off", "All hours"],
    ]);
    const time = { type: "datetime-local", required: true };
    const part = [input(draft, "from", "From", time), "to", input(draft, "until", "Until", time)];
    const close = () => {
      this.#choices = [];
    };
    const submit = () =>
      this.#task.runUnlessWarned(
        { question: "Add the override?", answer: "Add anyway", refusal: "Keep editing" },
        () => this.#override(choice, true),
        () => this.#override(choice, false).then(close),
      );

    const heading = {
      title: "Take a shift",
      note: HINTS.rotation.override,
    };
    const fields = form(
      { submit },
      line(
        "Shift",
        inline(
          select(draft, "key", "Shift", shifts, { autofocus: true }),
          "taken by",
          select(draft, "person", "Taken by", people),
        ),
      ),
      line(
        "Time",
        inline(
          extents,
          draft.extent === "whole" && soft(formatPeriod(shift)),
          ...(draft.extent === "part" ? part : []),
        ),
      ),
      rotation.hours && draft.extent !== "whole" && line("Hours", hours),
      line(
        null,
        inline(
          submitButton(
            isOwnAccount(state, draft.person) ? "Take this shift" : "Hand over this shift",
          ),
          button("Cancel", close, "bare"),
          h("span", { class: "lines", role: "status" }, this.#renderPreview(choice)),
        ),
        this.#task.render(),
      ),
    );
    return h("div", { class: "opened", key: this.#openCount }, section(heading, fields));
  }

  /** @param {Choice} choice */
  #renderPreview(choice) {
    const inputs = [this.#draft, freshness(this.#state)];
    const { value, error } = this.#preview.follow(inputs, () => this.#override(choice, true));
    if (error) return status("warn", `Coverage is unknown. ${error}`);
    if (!value) return null;
    const added = value.changes.length ? value.rotation.overrides.at(-1) : undefined;
    if (!added) return soft("This changes nothing.");
    const name = displayName(this.#state, added.person);
    const text = `${name} will be on call from ${describePeriod(added)}`;
    if (value.warnings?.length) return status("warn", `${text}.\n${warningText(value)}`);
    const methods = value.rotation.shifts.find((it) => it.person === added.person)?.methods;
    if (!methods) return soft(`${text}.`);
    return methods.length
      ? status("good", `${text}.`)
      : status("warn", `${text}, but has no contact method that works.`);
  }

  /**
   * @param {Choice} choice
   * @param {boolean} isDryRun
   */
  async #override({ rotation, shift }, isDryRun) {
    const { person, extent, from, until, hours } = this.#draft;
    const end = Date.parse(extent === "part" ? until : shift.end);
    const seconds = Math.ceil((end - Date.parse(extent === "part" ? from : shift.start)) / 1000);
    if (!(seconds > 0)) throw new Error("Choose an end that is later than the start.");
    const reply = await this.#oncall.rotation({
      action: "override",
      name: rotation.name,
      people: [person],
      from: new Date(end - seconds * 1000).toISOString(),
      for: extent === "turn" ? undefined : `${seconds}s`,
      hours: hours || undefined,
      dry_run: isDryRun,
    });
    // The first change is the override itself. The others are its side effects.
    const code = /** @type {const} */ ("side-effect");
    const effects = reply.changes.slice(1).map((message) => ({ code, message }));
    return { ...reply, warnings: [...effects, ...(reply.warnings ?? [])] };
  }
}

/** The section with two weeks of shifts. */
export class ShiftTimeline {
  #state;
  #oncall;
  #shiftForm;
  /** @type {Query<{ rotations: RotationInfo[], truncated?: boolean, start: Date }>} */
  #shifts;
  #weekOffset = 0;
  #task = new Task();
  #calendar = { url: "", filter: "" };

  /**
   * @param {ViewContext} context
   * @param {() => void} redraw
   * @param {ShiftForm} shiftForm
   */
  constructor({ state, actions }, redraw, shiftForm) {
    this.#state = state;
    this.#oncall = actions.oncall;
    this.#shiftForm = shiftForm;
    this.#shifts = new Query(redraw);
  }

  render() {
    const { delivery, isAdmin, user } = this.#state;
    const title = "Rotations";
    const add = isAdmin && buttonLink("New rotation", rotationUrl());
    const note = listingNote(delivery.rotations);
    if (note || !delivery.rotations.items.length) {
      const text = "No rotations yet. In a rotation, people take turns being on call.";
      return section({ title, controls: [add] }, h("p", { class: "foot" }, note || text));
    }

    const wanted = addDays(startOfWeek(new Date()), this.#weekOffset * 7);
    const { value, error } = this.#shifts.follow([wanted, delivery.rotations.items], async () => ({
      // One more day makes up for a change of the clocks in only one of the two zones.
      ...(await this.#oncall.fetchShifts(wanted, SHOWN_DAYS + 1)),
      start: wanted,
    }));
    const start = value?.start ?? wanted;
    /** @param {number} offset */
    const show = (offset) => () => {
      this.#weekOffset = offset;
    };
    const controls = [
      iconButton("back", "Earlier", show(this.#weekOffset - 1)),
      button("Today", show(0), "bare"),
      iconButton("forward", "Later", show(this.#weekOffset + 1)),
      add,
    ];
    const subscribe = () =>
      this.#task.run(async () => {
        this.#calendar.url = await this.#oncall.createCalendar();
      });
    const legend = h(
      "ul",
      { class: "foot legend" },
      h("li", {}, h("span", { class: "swatch current" }), "On call now"),
      h("li", {}, icon("swap"), "Override"),
      h("li", {}, h("span", { class: "swatch uncovered" }), "Not reachable"),
      delivery.rotations.items.some((it) => mayOverride(this.#state, it)) &&
        h("li", {}, "Choose a shift to take it."),
      user.account &&
        h("li", { class: "push" }, textButton("Subscribe in your calendar", subscribe)),
    );
    const style = `--now: ${position(start, Date.now())}`;
    return section(
      { title, note: formatDays(start, addDays(start, SHOWN_DAYS - 1)), controls },
      h(
        "div",
        { class: "weeks", style, tabindex: 0, role: "group", "aria-label": "Shifts of two weeks" },
        line(null, renderDays(start, true)),
        ...(value?.rotations ?? []).map((rotation) => this.#renderTrack(rotation, start)),
      ),
      error && line(null, status("bad", `The shifts are unknown. ${error}`)),
      value?.truncated && line(null, status("warn", "The hub has more shifts than it can list.")),
      legend,
      h("div", { class: "form" }, this.#renderCalendar(), ...this.#renderOverrides()),
      line(null, this.#task.render()),
    );
  }

  /**
   * @param {Rotation} rotation
   * @param {Date} start
   */
  #renderTrack(rotation, start) {
    const { name, every_s, applies_at, unused } = rotation;
    const edit = { href: rotationUrl(name), "aria-label": `Edit rotation ${name}` };
    const link = this.#state.isAdmin ? [" · ", h("a", edit, "Edit")] : [];
    const pending = applies_at && small(`Changes ${formatMoment(applies_at)}`);
    return h(
      "div",
      { class: "line" },
      h(
        "h3",
        { class: "key" },
        name,
        small(describeShiftLength(every_s), ...link),
        pending,
        unused && small(status("warn", "Unused")),
      ),
      h(
        "div",
        {
          class: classNames(
            "val track",
            this.#weekOffset >= -1 && this.#weekOffset <= 0 && "today",
          ),
        },
        renderDays(start, false),
        ...rotation.shifts.map((shift) => this.#renderShift(rotation, shift, start)),
      ),
    );
  }

  /**
   * @param {Rotation} rotation
   * @param {Shift} shift
   * @param {Date} start
   */
  #renderShift(rotation, shift, start) {
    const state = this.#state;
    const from = Math.max(0, position(start, shift.start));
    const to = Math.min(1, position(start, shift.end));
    if (to <= from) return null;

    const isOver = Date.parse(shift.end) <= Date.now();
    const isCurrent = !rotation.unused && !isOver && Date.parse(shift.start) <= Date.now();
    const isOwn = isOwnAccount(state, shift.person);
    const isOverride = shift.override_id !== undefined;
    const isShort = (to - from) * SHOWN_DAYS < MIN_LABELED_DAYS;
    const trouble = troubleOf(state, rotation.name, shift, "during-shift");
    const name = isOwn ? "You" : displayName(state, shift.person);

    let detail = `from ${formatMoment(shift.start)}`;
    if (trouble) detail = trouble;
    else if (shift.replaces)
      detail = `override for ${displayName(state, shift.replaces).split(" ")[0]}`;
    else if (isCurrent || isOver) detail = `until ${formatMoment(shift.end)}`;
    const sign = trouble ? icon("high", "", "high") : isOverride && icon("swap");
    /** @type {Child[]} */
    const label = isShort
      ? [name.split(" ")[0]]
      : [h("span", { class: "state" }, sign, name), small(detail)];

    const title = `${name}, ${formatPeriod(shift)}${trouble ? `: ${trouble}` : ""}`;
    label.push(h("span", { class: "visually-hidden" }, ` ${rotation.name}: ${title}`));
    const mayTake = !isOver && mayOverride(state, rotation);
    const props = {
      class: classNames(
        "shift",
        isShort && "short",
        isCurrent && "current",
        isOwn && "mine",
        isOverride && "override",
        trouble && "uncovered",
      ),
      style: `--from: ${from}; --to: ${to}`,
      title,
    };
    return mayTake
      ? h("button", { ...props, onclick: () => this.#shiftForm.open(rotation, shift) }, ...label)
      : h("span", props, ...label);
  }

  #renderOverrides() {
    const state = this.#state;
    return state.delivery.rotations.items.flatMap((rotation) =>
      rotation.overrides.map((override) => {
        /** @param {boolean} dry_run */
        const request = (dry_run) =>
          this.#oncall.rotation({
            action: "cancel",
            name: rotation.name,
            people: [String(override.id)],
            dry_run,
          });
        const name = displayName(state, override.person);
        const cancel = () =>
          this.#task.runUnlessWarned(
            { question: `Cancel the override by ${name}?`, answer: "Cancel the override" },
            () => request(true),
            async () => void (await request(false)),
          );
        const text = `${name} covers ${rotation.name} from ${describePeriod(override)}.`;
        const row = line(
          null,
          inline(
            h("span", { class: "state soft" }, icon("swap"), text),
            mayOverride(state, rotation) && textButton("Cancel override", cancel),
          ),
        );
        return h("div", { key: `${rotation.name} ${override.id}` }, row);
      }),
    );
  }

  #renderCalendar() {
    const calendar = this.#calendar;
    if (!calendar.url) return null;
    const { user, delivery } = this.#state;
    /** @type {Options} */
    const rotations = delivery.rotations.items.map(({ name }) => [`?rotation=${name}`, name]);
    const filter = select(calendar, "filter", "Shifts in the calendar", [
      ["", "All shifts"],
      [`?person=${encodeURIComponent(user.account ?? "")}`, "Only my shifts"],
      ...rotations,
    ]);
    const revoke = () =>
      this.#task.run(async () => {
        await this.#oncall.revokeCalendar();
        calendar.url = "";
        return status("good", "The URL no longer works.");
      });
    return line(
      "Calendar",
      inline(filter, button("Delete the URL", revoke, "bare")),
      copyable(calendar.url + calendar.filter),
      hint(HINTS.rotation.calendar),
    );
  }
}

/**
 * Returns the place of a time on the timeline, which spans 0 to 1.
 * @param {Date} start
 * @param {string | number} timestamp
 */
const position = (start, timestamp) =>
  (wallClock(timestamp) - wallClock(start)) / (SHOWN_DAYS * DAY_MS);

/**
 * @param {Date} start A Monday.
 * @param {boolean} hasLabels
 */
function renderDays(start, hasLabels) {
  const days = Array.from({ length: SHOWN_DAYS }, (_, index) => {
    const date = addDays(start, index);
    const isToday = date.toDateString() === new Date().toDateString();
    const props = { class: index % 7 >= 5 && "weekend", "aria-current": isToday && "date" };
    return h("li", props, hasLabels && `${DAYS[index % 7]} ${date.getDate()}`);
  });
  return h("ol", { class: "days", "aria-hidden": !hasLabels && "true" }, ...days);
}
