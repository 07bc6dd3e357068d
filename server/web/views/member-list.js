// The panel that lists the users and bots in the current conversation.

/** @import { ReadonlyState, ViewContext } from "../core/app.js" */
/** @import { SearchBar } from "./search.js" */

import { isBot, kindOf, nameOf, urlOf } from "../core/names.js";
import { $, el, morph } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";

/** @typedef {ReadonlyState["members"][number]} Member */

const MAX_ROWS = 500;
/** The viewport width at which the panel fits beside the messages. Must match hubbub.css. */
const WIDE_LAYOUT = "(width >= 60rem)";

export class MemberList {
  #state;
  #actions;
  #pane = $("#conversation");
  /** @type {readonly Member[] | undefined} */
  #renderedMembers;

  /**
   * @param {ViewContext} context
   * @param {SearchBar} search
   */
  constructor({ state, actions, on }, search) {
    this.#state = state;
    this.#actions = actions;
    $("#toggle-members").onclick = () => this.toggle();
    $("#members-search").onclick = () => search.open();
    $("#members-mute").onclick = () => actions.navigation.toggleMute();
    $("#leave").onclick = () => actions.navigation.leave(state.current.key);
    on("conversationSwitched", () => this.#pane.classList.remove("members-overlay"));
  }

  /** Toggles the panel. On narrow screens it covers the messages, and the choice is not saved. */
  toggle() {
    if (matchMedia(WIDE_LAYOUT).matches) {
      this.#actions.session.setPreferences({ showMembers: !this.#state.preferences.showMembers });
    } else {
      this.#pane.classList.toggle("members-overlay");
    }
    this.render();
    this.#actions.subscriptions.refreshDetails();
  }

  render() {
    const { current, members, preferences } = this.#state;
    const { key, isMuted } = current;
    this.#pane.classList.toggle("with-members", preferences.showMembers);
    $("#toggle-members").setAttribute("aria-pressed", String($(".members").checkVisibility()));
    $("#member-actions").hidden = !key;
    $("#members-mute").textContent = isMuted ? "Unmute" : "Mute";
    $("#leave").textContent =
      kindOf(key) === "direct" ? "Close conversation" : `Leave ${nameOf(key)}`;

    if (members === this.#renderedMembers) return;
    this.#renderedMembers = members;
    const unique = this.#deduplicate(members).sort((a, b) => a.name.localeCompare(b.name));
    morph($("#member-groups"), [
      ...this.#renderGroup(
        unique.filter((member) => !isBot(member)),
        "user",
      ),
      ...this.#renderGroup(unique.filter(isBot), "bot"),
    ]);
  }

  /**
   * Returns one connection for each name on each server, preferring connections that are not bots.
   * @param {readonly Member[]} members
   */
  #deduplicate(members) {
    /** @type {Map<string, Member>} */
    const byAddress = new Map();
    for (const member of members) {
      const existing = byAddress.get(this.#addressOf(member));
      if (!existing || isBot(existing)) byAddress.set(this.#addressOf(member), member);
    }
    return [...byAddress.values()];
  }

  /** @param {Member} member */
  #addressOf({ name, server }) {
    return server === this.#state.user.server ? name : `${name}@${server}`;
  }

  /**
   * @param {Member[]} members
   * @param {string} noun
   */
  #renderGroup(members, noun) {
    if (!members.length) return [];
    const rows = members.slice(0, MAX_ROWS).map((member) => {
      const { name, server, welcome: awayMessage } = member;
      const detail = awayMessage || (server !== this.#state.user.server && `on ${server}`);
      return el(
        "li",
        { class: awayMessage ? "away" : isBot(member) && "bot" },
        el("a", { href: urlOf(`@${this.#addressOf(member)}`) }, name),
        detail && el("small", {}, detail),
      );
    });
    return [el("h2", {}, pluralize(members.length, noun)), el("ul", {}, ...rows)];
  }
}
