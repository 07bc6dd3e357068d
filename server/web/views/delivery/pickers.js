// Controls that choose channels, people and targets, so that nobody has to know their notation.

/** @import { ReadonlyState } from "../../core/app.js" */
/** @import { Child } from "../../lib/tree.js" */
/** @import { Options } from "../controls.js" */

import { kindOf } from "../../core/names.js";
import { displayName, foldName } from "../../core/people.js";
import { searchForm } from "../../lib/text.js";
import { createElement, h, icon } from "../../lib/tree.js";
import { hint, iconButton, input, line, segments, status } from "../controls.js";
import { HINTS } from "../hints.js";
import { renderLabel } from "../labels.js";
import { Listbox } from "../listbox.js";
import { canBePaged, describeChannels } from "./descriptions.js";

/**
 * @typedef {object} Item
 * @property {string} value
 * @property {string} icon
 * @property {string} text
 * @property {string} [note]
 * @property {boolean} [isTrouble] Whether the note is a warning.
 * @property {boolean} [isAlwaysListed] Whether the item is offered whatever has been typed.
 */

const MAX_OPTIONS = 10;
let pickerCount = 0;

/** @param {Item} item */
const renderNote = ({ note, isTrouble }) =>
  note && (isTrouble ? status("warn", note) : h("i", {}, note));

/** A combobox that shows the chosen items as chips, and suggests others as the user types. */
export class Picker {
  #list = createElement(
    h("ul", {
      class: "popup",
      role: "listbox",
      id: `picker-${pickerCount++}`,
      hidden: true,
    }),
  );
  #input = createElement(
    h("input", {
      role: "combobox",
      placeholder: "Add…",
      autocomplete: "off",
      autocapitalize: "none",
      "aria-controls": this.#list.id,
      "aria-autocomplete": "list",
      "aria-expanded": "false",
    }),
  );
  /** @type {Listbox<{ label: Child, hint?: Child, value: string }>} */
  #listbox;
  /** @type {(text: string) => Item[]} */
  #find = () => [];
  /** @type {(value: string) => void} */
  #add = () => {};

  /** @param {() => void} redraw */
  constructor(redraw) {
    const field = this.#input;
    /** @param {{ label: Child, value: string }} item */
    const choose = ({ value }) => {
      field.value = "";
      this.#show([]);
      this.#add(value);
      redraw();
    };
    this.#listbox = new Listbox(field, this.#list, choose);
    const open = () => this.#show(this.#find(field.value.trim()));
    field.oninput = open;
    field.onclick = open;
    field.onblur = () => {
      const text = field.value.trim();
      const typed = this.#find(text).find(({ value }) => value === text);
      // The field stays active if the whole window loses the focus.
      if (typed && document.activeElement !== field) choose({ label: text, value: text });
      else this.#show([]);
    };
    field.onkeydown = (event) => {
      if (event.key === "Escape") {
        field.value = "";
        this.#show([]);
      }
      if (event.key === "Tab" || this.#listbox.handleKey(event)) return;
      if (event.key !== "ArrowDown" && event.key !== "Enter") return;
      event.preventDefault();
      open();
    };
  }

  /**
   * @param {object} options
   * @param {string} options.label
   * @param {Item[]} options.chosen
   * @param {(text: string) => Item[]} options.offer Returns the items, which the picker filters.
   * @param {(values: string[]) => void} options.onChange
   * @param {boolean} [options.isOrdered] Whether the user can change the order.
   */
  render({ label, chosen, offer, onChange, isOrdered }) {
    const values = chosen.map(({ value }) => value);
    this.#input.ariaLabel = label;
    this.#list.ariaLabel = "Suggestions";
    this.#add = (value) => onChange([...values, value]);
    this.#find = (text) => {
      const items = offer(text).filter(({ value }) => !values.includes(value));
      /** @param {Item} item */
      const matches = (item) => searchForm(`${item.text} ${item.value}`).includes(searchForm(text));
      return [
        ...items.filter((item) => !item.isAlwaysListed && matches(item)).slice(0, MAX_OPTIONS),
        ...items.filter((item) => item.isAlwaysListed),
      ];
    };

    const chips = chosen.map((item, index) => {
      const others = values.toSpliced(index, 1);
      const moveUp = () => onChange(others.toSpliced(index - 1, 0, item.value));
      return h(
        "span",
        { class: "chip" },
        isOrdered && index > 0
          ? iconButton("back", `Move ${item.text} up`, moveUp)
          : icon(item.icon),
        h("span", {}, item.text),
        renderNote(item),
        iconButton("close", `Remove ${item.text}`, () => onChange(others)),
      );
    });
    return h("div", { class: "picker" }, h("span", {}, ...chips), this.#input, this.#list);
  }

  /** @param {Item[]} items */
  #show(items) {
    this.#input.ariaExpanded = String(items.length > 0);
    this.#listbox.show(
      items.map((item) => ({
        value: item.value,
        label: renderLabel(icon(item.icon, "", "kind"), item.text),
        hint: renderNote(item),
      })),
    );
  }
}

