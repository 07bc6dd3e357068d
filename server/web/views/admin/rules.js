// The access rules, a check of what they allow, and the bans.

/** @import { ReadonlyState } from "../../core/app.js" */
/** @import { BanInfo, RuleInfo } from "../../core/protocol.js" */
/** @import { Options } from "../controls.js" */
/** @import { Section } from "./page.js" */

import { changesToSave } from "../../core/edits.js";
import { displayName, foldName, fullName } from "../../core/people.js";
import { formatMoment } from "../../lib/format.js";
import { h } from "../../lib/tree.js";
import {
  button,
  form,
  inline,
  input,
  line,
  section,
  segments,
  select,
  soft,
  status,
  submitButton,
  textButton,
} from "../controls.js";
import { describeChannels } from "../delivery/descriptions.js";
import { channelLine, Picker } from "../delivery/pickers.js";
import { HINTS } from "../hints.js";
import { FieldError, Task } from "../requests.js";
import { Table } from "./table.js";

/** What each access means for each kind of subject. @type {Record<string, Record<string, string>>} */
const ACCESS_LABELS = {
  channel: { write: "Publish", read: "Read", "read-write": "Read and publish", none: "Nothing" },
  person: {
    write: "Message",
    read: "Look up",
    "read-write": "Look up and message",
    none: "Nothing",
  },
  service: { write: "Call", read: "Offer", "read-write": "Offer and call", none: "Nothing" },
  all: {
    write: "Publish, message, call services",
    read: "Read, look up, offer services",
    "read-write": "Do all, even offer services",
    none: "Nothing",
  },
};
/** @type {Options} */
const KINDS = [
  ["channel", "Channels"],
  ["person", "People"],
  ["service", "Services"],
];

