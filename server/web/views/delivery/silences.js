// The form that silences a channel, now, later or every week.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { HoursDraft } from "../../core/schedules.js" */
/** @import { Options } from "../controls.js" */

import { hoursArguments, localZone, parseHours, toLocalInput } from "../../core/schedules.js";
import { MAX_MEMBER_SILENCE_S } from "../../lib/constants.js";
import {
  button,
  durations,
  form,
  inline,
  input,
  line,
  segments,
  select,
  submitButton,
  weeklyHours,
} from "../controls.js";
import { Task } from "../requests.js";
import { channelLine, Picker } from "./pickers.js";

const MINUTES = [30, 60, 120, 240, 480, 1440, 3 * 1440, 7 * 1440];
const MEMBER_MINUTES = MINUTES.filter((minutes) => minutes * 60 <= MAX_MEMBER_SILENCE_S);

export class SilenceForm {
  #state;
  #actions;
  #picker;
  #task = new Task();
  /**
   * @type {Record<"channel" | "start" | "from" | "seconds" | "reason", string> & { hours: HoursDraft }
   *   | null}
   */
  #draft = null;

  /**
   * @param {ViewContext} context
   * @param {() => void} redraw
   */
  constructor({ state, actions }, redraw) {
    this.#state = state;
    this.#actions = actions;
    this.#picker = new Picker(redraw);
  }

  open(channel = "") {
    const from = toLocalInput(Date.now() + 3_600_000);
    const hours = parseHours({ hours: "Sun 02:00-04:00", tz: localZone() });
    this.#draft = { channel, start: "now", from, seconds: "7200", hours, reason: "" };
    this.#task.clear();
    this.#actions.channels.refresh();
  }

  render() {
    const draft = this.#draft;
    if (!draft) return null;
    const close = () => {
      this.#draft = null;
    };
    const submit = () =>
      this.#task.run(async () => {
        const { channel, start, seconds, reason } = draft;
        if (!channel) throw new Error("Choose a channel.");
        const from = start === "later" ? new Date(draft.from).toISOString() : undefined;
        const time =
          start === "weekly" ? hoursArguments(draft.hours) : { from, for: `${seconds}s` };
        await this.#actions.delivery.addSilence({ channel, ...time, reason });
        close();
      });
    const lengths = durations(this.#state.isAdmin ? MINUTES : MEMBER_MINUTES, draft.seconds);
    /** @type {Options} */
    const starts = [
      ["now", "Now"],
      ["later", "Later"],
    ];
    if (this.#state.isAdmin) starts.push(["weekly", "Every week"]);
    const recurs = draft.start === "weekly";
    return form(
      { submit, className: "form nested" },
      channelLine(this.#picker, this.#state, draft),
      line(
        "Starts",
        inline(
          segments(draft, "start", "Starts", starts),
          draft.start === "later" &&
            input(draft, "from", "Start", { type: "datetime-local", required: true }),
          !recurs && "for",
          !recurs && select(draft, "seconds", "Duration", lengths),
        ),
      ),
      recurs && line("Hours", ...weeklyHours(draft.hours)),
      line("Reason", input(draft, "reason", "Reason", { size: 32, placeholder: "Optional" })),
      line(
        null,
        inline(submitButton("Silence"), button("Cancel", close, "bare")),
        this.#task.render(),
      ),
    );
  }
}
