// The editor of an escalation policy, with a preview of whom it would page.

/** @import { ReadonlyState } from "../../core/app.js" */
/** @import { PolicyArgs, PolicyInfo, PolicyReply, RecipientInfo, StepInfo } from "../../core/protocol.js" */
/** @import { DeepReadonly } from "../../lib/types.js" */
/** @import { Options } from "../controls.js" */
/** @import { Page } from "./pane.js" */
/** @import { Item } from "./pickers.js" */

import { changesToSave } from "../../core/edits.js";
import { contactsUrl, kindOf, matchesPattern, policyUrl } from "../../core/names.js";
import { displayName } from "../../core/people.js";
import { groupChannels, hoursArguments, parseHours, toLocalInput } from "../../core/schedules.js";
import { warningText } from "../../core/warnings.js";
import {
  capitalize,
  formatInterval,
  formatList,
  formatMoment,
  formatTime,
  pluralize,
} from "../../lib/format.js";
import { h, icon } from "../../lib/tree.js";
import {
  button,
  buttonLink,
  durations,
  hint,
  hoursLine,
  iconButton,
  inline,
  input,
  line,
  listingNote,
  priorityLine,
  renderWarnings,
  secretNotice,
  section,
  select,
  small,
  soft,
  status,
  textButton,
} from "../controls.js";
import { HINTS } from "../hints.js";
import { FieldError, freshness, Query, Task } from "../requests.js";
import {
  awaitedStep,
  configuredSteps,
  describeEdits,
  describeMethods,
  describeObstacle,
  describeRecipient,
  describeRepeat,
  obstaclePredicate,
  PRIORITY_OPTIONS,
  rotationOf,
} from "./descriptions.js";
import { checkName, editorView, nameLine, noticeView } from "./editor.js";
import {
  channelItem,
  OUTSIDE_KINDS,
  offerChannels,
  offerPeople,
  Picker,
  personItem,
  TargetFields,
} from "./pickers.js";

/**
 * @typedef {object} StepDraft
 * @property {number} key
 * @property {string} after In seconds.
 * @property {string[]} recipients In the hub's notation.
 * @property {Picker} picker
 */

/** Keeps the draft open. With an opener, the new tab inherits the login. */
const NEW_TAB = { target: "_blank", rel: "opener" };
const DEFAULT_POLICY = "default";
const DELAY_MINUTES = [1, 2, 5, 10, 15, 20, 30, 45, 60, 120, 240];
const NEW_STEP_DELAY_S = 600;
const MAX_SAMPLE_CHANNELS = 20;
/** The value of the picker's item that asks for an outside target. */
const OUTSIDE = "outside";

/**
 * Renders what would happen to one recipient of a step.
 * @param {ReadonlyState} state
 * @param {DeepReadonly<RecipientInfo>} entry
 * @param {DeepReadonly<StepInfo>} step
 * @param {number | null} start When the step starts, or `null` if it waits for an earlier one.
 */
function renderReach(state, entry, { waits_until }, start) {
  const name = entry.person ? displayName(state, entry.person) : describeRecipient(state, entry);
  const isAwaited = waits_until && entry.obstacle === "quiet-hours";
  if (start === null && (isAwaited || !entry.obstacle)) {
    return h("p", {}, h("b", {}, name), small("Also waits, because an earlier step does"));
  }
  if (isAwaited) {
    const text = `Waits for quiet hours to end, ${formatMoment(waits_until)}`;
    return h("p", {}, h("b", {}, name), small(text));
  }
  if (entry.obstacle || start === null) {
    return h(
      "p",
      {},
      status("warn", `${name} is skipped`),
      small(capitalize(obstaclePredicate(entry))),
      entry.last_error && small(entry.last_error),
    );
  }
  const methods = entry.methods.map(({ kind, starts_s }) => {
    const time = starts_s ? formatTime(start + starts_s * 1000) : "once";
    return `${describeMethods([kind])} at ${time}`;
  });
  return h("p", {}, h("b", {}, name), small(capitalize([...new Set(methods)].join(", "))));
}

