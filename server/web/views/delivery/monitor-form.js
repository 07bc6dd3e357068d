// The form that adds or edits a monitor.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { Monitor } from "../../core/monitors.js" */
/** @import { MonitorArgs, MonitorReply, OncallReply } from "../../core/protocol.js" */
/** @import { Options } from "../controls.js" */
/** @import { MonitorDraft, Subject } from "./monitor-draft.js" */

import {
  channelForAddress,
  fieldsOfAddress,
  isWebAddress,
  meaningsOf,
  schemeOf,
} from "../../core/addresses.js";
import { suggestCondition } from "../../core/conditions.js";
import { changesToSave } from "../../core/edits.js";
import { channelOfTopic, groupsOf } from "../../core/monitors.js";
import { kindOf } from "../../core/names.js";
import { fieldsOf, isList, latestValues, mainField } from "../../core/readings.js";
import { MAX_CONDITIONS } from "../../lib/constants.js";
import { formatInterval, pluralize } from "../../lib/format.js";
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
  segments,
  select,
  soft,
  status,
  submitButton,
  zoneSelect,
} from "../controls.js";
import { HINTS } from "../hints.js";
import { FieldError, freshness, Query, Task } from "../requests.js";
import { conditionRow, mistakeIn } from "./conditions.js";
import { PRIORITY_OPTIONS, WEEKDAYS } from "./descriptions.js";
import { addressOf, argumentsOf, draftOf, nameOf, optionsOf, subjectOf } from "./monitor-draft.js";
import { needsLine, statusPageLines } from "./monitor-options.js";
import { renderCoverage, renderPreview } from "./monitor-preview.js";
import { Picker } from "./pickers.js";

/** @type {[Subject, string][]} */
const SUBJECTS = [
  ["job", "A job"],
  ["device", "A device"],
  ["group", "A group"],
  ["address", "An address"],
];
/** What each meaning of an address without a scheme would check, by its scheme. */
const MEANINGS = new Map([
  ["http", "A website"],
  ["https", "A website with TLS"],
  ["tcp", "An open port"],
  ["ping", "A host that answers ping"],
]);
const TIMEOUT_MINUTES = [1, 2, 5, 10, 20, 30, 60].map((seconds) => seconds / 60);
const INTERVAL_MINUTES = [1, 5, 10, 15, 30, 60, 360, 720, 1440, 7 * 1440];
const CHECK_MINUTES = [0.5, 1, 5, 15, 60, 1440];
const GRACE_MINUTES = [1, 5, 15, 30, 60, 360, 1440];
const DELAY_MINUTES = [0, 1, 2, 5, 10, 20, 30, 60, 360, 1440];
/** How many of the latest messages the fields are taken from. */
const SAMPLE_SIZE = 200;
/** The pause in typing after which the verdict is requested. The hub limits the rate of dry runs. */
const VERDICT_DELAY_MS = 400;

