// The quick switcher: fuzzy search over conversations, channels, people and pages.

/** @import { ViewContext } from "../core/app.js" */
/** @import { Destination, PageDestination } from "../core/destinations.js" */
/** @import { Child } from "../lib/tree.js" */
/** @import { Shell } from "./shell.js" */

import { findDestinations } from "../core/destinations.js";
import { adminUrl, channelSettingsUrl, isHubConversation, kindOf, nameOf } from "../core/names.js";
import { conversationName, findPerson } from "../core/people.js";
import { $, closeOnBackdropClick, query } from "../lib/dom.js";
import { formatNumber } from "../lib/format.js";
import { h, icon } from "../lib/tree.js";
import { adminTabs } from "./admin/page.js";
import { channelIcon, conversationIcon, personLabel, renderLabel } from "./labels.js";
import { Listbox } from "./listbox.js";

/** @typedef {{ label: Child, hint: string, open: () => void }} Option */

const PAGES = [
  { label: "Inbox", hint: "notifications and mentions", url: "/?inbox" },
  { label: "All channels", hint: "browse and join", url: "/?channels" },
  { label: "Alerts", hint: "acknowledge, resolve, silence", url: "/?alerts" },
  { label: "On call", hint: "rotations, escalation policies", url: "/?oncall" },
  { label: "Monitors", hint: "watch jobs, devices and sites", url: "/?monitors" },
  { label: "How I am reached", hint: "devices, e-mail, phone", url: "/?contacts" },
  { label: "Set-up", hint: "first steps", url: "/?setup" },
];

export class Switcher {
  #state;
  #actions;
  #views;
  #dialog = query("#switcher", HTMLDialogElement);
  #input = query("#switcher input", HTMLInputElement);
  /** @type {Listbox<Option>} */
  #listbox = new Listbox(this.#input, $("#destinations"), (option) => {
    this.#dialog.close();
    option.open();
  });

  /**
   * @param {ViewContext} context
   * @param {Pick<Shell, "channelBrowser" | "channelDialog" | "settings">} views
   */
  constructor({ state, actions }, views) {
    this.#state = state;
    this.#actions = actions;
    this.#views = views;
    closeOnBackdropClick(this.#dialog);
    this.#input.addEventListener("input", () => this.#showMatches());
    this.#input.addEventListener("keydown", (event) => this.#listbox.handleKey(event));
  }

  /** @param {string} text The initial input, such as `@` to list people. */
  async toggle(text = "") {
    if (this.#dialog.open) {
      this.#dialog.close();
      return;
    }

    this.#input.value = text;
    this.#dialog.showModal();
    this.#showMatches();
    const { channels, people, subscriptions } = this.#actions;
    for (const refresh of [people.refresh(), subscriptions.refreshNames(), channels.refresh()]) {
      await refresh;
      // Do not replace the options while the user is choosing among them.
      if (this.#dialog.open && this.#listbox.isFirstActive) this.#showMatches();
    }
  }

  #showMatches() {
    const destinations = findDestinations(this.#state, this.#input.value, this.#pages());
    this.#listbox.show(destinations.map((destination) => this.#toOption(destination)));
  }

  /** @returns {PageDestination[]} */
  #pages() {
    const { channelDialog, settings } = this.#views;
    const tabs = adminTabs(this.#state).map(({ id, title, hint }) => ({
      label: title,
      hint,
      url: adminUrl(id),
    }));
    const { channels, current } = this.#state;
    const url = channelSettingsUrl(nameOf(current.key));
    const channel = { label: "Channel settings", hint: "topic, history, members", url };
    return [
      ...[...PAGES, ...tabs, ...(channels.membership ? [channel] : [])].map((page) => ({
        ...page,
        open: () => this.#actions.navigation.navigate(page.url),
      })),
      { label: "New channel", hint: "public or private", open: () => channelDialog.openNew() },
      { label: "Settings", hint: "name, notifications, shortcuts", open: () => settings.open() },
    ].map((page) => ({ type: "page", ...page }));
  }

  /**
   * @param {Destination} destination
   * @returns {Option}
   */
  #toOption(destination) {
    switch (destination.type) {
      case "page":
        return {
          ...destination,
          label: renderLabel(icon("forward", "", "kind"), destination.label),
        };
      case "browse":
        return {
          label: renderLabel(icon("tree", "", "kind"), "Show all matching channels"),
          hint: formatNumber(destination.count),
          open: () => this.#views.channelBrowser.open(destination.filter),
        };
      case "create": {
        const { name, isPrivate } = destination;
        const action = `Create ${isPrivate ? "private" : "public"} channel `;
        return {
          label: renderLabel(channelIcon(isPrivate), action, h("b", {}, name), "…"),
          hint: isPrivate ? "only for its members" : "open to everyone",
          open: () => this.#views.channelDialog.openNew({ name, isPrivate }),
        };
      }
      default: {
        const { key } = destination;
        return {
          label:
            kindOf(key) === "direct" && !isHubConversation(key)
              ? personLabel(this.#state, nameOf(key))
              : renderLabel(
                  conversationIcon(this.#state, destination),
                  conversationName(this.#state, key),
                ),
          hint: this.#hintFor(destination),
          open: () => this.#actions.navigation.open(key),
        };
      }
    }
  }

  /** @param {{ key: string, isPrivate?: boolean }} conversation */
  #hintFor({ key, isPrivate }) {
    const unreadCount = this.#state.conversations.get(key)?.unreadCount;
    if (unreadCount) return `${formatNumber(unreadCount)} unread`;
    if (isHubConversation(key)) return "from the hub";
    if (kindOf(key) === "pattern") return "all matching channels";
    if (kindOf(key) === "channel") return isPrivate ? "private channel" : "channel";
    return findPerson(this.#state, nameOf(key))?.bot ? "program" : "direct message";
  }
}