/**
 * @param {ReadonlyState} state
 * @param {string} value A channel, a pattern, or a channel with the pattern for those below it.
 * @returns {Item}
 */
export function channelItem({ availableChannels }, value) {
  const isPrivate = availableChannels?.some((row) => row.private && row.name === value);
  return { value, icon: isPrivate ? "lock" : "hash", text: describeChannels(value) };
}

/**
 * Offers the hub's channels, the name that has been typed, and the channels below each.
 * @param {ReadonlyState} state
 * @param {string} text
 * @param {"with-below" | "only-below"} branches Whether a branch includes the channel at its root.
 */
export function offerChannels(state, text, branches) {
  const known = (state.availableChannels ?? []).map(({ name }) => name);
  const matching = known.filter((name) => searchForm(name).includes(searchForm(text)));
  const names = matching.slice(0, MAX_OPTIONS);
  const roots = new Set(names.flatMap((name) => name.split(".").slice(0, -1).join(".") || []));
  const typed = /^[^\s,]+$/.test(text) ? [text] : [];
  if (typed.length && kindOf(text) === "channel") roots.add(text);

  const values = [...new Set([...names, ...roots, ...typed])].flatMap((name) => {
    if (!roots.has(name)) return name;
    return [name, branches === "with-below" ? `${name},${name}.>` : `${name}.>`];
  });
  // What has been typed is always on offer, because a channel need not exist yet.
  return [...new Set([...values, ">"])].map((value) => ({
    ...channelItem(state, value),
    isAlwaysListed:
      (!text && value === ">") ||
      (!known.includes(text) && [text, `${text}.>`].includes(value.split(",")[0] ?? "")),
  }));
}

/**
 * Renders a picker for one channel, or for the channels below one.
 * @param {Picker} picker
 * @param {ReadonlyState} state
 * @param {{ channel: string }} draft
 */
export const channelLine = (picker, state, draft) =>
  line(
    "Channel",
    picker.render({
      label: "Channel",
      chosen: draft.channel ? [channelItem(state, draft.channel)] : [],
      offer: (text) => offerChannels(state, text, "only-below"),
      onChange(values) {
        draft.channel = values.at(-1) ?? "";
      },
    }),
  );

/**
 * Returns the item for an account, with a warning if an admin's lists show that it is unreachable.
 * @param {ReadonlyState} state
 * @param {string} name
 * @returns {Item}
 */
export function personItem(state, name, prefix = "") {
  const { items, isLoaded, isTruncated } = state.delivery.othersContacts;
  const methods = items.filter(({ person }) => person === foldName(name));
  const isTrouble = isLoaded && !isTruncated && !methods.some(canBePaged);
  const reason = methods.length ? "no working method" : "no contact method";
  const note = isTrouble ? reason : undefined;
  return { value: prefix + name, icon: "person", text: displayName(state, name), note, isTrouble };
}

/**
 * Offers all accounts, people before programs.
 * @param {ReadonlyState} state
 */
export const offerPeople = (state, prefix = "") =>
  [...state.people.values()]
    .sort((a, b) => Number(a.bot ?? false) - Number(b.bot ?? false))
    .map(({ name }) => personItem(state, name, prefix));

