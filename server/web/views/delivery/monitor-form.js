// The form that adds or edits a monitor, and says whom its alert would page.

/** @import { ReadonlyState, ViewContext } from "../../core/app.js" */
/** @import { Monitor } from "../../core/monitors.js" */
/** @import { MonitorArgs, MonitorReply, OncallReply } from "../../core/protocol.js" */
/** @import { Options } from "../controls.js" */
/** @import { ConditionDraft } from "./conditions.js" */

import { changesToSave } from "../../core/edits.js";
import {
  channelForAddress,
  channelOfTopic,
  formatCondition,
  groupsOf,
  ownConditions,
  PROBE_FIELDS,
  withScheme,
} from "../../core/monitors.js";
import { kindOf } from "../../core/names.js";
import { displayName } from "../../core/people.js";
import { fieldsOf, latestValues, mainField } from "../../core/readings.js";
import { localZone, parseSimpleCron, simpleCron } from "../../core/schedules.js";
import { MAX_CONDITIONS } from "../../lib/constants.js";
import { formatInterval, formatList, formatMoment, pluralize } from "../../lib/format.js";
import { h } from "../../lib/tree.js";
import {
  bind,
  button,
  durations,
  form,
  hint,
  inline,
  input,
  line,
  renderWarnings,
  segments,
  select,
  soft,
  status,
  submitButton,
  zoneSelect,
} from "../controls.js";
import { HINTS } from "../hints.js";
import { FieldError, freshness, Query, Task } from "../requests.js";
import { conditionRow, lacksNumber, renderVerdicts, suggestCondition } from "./conditions.js";
import { awaitedStep, describeRecipient, PRIORITY_OPTIONS, WEEKDAYS } from "./descriptions.js";
import { Picker } from "./pickers.js";

/** @typedef {"job" | "device" | "group" | "address"} Subject */

/** @type {[Subject, string][]} */
const SUBJECTS = [
  ["job", "A job"],
  ["device", "A device"],
  ["group", "A group"],
  ["address", "An address"],
];
const INTERVAL_MINUTES = [1, 5, 10, 15, 30, 60, 360, 720, 1440, 7 * 1440];
const CHECK_MINUTES = [0.5, 1, 5, 15, 60, 1440];
const GRACE_MINUTES = [1, 5, 15, 30, 60, 360, 1440];
const DELAY_MINUTES = [0, 1, 2, 5, 10, 20, 30, 60, 360, 1440];
/** How many of the latest messages the fields are taken from. */
const SAMPLE_SIZE = 200;
/** The pause in typing after which the verdict is requested. The hub limits the rate of dry runs. */
const VERDICT_DELAY_MS = 400;

/**
 * Whether a name is more likely a web address, with or without its scheme, than a channel or a topic.
 * @param {string} text
 */
const isWebAddress = (text) => /^www\.|^[^/]*[.:][^/]*\/|^[^/]+(\.com|\.org|:\d+)$/i.test(text);

/**
 * @param {Monitor} monitor
 * @returns {Subject}
 */
function subjectOf({ channel, kind, probe }) {
  if (probe) return "address";
  if (kindOf(channel) === "pattern") return "group";
  return kind === "ping" ? "job" : "device";
}

/**
 * Returns the part of the draft that says when something is expected, and how long it may fail.
 * @param {Subject} subject
 * @param {Monitor} [saved]
 */
function timingOf(subject, saved) {
  const own = saved?.inherits_schedule ? undefined : saved;
  const cron = own?.cron ?? "0 3 * * *";
  const simple = parseSimpleCron(cron);
  let mode = simple?.day ? "weekly" : "daily";
  if (own?.every_s) mode = "every";
  else if (!simple) mode = "cron";
  else if (subject !== "job" && !own?.cron) mode = "never";
  const isProbe = subject === "address";
  return {
    mode,
    every: String(own?.every_s ?? (isProbe ? 60 : 3600)),
    time: simple?.time ?? "03:00",
    day: simple?.day ?? "1",
    cron,
    tz: own?.tz ?? localZone(),
    grace: String(own && mode !== "never" ? own.grace_s : 3600),
    delay: String(saved?.for_s ?? (isProbe && !saved ? 120 : 0)),
  };
}

/**
 * Says what the hub would make of the latest reading, or of a check.
 * @param {MonitorReply} reply
 */
function renderVerdict(reply) {
  return h("div", {}, renderReading(reply), h("p", {}, renderWarnings(reply)));
}

