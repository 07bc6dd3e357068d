// The form that adds or edits a monitor, and says whom its alert would page.

/** @import { ReadonlyState, ViewContext } from "../../core/app.js" */
/** @import { MonitorArgs, MonitorInfo, MonitorReply, OncallReply } from "../../core/protocol.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Options } from "../controls.js" */

import { displayName } from "../../core/people.js";
import { localZone, parseSimpleCron, simpleCron } from "../../core/schedules.js";
import { formatInterval, formatList, formatMoment } from "../../lib/format.js";
import { h } from "../../lib/tree.js";
import {
  button,
  durations,
  form,
  hint,
  inline,
  input,
  line,
  segments,
  select,
  status,
  submitButton,
  zoneSelect,
} from "../controls.js";
import { HINTS } from "../hints.js";
import { FieldError, freshness, Query, Task } from "../requests.js";
import { awaitedStep, describeRecipient, PRIORITY_OPTIONS, WEEKDAYS } from "./descriptions.js";

const INTERVAL_MINUTES = [1, 5, 15, 30, 60, 360, 720, 1440, 7 * 1440];
const GRACE_MINUTES = [1, 5, 15, 30, 60, 360, 1440];

/**
 * Whether a name is more likely a web address, with or without its scheme, than a channel or a topic.
 * @param {string} text
 */
const isWebAddress = (text) => /^www\.|^[^/]*[.:][^/]*\/|^[^/]+(\.com|\.org|:\d+)$/i.test(text);

/**
 * Returns the arguments that add a monitor again as it is.
 * @param {DeepReadonly<MonitorInfo>} monitor
 * @returns {MonitorArgs}
 */
export const argumentsOf = ({ channel, kind, every_s, cron, tz, grace_s, priority }) => ({
  channel,
  kind,
  ...(cron ? { cron, tz } : { every: `${every_s}s` }),
  grace: `${grace_s}s`,
  priority: String(priority),
});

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

export class MonitorForm {
  #state;
  #actions;
  #isNew;
  #draft;
  #task = new Task();
  /** @type {Query<OncallReply | null>} */
  #coverage;

  /**
   * @param {ViewContext} context
   * @param {() => void} redraw
   * @param {DeepReadonly<MonitorInfo>} [saved]
   */
  constructor({ state, actions }, redraw, saved) {
    this.#state = state;
    this.#actions = actions;
    this.#isNew = !saved;
    this.#coverage = new Query(redraw);
    const cron = saved?.cron ?? "0 3 * * *";
    const simple = parseSimpleCron(cron);
    let mode = simple?.day ? "weekly" : "daily";
    if (saved?.every_s) mode = "every";
    else if (!simple) mode = "cron";
    this.#draft = {
      channel: saved?.channel ?? "",
      kind: String(saved?.kind ?? "ping"),
      mode,
      every: String(saved?.every_s ?? 3600),
      time: simple?.time ?? "03:00",
      day: simple?.day ?? "1",
      cron,
      tz: saved?.tz ?? localZone(),
      grace: String(saved?.grace_s ?? 3600),
      priority: String(saved?.priority ?? 4),
    };
  }

  /** @param {(reply?: MonitorReply) => void} close */
  render(close) {
    const draft = this.#draft;
    const { mode, priority } = draft;
    const channel = draft.channel.trim();
    const isTopic = draft.kind === "activity" && channel.includes("/");
    const inputs = [
      channel,
      priority,
      isTopic,
      this.#state.delivery.silences.items,
      freshness(this.#state),
    ];
    this.#coverage.follow(inputs, async () =>
      channel && !isTopic && !isWebAddress(channel)
        ? this.#actions.oncall.fetchCoverage(channel, priority)
        : null,
    );

    const name = draft.kind === "ping" ? "Channel" : "Channel or MQTT topic";
    const nameProps = { required: true, size: 28, placeholder: "backups.db", autofocus: true };
    const kinds = segments(draft, "kind", "Kind", [
      ["ping", "Ping"],
      ["activity", "Activity"],
    ]);
    /** @type {Options} */
    const days = WEEKDAYS.map((day, index) => [String(index), day]);
    const graces = durations(
      GRACE_MINUTES,
      draft.grace,
      (it) => `up to ${formatInterval(it)} late`,
    );
    const schedule = inline(
      select(draft, "mode", "Schedule", [
        ["daily", "Daily at"],
        ["weekly", "Weekly on"],
        ["every", "Every"],
        ["cron", "Cron expression"],
      ]),
      mode === "every" &&
        select(draft, "every", "Interval", durations(INTERVAL_MINUTES, draft.every)),
      mode === "weekly" && select(draft, "day", "Day", days),
      ["daily", "weekly"].includes(mode) &&
        input(draft, "time", "Time of day", { type: "time", required: true }),
      mode === "cron" && input(draft, "cron", "Cron expression", { required: true, size: 14 }),
      mode !== "every" && zoneSelect(draft),
      select(draft, "grace", "Grace period", graces),
    );
    return form(
      {
        submit: () => this.#task.run(() => this.#save().then(close)),
        className: this.#isNew ? "form" : "form nested",
      },
      this.#isNew &&
        line(
          "Channel",
          input(draft, "channel", name, nameProps),
          this.#task.render("channel"),
          hint(HINTS.monitor.channel),
        ),
      line(
        "Kind",
        kinds,
        hint(draft.kind === "ping" ? HINTS.monitor.ping : HINTS.monitor.activity),
      ),
      line("Expected", schedule),
      line(
        "Alert",
        select(draft, "priority", "Priority", PRIORITY_OPTIONS),
        hint(renderCoverage(this.#state, this.#coverage)),
      ),
      line(
        null,
        inline(
          submitButton(this.#isNew ? "Add monitor" : "Save"),
          button("Cancel", () => close(), "bare"),
        ),
        this.#task.render(),
      ),
    );
  }

  async #save() {
    const { kind, mode, every, time, day, cron, tz, grace, priority } = this.#draft;
    const channel = this.#draft.channel.trim();
    if (this.#isNew) {
      if (isWebAddress(channel)) throw new FieldError("channel", HINTS.monitor.webAddress);
      // The hub translates an MQTT topic to its channel.
      const isTopic = kind === "activity" && channel.includes("/");
      const matches = isTopic
        ? await this.#actions.delivery.fetchMonitors(channel)
        : this.#state.delivery.monitors.items;
      const taken = matches.find((it) => isTopic || it.channel === channel);
      if (taken)
        throw new FieldError("channel", `The channel ${taken.channel} already has a monitor.`);
    }
    const expression = mode === "cron" ? cron : simpleCron(time, mode === "weekly" ? day : "*");
    const schedule = mode === "every" ? { every: `${every}s` } : { cron: expression, tz };
    return this.#actions.delivery.addMonitor({
      channel,
      kind,
      ...schedule,
      grace: `${grace}s`,
      priority,
    });
  }
}