/** @param {DeepReadonly<PolicyInfo> | undefined} policy */
const createDraft = (policy) => ({
  name: policy?.name ?? "",
  channels: groupChannels(policy?.channels ?? []),
  priority: String(policy?.priority ?? 1),
  hours: parseHours(policy ?? {}),
  repeat: String(policy?.repeat_s ?? "auto"),
  ackTimeout: String(policy?.ack_timeout_s ?? "off"),
});

/** @param {DeepReadonly<PolicyInfo>} policy */
const stepsOf = (policy) =>
  configuredSteps(policy).map(({ after_s, recipients }) => ({
    after: String(after_s),
    recipients: [...new Set(recipients.map(({ recipient }) => recipient))],
  }));

/**
 * Returns the arguments of `policy set` that state everything in a form.
 * @param {ReturnType<typeof createDraft>} draft
 * @param {Pick<StepDraft, "after" | "recipients">[]} steps
 */
const settingsOf = ({ channels, priority, hours, repeat, ackTimeout }, steps) => ({
  channels: channels.flatMap((group) => group.split(",")),
  priority,
  ...hoursArguments(hours),
  repeat: repeat === "auto" ? repeat : `${repeat}s`,
  ack_timeout: ackTimeout === "off" ? ackTimeout : `${ackTimeout}s`,
  steps: steps.map(({ after, recipients }) => `${after}s=${recipients.join(",")}`),
});

/** @param {DeepReadonly<PolicyInfo> | undefined} policy */
const storedSettings = (policy) => policy && settingsOf(createDraft(policy), stepsOf(policy));

class PolicyEditor {
  #state;
  #actions;
  #redraw;
  /** The policy when the editor was opened. */
  #saved;
  /** @type {PolicyInfo | undefined} The policy as the hub last had it. */
  #current;
  #draft;
  #channelPicker;
  /** @type {StepDraft[]} */
  #steps;
  #stepCount = 0;
  /** @type {{ step: StepDraft, fields: TargetFields } | null} The outside target being entered. */
  #target = null;
  /** The alert of the preview. Without a time, it opens now. */
  #sample = { channel: "", priority: "4", at: "" };
  /** @type {Query<PolicyReply | null>} */
  #preview;
  #task = new Task();
  #otherTask = new Task();
  /** @type {string[]} The secrets of the webhooks that have just been saved. */
  #secrets = [];

  /**
   * @param {Parameters<Page>[0]} context
   * @param {() => void} redraw
   * @param {DeepReadonly<PolicyInfo> | undefined} saved
   */
  constructor({ state, actions }, redraw, saved) {
    this.#state = state;
    this.#actions = actions;
    this.#redraw = redraw;
    this.#saved = saved;
    this.#channelPicker = new Picker(redraw);
    this.#preview = new Query(redraw);
    this.#draft = createDraft(saved);
    if (saved?.priority === 5) this.#sample.priority = "5";
    const steps = saved ? stepsOf(saved) : [{ after: "0", recipients: [] }];
    this.#steps = steps.map((step) => this.#createStep(step));
  }