const PHONE = {
  field: "Number",
  type: "tel",
  pattern: /^\+\d{7,15}$/,
  advice: HINTS.address.phone,
};
const WEB_ADDRESS = {
  field: "URL",
  type: "text",
  pattern: /^https?:\/\/\S+$/,
  advice: HINTS.address.url,
};
/**
 * How the address of each kind of target is entered. One without a `field` has none.
 * @type {Record<string, { name: string, prefix: string } & Partial<typeof PHONE>>}
 */
const TARGETS = {
  webpush: { name: "Device", prefix: "" },
  ntfy: { name: "ntfy app", prefix: "ntfy" },
  mail: {
    name: "E-mail",
    prefix: "mailto:",
    field: "Address",
    pattern: /^[^\s@]+@[^\s@]+$/,
    advice: HINTS.address.mail,
  },
  sms: { name: "SMS", prefix: "sms:", ...PHONE },
  call: { name: "Call", prefix: "call:", ...PHONE },
  pushover: {
    name: "Pushover",
    prefix: "pushover:",
    field: "User key",
    pattern: /^[a-z\d]{30}$/i,
    advice: HINTS.address.pushover,
  },
  telegram: {
    name: "Telegram",
    prefix: "telegram:",
    field: "Chat ID",
    pattern: /^(-?\d+|@\w+)(:\d+)?$/,
    advice: HINTS.address.telegram,
  },
  slack: { name: "Slack", prefix: "slack:", ...WEB_ADDRESS },
  discord: { name: "Discord", prefix: "discord:", ...WEB_ADDRESS },
  webhook: { name: "Webhook", prefix: "", ...WEB_ADDRESS },
  apprise: { name: "Apprise", prefix: "apprise:", ...WEB_ADDRESS },
  "ntfy-ios": { name: "ntfy for iOS", prefix: "ntfy-ios" },
};
/** The kinds of target that routes and policies can have. */
export const OUTSIDE_KINDS = ["slack", "discord", "mail", "telegram", "webhook", "apprise"];

/** @param {string} kind */
export const targetName = (kind) => TARGETS[kind]?.name ?? kind;

/** The fields for the kind and the address of a target. */
export class TargetFields {
  address = "";
  botToken = "";
  /** The kind and the address that were last refused. */
  #refused = "";

  /** @param {string} kind */
  constructor(kind) {
    this.kind = kind;
  }

  /** Says what a valid address looks like. */
  get advice() {
    return TARGETS[this.kind]?.advice ?? "";
  }

  /** Returns the target in the hub's notation, or `null` after marking the address as invalid. */
  read() {
    const { prefix = "", type, field, pattern } = TARGETS[this.kind] ?? {};
    if (!field) return prefix;
    const address = type === "tel" ? this.address.replace(/[\s().-]/g, "") : this.address.trim();
    const bot = this.kind === "telegram" && this.botToken.trim();
    if (pattern?.test(address)) return `${prefix}${bot ? `${bot}/` : ""}${address}`;
    this.#refused = `${this.kind} ${this.address}`;
    return null;
  }

  /**
   * @param {string[]} kinds
   * @param {{ mayUseOwnBot: boolean, unavailable?: Child }} options `unavailable` says why the chosen
   *   kind cannot be added.
   */
  render(kinds, { mayUseOwnBot, unavailable }) {
    const { field, type = "text", advice } = (!unavailable && TARGETS[this.kind]) || {};
    const isInvalid = this.#refused === `${this.kind} ${this.address}`;
    /** @type {Options} */
    const options = kinds.map((kind) => [kind, targetName(kind)]);
    const id = `advice-${kinds.length}-${this.kind}`;
    const props = { type, size: 32, "aria-invalid": String(isInvalid), "aria-describedby": id };
    const secret = { type: "password", size: 32 };
    return [
      line("Kind", segments(this, "kind", "Kind", options), unavailable && hint(unavailable)),
      field &&
        line(
          field,
          input(this, "address", field, props),
          h("p", { class: "hint", id, role: "status" }, isInvalid ? status("bad", advice) : advice),
        ),
      field &&
        mayUseOwnBot &&
        this.kind === "telegram" &&
        line(
          "Bot token",
          input(this, "botToken", "Bot token", secret),
          hint(HINTS.address.telegramBot),
        ),
    ];
  }
}
