// The form that silences a channel, now or later.

/** @import { ViewContext } from "../../core/app.js" */

import { toLocalInput } from "../../core/schedules.js";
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
} from "../controls.js";
import { Task } from "../requests.js";
import { channelLine, Picker } from "./pickers.js";

const MINUTES = [30, 60, 120, 240, 480, 1440];
/** Only admins may silence for longer than a day. */
const ADMIN_MINUTES = [...MINUTES, 3 * 1440, 7 * 1440];

export class SilenceForm {
  #state;
  #actions;
  #picker;
  #task = new Task();
  /** @type {Record<"channel" | "start" | "from" | "seconds" | "reason", string> | null} */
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
    this.#draft = { channel, start: "now", from, seconds: "7200", reason: "" };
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
        const from = start === "now" ? undefined : new Date(draft.from).toISOString();
        await this.#actions.delivery.addSilence({ channel, from, for: `${seconds}s`, reason });
        close();
      });
    const lengths = durations(this.#state.isAdmin ? ADMIN_MINUTES : MINUTES, draft.seconds);
    return form(
      { submit, className: "form nested" },
      channelLine(this.#picker, this.#state, draft),
      line(
        "Starts",
        inline(
          segments(draft, "start", "Starts", [
            ["now", "Now"],
            ["later", "Later"],
          ]),
          draft.start === "later" &&
            input(draft, "from", "Start", { type: "datetime-local", required: true }),
          "for",
          select(draft, "seconds", "Duration", lengths),
        ),
      ),
      line("Reason", input(draft, "reason", "Reason", { size: 32, placeholder: "Optional" })),
      line(
        null,
        inline(submitButton("Silence"), button("Cancel", close, "bare")),
        this.#task.render(),
      ),
    );
  }
}