/** @param {MonitorReply} reply */
function renderReading({ monitor, reading, warnings = [] }) {
  if (!reading) return soft("There is no reading to judge yet.");
  const fields = fieldsOf(reading.data);
  if (monitor.probe && fields.get("ok") !== "true") {
    return status("bad", `The check failed. ${fields.get("error") ?? ""}`);
  }
  const faults = monitor.conditions?.filter(({ holds }) => holds === false) ?? [];
  let outcome = faults.every((it) => it.is_warning) ? "would warn" : "would open an alert";
  if (!faults.length) outcome = "would open no alert";
  if (warnings.some(({ code }) => code === "no-effect")) outcome = "does not count";
  if (monitor.conditions?.every(({ holds }) => holds === undefined)) outcome = "cannot be judged";
  const source = reading.channel === monitor.channel ? "" : ` of ${reading.channel}`;
  const details = [
    fields.has("status") && ` with status ${fields.get("status")}`,
    ` in ${fields.get("ms")} ms.`,
    fields.has("cert_days") && ` Its certificate has ${fields.get("cert_days")} days left.`,
  ];
  const summary = monitor.probe
    ? status("good", "It answered", ...details)
    : `The latest reading${source}, from ${formatMoment(reading.at)}, ${outcome}.`;
  return h(
    "div",
    {},
    h("p", {}, summary),
    renderVerdicts(monitor, " (no such value in this reading)"),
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

export class MonitorForm {
  #state;
  #actions;
  #saved;
  /** @type {MonitorArgs | undefined} The arguments that the form of a saved monitor starts with. */
  #opened;
  #draft;
  /** @type {ConditionDraft[]} */
  #conditions;
  /** @type {{ field?: string } | undefined} The condition to suggest once the readings are known. */
  #suggestion;
  #isInsecure;
  #isNested;
  /** @type {{ key: string, reply: MonitorReply } | undefined} The last check of an address. */
  #check;
  #picker;
  #task = new Task();
  /** @type {Query<OncallReply | null>} */
  #coverage;
  /** @type {Query<{ channel: string, values: Map<string, string> }>} */
  #readings;
  /** @type {Query<MonitorReply | null>} */
  #verdict;

  /**
   * @param {Pick<ViewContext, "state" | "actions">} context
   * @param {() => void} redraw
   * @param {Monitor} [saved]
   * @param {{ channel: string, field: string }} [start] A field on which to add a condition.
   */
  constructor({ state, actions }, redraw, saved, start) {
    this.#state = state;
    this.#actions = actions;
    this.#saved = saved;
    this.#picker = new Picker(redraw);
    this.#coverage = new Query(redraw);
    this.#readings = new Query(redraw);
    this.#verdict = new Query(redraw);
    /** @type {Subject} */
    let subject = start ? "device" : "job";
    if (saved) subject = subjectOf(saved);
    else actions.channels.refresh();
    this.#draft = {
      subject,
      channel: saved?.channel ?? start?.channel ?? "",
      address: saved?.probe?.address ?? "",
      headers: saved?.probe?.headers?.join("\n") ?? "",
      priority: String(saved?.priority ?? 4),
      ...timingOf(subject, saved),
    };
    this.#isInsecure = saved?.probe?.insecure ?? false;
    this.#conditions = ownConditions(saved).map(({ field = "", operator, limit, is_warning }) => ({
      level: is_warning ? "warn" : "expect",
      ...{ field, operator, limit },
    }));
    this.#suggestion = start;
    this.#isNested = saved && !start;
    this.#opened = saved && this.#arguments();
  }

  get #address() {
    return withScheme(this.#draft.address.trim());
  }

  /** The channel, pattern or MQTT topic, as the hub gets it. */
  get #name() {
    const { subject, channel } = this.#draft;
    return channel.trim() || (subject === "address" ? channelForAddress(this.#address) : "");
  }

  get #channel() {
    return this.#saved || this.#draft.subject === "job" ? this.#name : channelOfTopic(this.#name);
  }

  /** The arguments that a check of the address depends on. */
  get #checkKey() {
    const { probe, header, insecure, expect, warn } = this.#arguments();
    return JSON.stringify([probe, header, insecure, expect, warn]);
  }

  /** @param {(reply?: MonitorReply) => void} close */
  render(close) {
    const { subject } = this.#draft;
    const isAllowed = subject !== "address" || this.#state.isAdmin;
    const needsCheck = subject === "address" && this.#check?.key !== this.#checkKey;
    const submit = () =>
      this.#task.run(() => (needsCheck ? this.#runCheck() : this.#save().then(close)));
    const saveLabel = this.#saved ? "Save" : "Add monitor";
    const lines = isAllowed ? this.#renderLines() : [line(null, soft(HINTS.monitor.adminsOnly))];
    return form(
      { submit, className: this.#isNested ? "form nested monitor-form" : "form monitor-form" },
      this.#renderSubject(),
      h("div", { class: "form", key: subject }, ...lines),
      line(
        null,
        inline(
          isAllowed && submitButton(needsCheck ? "Check now" : saveLabel),
          subject === "address" &&
            !needsCheck &&
            button("Check again", () => this.#task.run(() => this.#runCheck())),
          button("Cancel", () => close(), "bare"),
        ),
        this.#task.render(),
      ),
    );
  }

  #renderSubject() {
    const draft = this.#draft;
    // The channel of a saved monitor is fixed, so only a job and a device can become each other.
    const subjects = this.#saved ? SUBJECTS.slice(0, 2) : SUBJECTS;
    if (!subjects.some(([subject]) => subject === draft.subject)) return null;
    const onchange = () => {
      this.#task.clear();
      this.#conditions = [];
      this.#suggestion = draft.subject === "job" || draft.subject === "address" ? undefined : {};
      if (this.#saved && draft.mode !== "never") return;
      Object.assign(draft, timingOf(draft.subject));
      if (this.#saved) return;
      if (isWebAddress(draft.channel)) draft.address = draft.channel;
      draft.channel = "";
    };
    const choice = h("div", { onchange }, segments(draft, "subject", "What to watch", subjects));
    return line("Watch", choice, hint(HINTS.monitor[draft.subject]));
  }

  #renderLines() {
    const draft = this.#draft;
    const { subject, priority } = draft;
    const channel = this.#channel;
    const inputs = [channel, priority, this.#state.delivery.silences.items, freshness(this.#state)];
    this.#coverage.follow(inputs, async () =>
      channel && kindOf(channel) === "channel" && !isWebAddress(channel)
        ? this.#actions.oncall.fetchCoverage(channel, priority)
        : null,
    );
    const conditions = subject !== "job" && this.#renderConditions();
    const hasDelay = subject === "job" || subject === "address" || this.#conditions.length > 0;
    const delays = durations(DELAY_MINUTES, draft.delay, (it) =>
      it ? `once a fault has lasted ${formatInterval(it)}` : "at the first fault",
    );
    return [
      subject === "address" && this.#renderAddress(),
      !this.#saved && this.#renderChannel(),
      conditions,
      this.#renderSchedule(),
      line(
        "Alert",
        inline(
          select(draft, "priority", "Priority", PRIORITY_OPTIONS),
          hasDelay && select(draft, "delay", "For how long", delays),
        ),
        hint(renderCoverage(this.#state, this.#coverage)),
      ),
      subject === "address" && this.#renderAdvanced(),
      subject !== "job" &&
        h("div", { class: "form", "aria-live": "polite" }, this.#renderVerdict()),
    ];
  }

  #renderAddress() {
    const props = { required: true, size: 40, inputmode: "url", placeholder: "shop.example.org" };
    return line(
      "Address",
      input(this.#draft, "address", "Address", props),
      hint(HINTS.monitor.schemes),
    );
  }

  #renderAdvanced() {
    const onchange = () => {
      this.#isInsecure = !this.#isInsecure;
    };
    const headers = h("textarea", {
      ...bind(this.#draft, "headers"),
      placeholder: "Authorization: Bearer …",
      autocomplete: "off",
      spellcheck: "false",
    });
    const insecure = h("input", { type: "checkbox", checked: this.#isInsecure, onchange });
    const { headers: names, insecure: wasInsecure } = this.#saved?.probe ?? {};
    return line(
      null,
      h(
        "details",
        { open: Boolean(names?.length || wasInsecure) },
        h("summary", {}, "Advanced"),
        h("label", { class: "labelled" }, "Headers", headers),
        hint(HINTS.monitor.headers),
        h("label", { class: "inline" }, insecure, "Accept any certificate"),
      ),
    );
  }

  #renderChannel() {
    const draft = this.#draft;
    const error = this.#task.render("channel");
    if (draft.subject === "job" || draft.subject === "address") {
      const isJob = draft.subject === "job";
      const placeholder = isJob ? "backups.db" : channelForAddress(this.#address) || "web.shop";
      const props = { required: isJob, size: 28, placeholder };
      return line(
        "Channel",
        input(draft, "channel", "Channel", props),
        error,
        hint(HINTS.monitor.channel),
      );
    }

    const isGroup = draft.subject === "group";
    const label = isGroup ? "Devices" : "Device";
    const icon = isGroup ? "asterisk" : "hash";
    /** @param {string} value */
    const item = (value, note = "") => ({ value, icon, text: value, note });
    /** @param {string} text */
    const offer = (text) => {
      const rows = this.#state.availableChannels ?? [];
      const names = rows.map(({ name }) => name).filter((name) => !name.startsWith("$"));
      const known = isGroup
        ? groupsOf(names).map(({ pattern, count }) => item(pattern, pluralize(count, "channel")))
        : names.map((name) => item(name));
      const isNew = text && !known.some(({ value }) => value === text);
      return isNew ? [...known, { ...item(text), isAlwaysListed: true }] : known;
    };
    /** @param {string[]} values */
    const onChange = (values) => {
      draft.channel = values.at(-1) ?? "";
      this.#task.clear();
      if (this.#conditions.every(({ limit }) => !limit)) {
        this.#conditions = [];
        this.#suggestion = {};
      }
      if (kindOf(this.#channel) === "pattern") draft.subject = "group";
      else if (draft.channel) draft.subject = "device";
    };
    const chosen = draft.channel ? [item(draft.channel)] : [];
    return line(
      label,
      this.#picker.render({ label, chosen, offer, onChange }),
      error,
      !draft.channel && hint(isGroup ? HINTS.monitor.pattern : HINTS.monitor.topic),
    );
  }

  /** Returns the latest value of each field, or `undefined` until that is known. */
  #followValues() {
    const channel = this.#channel;
    if (this.#draft.subject === "address") {
      const checked = fieldsOf(this.#check?.reply.reading?.data ?? "");
      return new Map([...PROBE_FIELDS.keys()].map((field) => [field, checked.get(field) ?? ""]));
    }
    if (!channel) return undefined;
    const { value } = this.#readings.follow([channel, freshness(this.#state)], async () => {
      const page = this.#actions.history.fetchMessages(channel, { limit: SAMPLE_SIZE });
      // Without readings, the user types the field. The verdict reports a bad name.
      return { channel, values: latestValues((await page.catch(() => null))?.messages ?? []) };
    });
    return value?.channel === channel ? value.values : undefined;
  }

  #renderConditions() {
    const isProbe = this.#draft.subject === "address";
    const known = this.#followValues();
    const values = known ?? new Map();
    const add = (field = mainField([...values.keys()]) ?? "") => {
      this.#conditions.push({ level: "expect", ...suggestCondition(field, values.get(field)) });
    };
    if (this.#suggestion && known) {
      if (known.size || this.#suggestion.field !== undefined) add(this.#suggestion.field);
      this.#suggestion = undefined;
    }
    const rows = this.#conditions.map((draft, index) =>
      conditionRow(draft, { values, isProbe, remove: () => this.#conditions.splice(index, 1) }),
    );
    return line(
      "Conditions",
      ...rows,
      rows.length < MAX_CONDITIONS && inline(button("Add a condition", () => add())),
      this.#conditions.some(lacksNumber) && hint(status("bad", HINTS.monitor.number)),
      isProbe && hint(HINTS.monitor.failedCheck),
      this.#conditions.some(({ level }) => level === "warn") && hint(HINTS.monitor.warning),
    );
  }

  #renderSchedule() {
    const draft = this.#draft;
    const { subject, mode } = draft;
    if (subject === "address") {
      const intervals = durations(
        CHECK_MINUTES,
        draft.every,
        (it) => `Every ${formatInterval(it)}`,
      );
      return line("Checked", select(draft, "every", "Interval", intervals));
    }
    /** @type {Options} */
    const modes = [
      ["daily", "Daily at"],
      ["weekly", "Weekly on"],
      ["every", "Every"],
      ["cron", "Cron expression"],
    ];
    if (subject !== "job") {
      const never = this.#saved?.inherits_schedule
        ? "As often as its group"
        : "At any time: silence is fine";
      modes.unshift(["never", never]);
    }
    /** @type {Options} */
    const days = WEEKDAYS.map((day, index) => [String(index), day]);
    const graces = durations(
      GRACE_MINUTES,
      draft.grace,
      (it) => `up to ${formatInterval(it)} late`,
    );
    const schedule = inline(
      select(draft, "mode", "Schedule", modes),
      mode === "every" &&
        select(draft, "every", "Interval", durations(INTERVAL_MINUTES, draft.every)),
      mode === "weekly" && select(draft, "day", "Day", days),
      ["daily", "weekly"].includes(mode) &&
        input(draft, "time", "Time of day", { type: "time", required: true }),
      mode === "cron" && input(draft, "cron", "Cron expression", { required: true, size: 14 }),
      mode !== "every" && mode !== "never" && zoneSelect(draft),
      mode !== "never" && select(draft, "grace", "Grace period", graces),
    );
    return line("Expected", schedule);
  }

  #renderVerdict() {
    if (this.#draft.subject === "address") {
      const check = this.#check;
      return check?.key === this.#checkKey && line("Right now", renderVerdict(check.reply));
    }
    const args = this.#arguments();
    const isComplete = args.channel && this.#conditions.some(({ limit }) => limit.trim());
    const { value, error } = this.#verdict.follow([args, freshness(this.#state)], async () => {
      if (!isComplete || this.#conditions.some(lacksNumber)) return null;
      await new Promise((resolve) => setTimeout(resolve, VERDICT_DELAY_MS));
      const isCurrent = JSON.stringify(args) === JSON.stringify(this.#arguments());
      return isCurrent ? this.#actions.delivery.tryMonitor(args) : null;
    });
    if (error) return line("Right now", h("p", {}, status("bad", error)));
    return value && line("Right now", renderVerdict(value));
  }

  /** @returns {MonitorArgs} */
  #arguments() {
    const { subject, mode, every, time, day, cron, tz, grace, delay, priority } = this.#draft;
    /** @param {string} level */
    const conditions = (level) =>
      this.#conditions
        .filter((it) => it.level === level && it.limit.trim())
        .map((it) => {
          // Spaces around a text that the reading must contain are part of it.
          const limit = it.operator === "contains" ? it.limit : it.limit.trim();
          return formatCondition({ ...it, field: it.field.trim(), limit });
        });
    const common = {
      channel: this.#name,
      priority,
      for: `${delay}s`,
      expect: conditions("expect"),
      warn: conditions("warn"),
    };
    if (subject === "address") {
      const header = this.#draft.headers.split("\n").flatMap((text) => text.trim() || []);
      return {
        ...common,
        every: `${every}s`,
        probe: this.#address,
        header,
        insecure: this.#isInsecure,
      };
    }
    const expression = mode === "cron" ? cron : simpleCron(time, mode === "weekly" ? day : "*");
    const schedule = mode === "every" ? { every: `${every}s` } : { cron: expression, tz };
    return {
      ...common,
      kind: subject === "job" ? "ping" : "activity",
      ...(mode !== "never" && { ...schedule, grace: `${grace}s` }),
      exclude: this.#saved?.exclude?.slice(),
    };
  }

  async #runCheck() {
    if (this.#conditions.some(lacksNumber)) throw new Error(HINTS.monitor.number);
    const key = this.#checkKey;
    this.#check = undefined;
    this.#check = { key, reply: await this.#actions.delivery.tryMonitor(this.#arguments()) };
  }

  async #save() {
    if (this.#conditions.some(lacksNumber)) throw new Error(HINTS.monitor.number);
    const { delivery } = this.#actions;
    const args = this.#arguments();
    const { subject, mode } = this.#draft;
    if (!this.#saved) {
      if (!this.#name) throw new FieldError("channel", "Choose what to watch.");
      if (isWebAddress(this.#name) && !this.#readings.value?.values.size) {
        const advice = this.#state.isAdmin ? HINTS.monitor.webAddress : HINTS.monitor.adminsOnly;
        throw new FieldError("channel", advice);
      }
      const matches = await delivery.fetchMonitors(this.#name);
      const names = [this.#name, this.#channel];
      const taken = matches.find((it) => !it.pattern && names.includes(it.channel));
      if (taken)
        throw new FieldError("channel", `The channel ${taken.channel} already has a monitor.`);
    }
    if (subject !== "address" && mode === "never" && !this.#conditions.length) {
      throw new Error("Add a condition, or choose how often a reading is expected.");
    }
    if (!this.#saved) return delivery.addMonitor(args);

    const found = await delivery.fetchMonitor(this.#name);
    const context = { state: this.#state, actions: this.#actions };
    // Without a monitor of its own, a device is still listed under its pattern.
    const current =
      found && !found.pattern ? new MonitorForm(context, () => {}, found).#arguments() : undefined;
    const changes = changesToSave("monitor", { opened: this.#opened, wanted: args, current });
    if (changes.probe) {
      // For another host, the hub drops these unless they are given, but the form still shows them.
      const { header, insecure } = { ...current, ...changes };
      Object.assign(changes, { header, insecure });
    }
    // A default grace period follows the interval, but the form still shows the old one.
    if (args.grace && (changes.every || changes.cron)) changes.grace ??= current?.grace;
    return delivery.changeMonitor(this.#name, changes);
  }
}