export class MonitorForm {
  #state;
  #actions;
  #saved;
  /** @type {MonitorArgs | undefined} The arguments that the form of a saved monitor starts with. */
  #opened;
  #draft;
  /** @type {Map<Subject, MonitorDraft>} The drafts that the user has left for another subject. */
  #shelved = new Map();
  /** @type {{ field?: string } | undefined} The condition to suggest once the readings are known. */
  #suggestion;
  #isNested;
  /** @type {{ key: string, reply: MonitorReply } | undefined} The last check of an address. */
  #check;
  /** @type {string | undefined} A saved address needs no check while this is unchanged. */
  #savedCheckKey;
  #picker;
  #needsPicker;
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
    this.#needsPicker = new Picker(redraw);
    this.#coverage = new Query(redraw);
    this.#readings = new Query(redraw);
    this.#verdict = new Query(redraw);
    /** @type {Subject} */
    let subject = start ? "device" : "job";
    if (saved) subject = subjectOf(saved);
    else actions.channels.refresh();
    this.#draft = draftOf(subject, saved);
    this.#draft.channel ||= start?.channel ?? "";
    this.#suggestion = start;
    this.#isNested = saved && !start;
    this.#opened = saved && argumentsOf(this.#draft);
    this.#savedCheckKey = saved && this.#checkKey;
  }

  get #channel() {
    const name = nameOf(this.#draft);
    return this.#saved || this.#draft.subject === "job" ? name : channelOfTopic(name);
  }

  /** Advice on the first condition whose limit does not suit it, if any. */
  get #mistake() {
    const { subject, conditions } = this.#draft;
    return conditions.map((draft) => mistakeIn(draft, subject === "address")).find(Boolean);
  }

  /** The arguments that a check of the address depends on. */
  get #checkKey() {
    const { probe, header, insecure, timeout, expect, warn } = argumentsOf(this.#draft);
    return JSON.stringify([probe, header, insecure, timeout, expect, warn]);
  }

  /** @param {(reply?: MonitorReply) => void} close */
  render(close) {
    const { subject } = this.#draft;
    const isAllowed = subject !== "address" || this.#state.isAdmin;
    const isChecked = [this.#check?.key, this.#savedCheckKey].includes(this.#checkKey);
    const needsCheck = subject === "address" && !isChecked;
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
    const choice = segments(draft, "subject", "What to watch", subjects, (subject) =>
      this.#switchTo(/** @type {Subject} */ (subject)),
    );
    return line("Watch", h("div", {}, choice), hint(HINTS.monitor[draft.subject]));
  }

  /**
   * Shelves the draft, and continues with that of another subject.
   * @param {Subject} subject
   */
  #switchTo(subject) {
    const left = this.#draft;
    const shelved = this.#shelved.get(subject);
    this.#shelved.delete(subject);
    this.#shelved.set(left.subject, left);
    this.#task.clear();
    this.#suggestion = !shelved && (subject === "device" || subject === "group") ? {} : undefined;

    const keepsSchedule = this.#saved && left.mode !== "never";
    this.#draft = shelved ?? {
      ...(keepsSchedule ? left : draftOf(subject)),
      subject,
      channel: this.#saved?.channel ?? "",
      priority: left.priority,
      needs: left.needs,
      publicName: left.publicName,
      note: left.note,
      conditions: [],
    };
    if (!this.#saved && isWebAddress(left.channel)) this.#draft.address ||= left.channel;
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
    const hasDelay = subject === "job" || subject === "address" || draft.conditions.length > 0;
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
      needsLine(draft, this.#needsPicker, this.#state.delivery.monitors.items),
      this.#state.isAdmin && h("div", { class: "form" }, ...statusPageLines(draft)),
      subject === "address" && this.#renderAdvanced(),
      subject !== "job" &&
        h("div", { class: "form", "aria-live": "polite" }, this.#renderVerdict()),
    ];
  }

  #renderAddress() {
    const draft = this.#draft;
    const props = { required: true, size: 40, inputmode: "url", placeholder: "shop.example.org" };
    const typed = draft.address.trim();
    const meanings = meaningsOf(typed);
    const address = addressOf(draft);
    /** @param {string} meaning */
    const choice = (meaning) => {
      /** @param {Event} event */
      const choose = ({ target }) => {
        // The button disappears, and would take the focus with it.
        /** @type {Element} */ (target).closest(".line")?.querySelector("input")?.focus();
        draft.address = meaning;
        this.#task.clear();
      };
      const scheme = schemeOf(meaning);
      return button(`${MEANINGS.get(scheme)}: ${scheme}://`, choose);
    };
    let advice = schemeOf(address) === "dns" ? HINTS.monitor.dns : HINTS.monitor.schemes;
    if (meanings.length > 1) advice = HINTS.monitor.ambiguous;
    else if (address !== typed) advice = `${HINTS.monitor.assumed(address)} ${advice}`;
    return line(
      "Address",
      input(draft, "address", "Address", props),
      hint(advice),
      meanings.length > 1 && inline(...meanings.map(choice)),
      !address && this.#task.render("address"),
    );
  }

  #renderAdvanced() {
    const draft = this.#draft;
    const { hasHeaders, hasCertificate } = optionsOf(draft);
    if (!hasCertificate) return null;
    const onchange = () => {
      draft.isInsecure = !draft.isInsecure;
    };
    const headers = h("textarea", {
      ...bind(draft, "headers"),
      placeholder: "Authorization: Bearer …",
      autocomplete: "off",
      spellcheck: "false",
    });
    const insecure = h("input", { type: "checkbox", checked: draft.isInsecure, onchange });
    const { headers: names, insecure: wasInsecure } = this.#saved?.probe ?? {};
    return line(
      null,
      h(
        "details",
        { open: Boolean(names?.length || wasInsecure) },
        h("summary", {}, "Advanced"),
        hasHeaders && h("label", { class: "labelled" }, "Headers", headers),
        hasHeaders && hint(HINTS.monitor.headers),
        h("label", { class: "inline" }, insecure, "Accept any certificate"),
      ),
    );
  }

  #renderChannel() {
    const draft = this.#draft;
    const error = this.#task.render("channel");
    if (draft.subject === "job" || draft.subject === "address") {
      const isJob = draft.subject === "job";
      const placeholder = isJob ? "backups.db" : channelForAddress(addressOf(draft)) || "web.shop";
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
      if (draft.conditions.every(({ limit }) => !limit)) {
        draft.conditions = [];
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
      return new Map(
        fieldsOfAddress(addressOf(this.#draft)).map((field) => [field, checked.get(field) ?? ""]),
      );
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
    const { conditions } = this.#draft;
    const fields = [...values.keys()];
    const scalars = fields.filter((field) => isProbe || !isList(values.get(field) ?? ""));
    const add = (field = mainField(scalars) ?? fields[0] ?? "") => {
      const suggested = suggestCondition(field, values.get(field) ?? "", isProbe);
      conditions.push({ level: "expect", ...suggested });
    };
    if (this.#suggestion && known) {
      if (known.size || this.#suggestion.field !== undefined) add(this.#suggestion.field);
      this.#suggestion = undefined;
    }
    const rows = conditions.flatMap((draft, index) =>
      conditionRow(draft, { values, isProbe, remove: () => conditions.splice(index, 1) }),
    );
    return line(
      "Conditions",
      ...rows,
      conditions.length < MAX_CONDITIONS && inline(button("Add a condition", () => add())),
      isProbe && hint(HINTS.monitor.failedCheck),
      conditions.some(({ level }) => level === "warn") && hint(HINTS.monitor.warning),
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
      const timeouts = durations(
        TIMEOUT_MINUTES,
        draft.timeout,
        (seconds) => `waiting up to ${formatInterval(seconds)}`,
      );
      return line(
        "Checked",
        inline(
          select(draft, "every", "Interval", intervals),
          select(draft, "timeout", "Timeout", timeouts),
        ),
      );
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
      return check?.key === this.#checkKey && line("Right now", renderPreview(check.reply));
    }
    // This draft may be shelved and taken up again while the request waits.
    const draft = this.#draft;
    const args = argumentsOf(draft);
    const isComplete = args.channel && draft.conditions.some(({ limit }) => limit.trim());
    const { value, error } = this.#verdict.follow([args, freshness(this.#state)], async () => {
      if (!isComplete || this.#mistake) return null;
      await new Promise((resolve) => setTimeout(resolve, VERDICT_DELAY_MS));
      const isCurrent = JSON.stringify(args) === JSON.stringify(argumentsOf(draft));
      return isCurrent ? this.#actions.delivery.tryMonitor(args) : null;
    });
    if (error) return line("Right now", h("p", {}, status("bad", error)));
    return value && line("Right now", renderPreview(value));
  }

  async #runCheck() {
    if (!addressOf(this.#draft))
      throw new FieldError("address", "Choose how to check this address.");
    if (this.#mistake) throw new Error(this.#mistake);
    const key = this.#checkKey;
    this.#check = undefined;
    this.#check = { key, reply: await this.#actions.delivery.tryMonitor(argumentsOf(this.#draft)) };
  }

  async #save() {
    if (this.#mistake) throw new Error(this.#mistake);
    const { delivery } = this.#actions;
    const args = argumentsOf(this.#draft);
    const { subject, mode, conditions } = this.#draft;
    const name = nameOf(this.#draft);
    if (!this.#saved) {
      if (!name) throw new FieldError("channel", "Choose what to watch.");
      if (isWebAddress(name) && !this.#readings.value?.values.size) {
        const advice = this.#state.isAdmin ? HINTS.monitor.webAddress : HINTS.monitor.adminsOnly;
        throw new FieldError("channel", advice);
      }
      const matches = await delivery.fetchMonitors(name);
      const names = [name, this.#channel];
      const taken = matches.find((it) => !it.pattern && names.includes(it.channel));
      if (taken)
        throw new FieldError("channel", `The channel ${taken.channel} already has a monitor.`);
    }
    if (subject !== "address" && mode === "never" && !conditions.length) {
      throw new Error("Add a condition, or choose how often a reading is expected.");
    }
    if (!this.#saved) return delivery.addMonitor(args);

    const found = await delivery.fetchMonitor(name);
    // Without a monitor of its own, a device is still listed under its pattern.
    const current =
      found && !found.pattern ? argumentsOf(draftOf(subjectOf(found), found)) : undefined;
    const changes = changesToSave("monitor", { opened: this.#opened, wanted: args, current });
    if (changes.probe) {
      // For another host, the hub drops these unless they are given, but the form still shows them.
      const { header, insecure } = { ...current, ...changes };
      Object.assign(changes, { header, insecure });
    }
    // A default grace period follows the interval, but the form still shows the old one.
    if (args.grace && (changes.every || changes.cron)) changes.grace ??= current?.grace;
    return delivery.changeMonitor(name, changes);
  }
}
