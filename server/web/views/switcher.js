// The quick switcher: fuzzy search over conversations, channels, users and pages.

/** @import { ViewContext } from "../core/app.js" */
/** @import { SettingsDialog } from "./settings.js" */

import { sortConversations } from "../core/conversations.js";
import { kindOf, nameOf } from "../core/names.js";
import { $, closeOnBackdropClick, query } from "../lib/dom.js";
import { hasOnlyNameCharacters, matchRank, Rank } from "../lib/text.js";
import { Listbox } from "./listbox.js";

/**
 * A conversation or a page that the switcher can open. Only conversations have a `key`.
 * @typedef {{ key?: string, label: string, hint: string, open: () => void }} Destination
 */

const MAX_RESULTS = 12;
const DELIVERY_PAGES = [
  { label: "Alerts", hint: "acknowledge, resolve, silence", url: "/?alerts" },
  { label: "Monitors", hint: "heartbeats of jobs", url: "/?monitors" },
  { label: "Routes", hint: "devices, webhooks, e-mail", url: "/?routes" },
];

export class Switcher {
  #state;
  #actions;
  #settings;
  #dialog = query("#switcher", HTMLDialogElement);
  #input = query("#switcher input", HTMLInputElement);
  /** @type {Listbox<Destination>} */
  #listbox = new Listbox(this.#input, $("#destinations"), (destination) => {
    this.#dialog.close();
    destination.open();
  });

  /**
   * @param {ViewContext} context
   * @param {SettingsDialog} settings
   */
  constructor({ state, actions }, settings) {
    this.#state = state;
    this.#actions = actions;
    this.#settings = settings;
    closeOnBackdropClick(this.#dialog);
    this.#input.addEventListener("input", () => this.#showMatches());
    this.#input.addEventListener("keydown", (event) => this.#listbox.handleKey(event));
  }

  async toggle() {
    if (this.#dialog.open) {
      this.#dialog.close();
      return;
    }

    this.#input.value = "";
    this.#dialog.showModal();
    this.#showMatches();
    await this.#actions.subscriptions.refreshNames();
    if (this.#dialog.open) this.#showMatches();
  }

  #showMatches() {
    const text = this.#input.value.trim().replace(/^#/, "");
    const isUserQuery = text.startsWith("@");
    const name = text.replace(/^@/, "");
    const destinations = this.#destinations();
    const matches = destinations
      .filter(({ key }) => !isUserQuery || key?.startsWith("@"))
      .map((destination) => ({ destination, rank: matchRank(destination.label, name) }))
      .filter(({ rank }) => rank !== Rank.NONE)
      .sort((a, b) => a.rank - b.rank)
      .slice(0, MAX_RESULTS)
      .map(({ destination }) => destination);

    const isValidName = isUserQuery
      ? /^\S+$/.test(name)
      : !name.startsWith(" ") && hasOnlyNameCharacters(name);
    const exists = destinations.some(({ key, label }) => key && label === name);
    if (isValidName && !exists) {
      matches.push(
        this.#conversationDestination(text, isUserQuery ? "new message" : "join or create"),
      );
    }
    this.#listbox.show(matches);
  }

  /** @returns {Destination[]} */
  #destinations() {
    const { conversations, knownNames, user } = this.#state;
    const joined = sortConversations(conversations)
      .sort(
        (a, b) =>
          b.mentionCount - a.mentionCount || Math.sign(b.unreadCount) - Math.sign(a.unreadCount),
      )
      .map(({ key, unreadCount }) => {
        if (unreadCount) return this.#conversationDestination(key, `${unreadCount} unread`);
        return this.#conversationDestination(key, kindOf(key) === "direct" ? "user" : "");
      });
    const channels = knownNames.channels
      .filter((name) => !conversations.has(name))
      .map((name) => this.#conversationDestination(name, "channel"));
    const users = knownNames.users
      .filter((name) => name !== user.name && !conversations.has(`@${name}`))
      .map((name) => this.#conversationDestination(`@${name}`, "user"));
    return [
      ...joined,
      ...channels,
      ...users,
      {
        label: "Dashboard",
        hint: "servers, clients, accounts",
        open: () => this.#actions.navigation.navigate("/?hub"),
      },
      ...DELIVERY_PAGES.map(({ label, hint, url }) => ({
        label,
        hint,
        open: () => this.#actions.navigation.navigate(url),
      })),
      {
        label: "Settings",
        hint: "name, notifications, shortcuts",
        open: () => this.#settings.open(),
      },
    ];
  }

  /**
   * @param {string} key
   * @param {string} hint
   * @returns {Destination}
   */
  #conversationDestination(key, hint) {
    return { key, label: nameOf(key), hint, open: () => this.#actions.navigation.open(key) };
  }
}