/** @param {string} subject */
function parseSubject(subject) {
  const [, kind = "channel", name = subject] = /^(person|service):(.*)$/s.exec(subject) ?? [];
  return { kind, name: kind === "channel" ? name.replace(/^#/, "") : name };
}

/**
 * Says what a token or a rule cannot do despite its permissions, if anything.
 * @param {{ readonly warning?: string }} row
 */
export const renderLimit = ({ warning }) => warning && status("warn", `Warning: ${warning}`);

/**
 * Describes a permission: "Publish: The channels below builds".
 * @param {string} access
 * @param {string} subject
 */
export const describePermission = (access, subject) =>
  `${describeAccess(access, subject)}: ${describeSubject(subject)}`;

/**
 * @param {string} access
 * @param {string} subject
 */
const describeAccess = (access, subject) =>
  ACCESS_LABELS[subject === ">" ? "all" : parseSubject(subject).kind]?.[access] ?? access;

/** @param {string} subject */
function describeSubject(subject) {
  if (subject === ">") return "All channels, people and services";
  const { kind, name } = parseSubject(subject);
  if (kind === "channel") return describeChannels(name);
  if (name === ">") return kind === "person" ? "All people" : "All services";
  return `The ${kind} ${name}`;
}

/**
 * @param {ReadonlyState} state
 * @returns {Options}
 */
export const accountOptions = (state) =>
  state.admin.access.accounts.map(({ name }) => [name, fullName(state, name)]);

/** The fields that choose a subject and the access to it. */
export class PermissionFields {
  kind = "channel";
  channel = "";
  person = ">";
  service = "";
  access = "write";
  #picker;

  /** @param {() => void} redraw */
  constructor(redraw) {
    this.#picker = new Picker(redraw);
  }

  /** @param {Readonly<RuleInfo>} rule */
  fill({ subject, access }) {
    const { kind, name } = parseSubject(subject);
    return Object.assign(this, { kind, [kind]: name, access });
  }

  /** Returns the subject in the hub's notation. Throws if no channel is chosen. */
  readSubject() {
    if (this.kind === "person") return `person:${this.person}`;
    if (this.kind === "service") return `service:${this.service.trim() || ">"}`;
    if (!this.channel) throw new FieldError("subject", "Choose a channel.");
    return parseSubject(this.channel).kind === "channel" ? this.channel : `#${this.channel}`;
  }

  /** @param {string[]} accesses */
  renderAccess(accesses) {
    const kind = this.kind === "channel" && this.channel === ">" ? "all" : this.kind;
    /** @type {Options} */
    const options = accesses.map((value) => [value, ACCESS_LABELS[kind]?.[value] ?? value]);
    return line("May", select(this, "access", "May", options));
  }

  /**
   * @param {ReadonlyState} state
   * @param {Task} task
   * @param {string} id Distinguishes the forms that can be open together.
   */
  renderSubject(state, task, id) {
    const all = { placeholder: "All services" };
    /** @type {Options} */
    const people = [[">", "All people"], ...accountOptions(state)];
    const error = task.render("subject");
    return [
      line("Applies to", segments(this, "kind", `Subject of the ${id}`, KINDS)),
      this.kind === "channel" && channelLine(this.#picker, state, this),
      this.kind === "person" && line("Person", select(this, "person", "Person", people)),
      this.kind === "service" && line("Service", input(this, "service", "Service", all)),
      error && line(null, error),
    ];
  }
}

/** @type {Section} */
export function rulesSection({ state, actions: { admin } }, redraw) {
  const table = new Table("rules", ["May", "Applies to", "Set by"]);
  const task = new Task();
  /** @type {{ mode: "add" | "edit" | "check", who: string, fields: PermissionFields,
   *   rule?: Readonly<RuleInfo> } | null} */
  let opened = null;

  /**
   * @param {"add" | "edit" | "check"} mode
   * @param {Readonly<RuleInfo>} [rule]
   */
  function open(mode, rule) {
    const fields = new PermissionFields(redraw);
    opened = {
      mode,
      rule,
      who: rule?.who ?? "everyone",
      fields: rule ? fields.fill(rule) : fields,
    };
    task.clear();
  }

  function close() {
    opened = null;
    task.clear();
  }

  /**
   * @param {NonNullable<typeof opened>} draft
   * @param {string} subject
   */
  async function save({ who, rule, fields }, subject) {
    const { kind, name } = parseSubject(subject);
    const current = (await admin.fetchAccess()).rules.find((other) => {
      const parsed = parseSubject(other.subject);
      const isSame =
        foldName(other.who) === foldName(who) && parsed.kind === kind && parsed.name === name;
      return isSame && !other.implied;
    });
    const { access } = changesToSave("rule", {
      opened: rule && !rule.implied ? { access: String(rule.access) } : undefined,
      wanted: { access: fields.access },
      current,
    });
    if (access) await admin.setRule({ who, subject, access });
  }

  /** @param {NonNullable<typeof opened>} draft */
  function renderForm(draft) {
    const { mode, fields } = draft;
    const submit = async () => {
      const { who } = draft;
      const subject = fields.readSubject();
      if (mode !== "check") return save(draft, subject).then(close);
      const { allowed, reason } = await admin.checkAccess({
        who,
        subject,
        permission: fields.access,
      });
      const checked = `${who}, ${describePermission(fields.access, subject)}`;
      return status(allowed ? "good" : "bad", `${allowed ? "Yes" : "No"} (${checked}): ${reason}`);
    };
    /** @type {Options} */
    const accounts = [["everyone", "Everyone, even without a login"], ...accountOptions(state)];
    const subject =
      mode === "edit"
        ? [line("Rule", soft(`${draft.who}: ${describeSubject(fields.readSubject())}`))]
        : [
            line("Who", select(draft, "who", "Who", accounts, { autofocus: true })),
            ...fields.renderSubject(state, task, "rule"),
          ];
    const isCheck = mode === "check";
    return form(
      { submit: () => task.run(submit), className: "form opened" },
      ...subject,
      fields.renderAccess(isCheck ? ["write", "read"] : ["write", "read", "read-write", "none"]),
      line(
        null,
        inline(submitButton(isCheck ? "Check" : "Save rule"), button("Cancel", close, "bare")),
        task.render(),
      ),
    );
  }

  /** @param {Readonly<RuleInfo>} rule */
  function describe(rule) {
    const { who, subject, access, by } = rule;
    const key = `${who} ${subject}`;
    const prompt = {
      question: "Delete this rule?",
      consequence: `The role of ${who} and the remaining rules then decide.`,
      answer: "Delete",
    };
    const remove = () => admin.setRule({ who, subject, access: "default" });
    return {
      key,
      name: who === "everyone" ? "Everyone" : h("bdi", {}, displayName(state, who)),
      cells: [
        describeAccess(access, subject),
        renderLimit(rule) || describeSubject(subject),
        soft(by ? displayName(state, by) : "–"),
      ],
      actions: state.isAdmin
        ? [textButton("Edit", () => open("edit", rule)), table.askingButton(key, prompt, remove)]
        : [],
    };
  }

  return () => {
    const { rules, isLoaded } = state.admin.access;
    if (!isLoaded) return null;
    const controls = [
      button("Check access", () => open("check")),
      button("New rule", () => open("add")),
    ];
    return section(
      {
        title: "Access rules",
        note: HINTS.access.rules,
        controls: state.isAdmin && !opened ? controls : undefined,
      },
      opened && renderForm(opened),
      table.render(rules, describe, "No rules yet."),
    );
  };
}

/** @type {Section} */
export function bansSection({ state, actions: { admin } }) {
  const table = new Table("bans", ["Reason", "Until", "Set by"]);
  /** @param {Readonly<BanInfo>} ban */
  const describe = ({ target, reason, until, by }) => ({
    key: target,
    name: target,
    cells: [
      reason || "–",
      until ? formatMoment(until) : "Further notice",
      soft(by ? displayName(state, by) : "–"),
    ],
    actions: [textButton("Lift", () => table.open(target).run(() => admin.unban(target)))],
  });
  return () => {
    const { bans } = state.admin.access;
    return bans.length > 0 && section({ title: "Bans" }, table.render(bans, describe, null));
  };
}
