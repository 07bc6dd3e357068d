// The panel that lists the people and programs in the current conversation, including offline members.

/** @import { ViewContext } from "../core/app.js" */
/** @import { ChannelDialog } from "./channels/dialog.js" */

import {
  channelSettingsUrl,
  channelTitle,
  isBot,
  kindOf,
  NOTICES_KEY,
  nameOf,
  urlOf,
} from "../core/names.js";
import { displayName, findPerson, foldName, fullName } from "../core/people.js";
import { $ } from "../lib/dom.js";
import { pluralize } from "../lib/format.js";
import { h, renderTree } from "../lib/tree.js";
import { presenceIcon } from "./labels.js";

/**
 * @typedef {object} Member
 * @property {string} name
 * @property {string} address The name, with its server if that is needed to reach the client.
 * @property {boolean} isOnline
 * @property {boolean} isBot
 * @property {string | null} [awayMessage]
 * @property {string} [detail]
 */

const MAX_ROWS = 500;
/** The viewport width at which the panel fits beside the messages. Must match hubbub.css. */
const WIDE_LAYOUT = "(width >= 60rem)";

export class MemberList {
  #state;
  #actions;
  #pane = $("#conversation");
  /** @type {unknown[]} The inputs of the last render. */
  #inputs = [];

  /**
   * @param {ViewContext} context
   * @param {ChannelDialog} channelDialog
   */
  constructor({ state, actions, on }, channelDialog) {
    this.#state = state;
    this.#actions = actions;
    $("#toggle-members").onclick = () => this.toggle();
    $("#leave").onclick = () => {
      if (this.#isPrivateMember) channelDialog.openLeave();
      else actions.navigation.leave(state.current.key);
    };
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
    const { channels, current, members, people, preferences } = this.#state;
    const { key } = current;
    this.#pane.classList.toggle("with-members", preferences.showMembers);
    $("#toggle-members").setAttribute("aria-pressed", String($(".members").checkVisibility()));
    $("#member-actions").hidden = !key || Boolean(current.isPreview);
    // The hub refuses to close the conversation that holds its security notices.
    $("#leave").hidden = key === NOTICES_KEY && Boolean(current.channel);
    $("#leave").textContent =
      kindOf(key) === "direct" ? "Close conversation" : `Leave ${channelTitle(nameOf(key))}`;

    $("#channel-settings").hidden = !channels.membership;
    $("#channel-settings").setAttribute("href", channelSettingsUrl(nameOf(key)));

    const inputs = [key, members, channels.membership, people];
    if (inputs.every((input, index) => input === this.#inputs[index])) return;
    this.#inputs = inputs;
    const all = this.#collectMembers();
    const persons = all.filter((member) => !member.isBot);
    const bots = all.filter((member) => member.isBot);
    renderTree($("#member-groups"), [
      ...this.#renderGroup(persons, pluralize(persons.length, "person", "people")),
      ...this.#renderGroup(bots, pluralize(bots.length, "program")),
    ]);
  }

  /** An admin can read a private channel without being a member. */
  get #isPrivateMember() {
    const { channels, user } = this.#state;
    const members = channels.membership?.private ? channels.membership.members : [];
    return members.some((name) => foldName(name) === foldName(user.account ?? ""));
  }

  /** Merges the accounts that belong to the conversation with the clients that are connected. */
  #collectMembers() {
    const state = this.#state;
    const { key } = state.current;
    const { membership } = state.channels;
    /** @type {Map<string, Member>} By folded address. */
    const byAddress = new Map();

    for (const name of kindOf(key) === "direct" ? [nameOf(key)] : (membership?.members ?? [])) {
      const person = findPerson(state, name);
      if (!person && !membership) continue;
      byAddress.set(foldName(name), {
        name,
        address: name,
        isOnline: person?.online ?? false,
        isBot: person?.bot ?? false,
        detail: membership?.private && name === membership.owner ? "owner" : undefined,
      });
    }

    for (const client of state.members) {
      const { name, server, welcome } = client;
      const person = findPerson(state, name);
      // An account is the same on every server, but other names are unique only per server.
      const isRemote = !person && server !== state.user.server;
      const address = isRemote ? `${name}@${server}` : name;
      const known = byAddress.get(foldName(address));
      byAddress.set(foldName(address), {
        name,
        address,
        isOnline: true,
        isBot: isBot(client) && (known?.isBot ?? (!person || Boolean(person.bot))),
        awayMessage: known?.awayMessage || welcome,
        detail: isRemote ? `on ${server}` : known?.detail,
      });
    }
    return [...byAddress.values()].sort((a, b) => a.name.localeCompare(b.name));
  }

  /**
   * @param {Member[]} members
   * @param {string} heading
   */
  #renderGroup(members, heading) {
    if (!members.length) return [];
    const rows = members.slice(0, MAX_ROWS).map((member) => {
      const { name, address, awayMessage } = member;
      const detail = awayMessage || member.detail;
      return h(
        "li",
        { class: awayMessage ? "away" : member.isBot && "bot" },
        h(
          "a",
          { class: "label", href: urlOf(`@${address}`), title: fullName(this.#state, name) },
          presenceIcon(member.isOnline, member.isBot),
          h("bdi", {}, displayName(this.#state, name)),
        ),
        detail && h("small", {}, detail),
      );
    });
    return [h("h2", {}, heading), h("ul", {}, ...rows)];
  }
}