  render() {
    if (this.#secrets.length) {
      const secrets = this.#secrets.map((text) => {
        const split = text.lastIndexOf(" ");
        return secretNotice(text.slice(split + 1), text.slice(0, split));
      });
      const done = buttonLink("Done", "/?oncall", "primary");
      return noticeView(status("good", "The policy is saved."), ...secrets, done);
    }

    const samples = this.#sampleChannels();
    if (!samples.includes(this.#sample.channel)) this.#sample.channel = samples[0] ?? "";
    const steps = this.#steps.map(({ after, recipients }) => [after, recipients]);
    const inputs = [this.#draft, steps, this.#sample, freshness(this.#state)];
    const { value } = this.#preview.follow(inputs, () => this.#fetchPreview());
    const edits = value ? this.#describeChanges(value) : [];
    return editorView({
      noun: "policy",
      name: this.#saved?.name ?? "",
      task: this.#task,
      dryRun: () => this.#fetchNewWarnings(),
      save: async () => {
        this.#secrets = (await this.#set()).secrets ?? [];
        if (!this.#secrets.length) this.#leave();
      },
      unsaved: edits.length > 0 && pluralize(edits.length, "unsaved change"),
      fields: [this.#renderConditions(), this.#renderSteps(), this.#renderOtherActions()],
      preview: this.#renderPreview(samples, edits),
    });
  }

  /** @param {PolicyReply} reply */
  #describeChanges({ policy, changes }) {
    if (!this.#current || !changes.length) return [];
    const edits = describeEdits(this.#state, this.#current, policy);
    // Only the hub sees some changes, such as another URL on the same host.
    return edits.length ? edits : changes.map((change) => `${capitalize(change)}.`);
  }

  get #isDefault() {
    return this.#saved?.name === DEFAULT_POLICY;
  }

  get #nameError() {
    return this.#saved
      ? undefined
      : checkName(this.#draft.name, this.#state.delivery.policies.items);
  }

  /** What the user has yet to choose, if anything. */
  get #omission() {
    const empty = this.#steps.findIndex(({ recipients }) => !recipients.length);
    if (!this.#draft.name) return new Error("Enter a name.");
    if (!this.#draft.channels.length && !this.#isDefault) {
      return new FieldError("channels", "Add at least one channel.");
    }
    return empty < 0
      ? undefined
      : new FieldError(`step ${empty}`, `Add somebody to step ${empty + 1}.`);
  }

  #leave = () => this.#actions.navigation.navigate("/?oncall");

  /**
   * @param {Pick<StepDraft, "after" | "recipients">} step
   * @returns {StepDraft}
   */
  #createStep(step) {
    return { ...step, key: this.#stepCount++, picker: new Picker(this.#redraw) };
  }

  /** @param {Pick<PolicyArgs, "dry_run" | "preview">} [options] */
  async #set(options) {
    const early = this.#steps.findIndex(
      ({ after }, index) => Number(after) <= Number(this.#steps[index - 1]?.after ?? -1),
    );
    if (this.#nameError) throw new Error(this.#nameError);
    if (this.#omission) throw this.#omission;
    if (early > 0) {
      throw new FieldError(
        `step ${early}`,
        `Step ${early + 1} must start later than step ${early}.`,
      );
    }
    if (!options?.preview && this.#target?.fields.address) {
      const field = `step ${this.#steps.indexOf(this.#target.step)}`;
      throw new FieldError(field, "Add the outside target to its step, or discard it.");
    }
    const { name } = this.#draft;
    const wanted = settingsOf(this.#draft, this.#steps);
    this.#current = await this.#actions.oncall.fetchPolicy(name);
    const changes = changesToSave("policy", {
      opened: storedSettings(this.#saved),
      wanted,
      current: storedSettings(this.#current),
    });
    return this.#actions.oncall.policy({ action: "set", name, ...changes, ...options });
  }

  /** Returns the warnings that the edit causes. Those that the policy has anyway need no question. */
  async #fetchNewWarnings() {
    const { warnings = [] } = await this.#set({ dry_run: true });
    if (!this.#saved || !warnings.length) return { warnings };
    const { name } = this.#saved;
    const unedited = await this.#actions.oncall.policy({ action: "set", name, dry_run: true });
    const known = new Set(unedited.warnings?.map(({ message }) => message));
    return { warnings: warnings.filter(({ message }) => !known.has(message)) };
  }

  async #fetchPreview() {
    if (this.#omission) return null;
    const { channel, priority, at } = this.#sample;
    const time = at ? new Date(at).toISOString() : undefined;
    return this.#set({ dry_run: true, preview: { channel, priority: Number(priority), at: time } });
  }

  /** Returns the channels for which the policy can be previewed. A pattern stands for any of its own. */
  #sampleChannels() {
    const patterns = this.#isDefault ? [">"] : this.#draft.channels.flatMap((it) => it.split(","));
    const known = (this.#state.availableChannels ?? [])
      .map(({ name }) => name)
      .filter((name) => patterns.some((pattern) => matchesPattern(pattern, name)));
    return [...new Set([...patterns, ...known.slice(0, MAX_SAMPLE_CHANNELS)])];
  }

  #renderConditions() {
    const state = this.#state;
    const draft = this.#draft;
    const channels = this.#channelPicker.render({
      label: "Channels",
      chosen: draft.channels.map((value) => channelItem(state, value)),
      offer: (text) => offerChannels(state, text, "with-below"),
      onChange(values) {
        draft.channels = groupChannels([...new Set(values.flatMap((it) => it.split(",")))]);
      },
    });
    const matches = this.#sampleChannels().filter((name) => kindOf(name) === "channel");
    const hasPattern = draft.channels.some((value) => /[*>]/.test(value));
    const listed = matches.length > 5 ? [...matches.slice(0, 5), "others"] : matches;
    const fields = this.#isDefault
      ? [line(null, hint(HINTS.policy.defaultChannels)), priorityLine(draft, ["1", "4"])]
      : [
          !this.#saved && nameLine(draft, this.#nameError),
          line(
            "Channels",
            channels,
            this.#task.render("channels"),
            hasPattern && listed.length > 0 && hint(HINTS.policy.matches(formatList(listed))),
          ),
          priorityLine(draft),
          hoursLine(draft.hours, {
            outside: HINTS.policy.hours,
          }),
        ];
    return section({ title: "Which alerts" }, h("div", { class: "form" }, ...fields));
  }

  #renderSteps() {
    const draft = this.#draft;
    const repeat = select(draft, "repeat", "Repeat every", [
      ["auto", "5 min, slowing to 1 h"],
      ...durations([2, 5, 10, 15, 30, 60], draft.repeat),
    ]);
    const ackTimeout = select(draft, "ackTimeout", "Acknowledgment timeout", [
      ["off", "as long as the alert"],
      ...durations([30, 60, 240, 480, 1440], draft.ackTimeout),
    ]);
    const add = () => {
      const seconds = Number(this.#steps.at(-1)?.after) + NEW_STEP_DELAY_S;
      this.#steps.push(this.#createStep({ after: String(seconds), recipients: [] }));
    };
    return section(
      { title: "Who is paged", note: HINTS.policy.steps },
      h(
        "div",
        { class: "form" },
        line("Repeat", inline("Page again every", repeat, "until acknowledged")),
        line(
          "Timeout",
          inline("An acknowledgment lasts for", ackTimeout),
          draft.ackTimeout === "off" && hint(HINTS.policy.reminder),
        ),
      ),
      h(
        "ol",
        { class: "steps thread" },
        ...this.#steps.map((step, index) => this.#renderStep(step, index)),
        h(
          "li",
          { class: "line", key: "add" },
          h("span", { class: "sign rung again" }, icon("repeat")),
          h("div", { class: "val" }, button("Add a step", add), hint(HINTS.policy.repeat)),
        ),
      ),
    );
  }

  /**
   * @param {string} recipient
   * @returns {Item}
   */
  #recipientItem(recipient) {
    const state = this.#state;
    if (recipient.startsWith("person:")) return personItem(state, recipient.slice(7), "person:");
    const stored = this.#saved?.steps
      .flatMap(({ recipients }) => recipients)
      .find((it) => it.recipient === recipient);
    const item = { value: recipient, text: describeRecipient(state, stored ?? { recipient }) };
    const rotation = state.delivery.rotations.items.find((it) => it.name === rotationOf(recipient));
    if (!rotation) return { ...item, icon: recipient === "admins" ? "users" : "route" };

    const [shift] = recipient.endsWith("+1") ? [] : rotation.shifts;
    const isOnCall = shift && Date.parse(shift.start) <= Date.now();
    const note = isOnCall ? `now ${displayName(state, shift.person)}` : undefined;
    return { ...item, icon: "calendar", note, isTrouble: isOnCall && !shift.methods.length };
  }

  /**
   * @param {StepDraft} step
   * @param {number} index
   */
  #renderStep(step, index) {
    const state = this.#state;
    const number = index + 1;
    const rotations = state.delivery.rotations.items.map(({ name }) => `rotation:${name}`);
    const picker = step.picker.render({
      label: `Who step ${number} pages`,
      chosen: step.recipients.map((recipient) => this.#recipientItem(recipient)),
      offer: () => [
        ...rotations.flatMap((it) => [it, `${it}+1`]).map((it) => this.#recipientItem(it)),
        ...offerPeople(state, "person:"),
        this.#recipientItem("admins"),
        { value: OUTSIDE, icon: "plus", text: "Slack, e-mail or webhook…", isAlwaysListed: true },
      ],
      onChange: (values) => {
        if (values.includes(OUTSIDE)) this.#target = { step, fields: new TargetFields("slack") };
        else step.recipients = values;
      },
    });

    const delays = durations(index ? DELAY_MINUTES : [0], step.after, formatInterval);
    const delay = select(step, "after", `Delay of step ${number}`, delays);
    const remove = () => {
      this.#steps.splice(index, 1);
      this.#task.clear();
      if (this.#target?.step === step) this.#target = null;
      if (!index && this.#steps[0]) this.#steps[0].after = "0";
    };
    const unreachable = (this.#preview.value?.policy.steps[index]?.recipients ?? []).map(
      (entry) =>
        entry.obstacle &&
        h(
          "p",
          { class: "inline" },
          status("warn", `${describeObstacle(state, entry)}.`),
          entry.person &&
            entry.obstacle === "no-contact-method" &&
            h("a", { href: contactsUrl(entry.person), ...NEW_TAB }, "Add one"),
        ),
    );
    return h(
      "li",
      { class: "line", key: step.key },
      h("h3", { class: "visually-hidden" }, `Step ${number}`),
      h("span", { class: "sign rung", "aria-hidden": "true" }, String(number)),
      h(
        "div",
        { class: "val" },
        h(
          "div",
          { class: "inline when" },
          step.after === "0" ? "At once" : "If not acknowledged after",
          step.after !== "0" && delay,
          this.#steps.length > 1 && iconButton("close", `Remove step ${number}`, remove),
        ),
        picker,
        this.#renderTargetFields(step),
        this.#task.render(`step ${index}`),
        ...unreachable,
      ),
    );
  }

  /** @param {StepDraft} step */
  #renderTargetFields(step) {
    if (this.#target?.step !== step) return null;
    const target = this.#target.fields;
    const close = () => {
      this.#target = null;
    };
    const add = () => {
      const text = target.read();
      if (!text) return;
      step.recipients.push(text.replaceAll(",", "%2C"));
      close();
    };
    /** @param {Event} event */
    const onkeydown = (event) => {
      const isEnter = event instanceof KeyboardEvent && event.key === "Enter";
      if (!isEnter || !(event.target instanceof HTMLInputElement)) return;
      // Otherwise, the key would save the policy.
      event.preventDefault();
      add();
    };
    return h(
      "div",
      { class: "form nested", onkeydown },
      ...target.render(OUTSIDE_KINDS, { mayUseOwnBot: true }),
      line(null, inline(button("Add to the step", add), button("Discard", close, "bare"))),
    );
  }

  #renderOtherActions() {
    const saved = this.#saved;
    if (!saved) return null;
    const { name } = saved;
    const { oncall } = this.#actions;
    const task = this.#otherTask;
    const answer = this.#isDefault ? "Reset" : "Delete";
    const effect = this.#isDefault
      ? "It will page the admins again."
      : "Its alerts will follow the next most specific policy.";
    const remove = () =>
      task.run(async () => {
        const preview = await oncall.policy({ action: "delete", name, dry_run: true });
        const consequence = `${effect}\n${warningText(preview)}`;
        return task.ask({ question: `${answer} the policy ${name}?`, consequence, answer }, () =>
          oncall.policy({ action: "delete", name }).then(this.#leave),
        );
      });
    const hasTargets = saved.steps.some(({ recipients }) => recipients.some((it) => it.target));
    const test = () => task.test(() => oncall.policy({ action: "test", name }));
    const buttons = inline(
      hasTargets && button("Test the outside targets", test),
      button(`${answer} this policy`, remove, "bare"),
    );
    return h("section", {}, line(null, buttons, task.render()));
  }

  /**
   * @param {string[]} samples
   * @param {string[]} edits
   */
  #renderPreview(samples, edits) {
    const state = this.#state;
    const sample = this.#sample;
    /** @type {Options} */
    const channels = samples.map((name) => [
      name,
      `in ${name === ">" ? "any channel" : name.replace(/[*>]/g, "…")}`,
    ]);
    const toggleTime = () => {
      sample.at = sample.at ? "" : toLocalInput(Date.now());
    };
    const top = [
      h("h2", {}, sample.at ? "If an alert opened then…" : "If an alert opened now…"),
      samples.length > 0 &&
        inline(
          select(sample, "channel", "Channel of the alert", channels),
          select(sample, "priority", "Priority of the alert", PRIORITY_OPTIONS),
          sample.at && input(sample, "at", "Time of the alert", { type: "datetime-local" }),
          textButton(sample.at ? "Back to now" : "Try another day or time", toggleTime),
        ),
    ];
    const { value, error } = this.#preview;
    if (!value) {
      const text = error
        ? status("warn", `Coverage is unknown. ${error}`)
        : soft(this.#omission?.message);
      return [...top, h("p", { class: "outcome", role: "status" }, text)];
    }

    const { policy, follows } = value;
    const opensAt = sample.at ? Date.parse(sample.at) : Date.now();
    const awaited = awaitedStep(policy.steps);
    const steps = policy.steps.map((step, index) => {
      const isHeld = awaited && index > policy.steps.indexOf(awaited);
      const start = isHeld ? null : opensAt + step.starts_s * 1000;
      return h(
        "li",
        {},
        h("time", {}, start === null ? "later" : formatTime(step.waits_until ?? start)),
        h("span", { class: "rung" }, String(index + 1)),
        h("div", {}, ...step.recipients.map((entry) => renderReach(state, entry, step, start))),
      );
    });
    const again = h("span", { class: "rung again" }, icon("repeat"));
    const repeat = h("li", {}, h("span"), again, soft(describeRepeat(policy)));
    const other = follows
      ? ["It would follow ", h("a", { href: policyUrl(follows), ...NEW_TAB }, follows), " instead."]
      : ["No policy covers this priority, so nobody would be paged."];
    const outcome =
      renderWarnings(value) ||
      (policy.unused && status("warn", HINTS.policy.unused)) ||
      status("good", "Somebody can be paged at all times in the next two weeks.");
    const summary = this.#saved
      ? edits.join(" ") || "Nothing changes."
      : "The policy applies at once.";
    return [
      ...top,
      follows === policy.name
        ? h("ol", { class: "events thread" }, ...steps, repeat)
        : h("p", { class: "outcome" }, status("warn", ...other)),
      h("h3", {}, "When you save"),
      h("p", { class: "soft", role: "status" }, summary),
      h("p", { class: "outcome" }, outcome),
    ];
  }
}

/** @type {Page} */
export function policyPage(context, redraw) {
  const { state, actions } = context;
  const name = state.query.policy ?? "";
  /** @type {PolicyEditor | undefined} */
  let editor;
  actions.channels.refresh();
  return () => {
    const { policies } = state.delivery;
    const saved = policies.items.find((it) => it.name === name);
    if (!policies.isLoaded) return noticeView(listingNote(policies));
    if (!state.isAdmin) return noticeView("Only admins can edit escalation policies.");
    if (name && !saved && !editor) return noticeView(`There is no policy named ${name}.`);
    editor ??= new PolicyEditor(context, redraw, saved);
    return editor.render();
  };
}
