// The page that lists all channels: first those that people use, then the rest as a tree.
//
// Only expanded branches are rendered, a page of rows at a time, so the cost does not depend on the
// number of channels.

/** @import { ViewContext } from "../../core/app.js" */
/** @import { TreeNode } from "../../core/channels.js" */
/** @import { ChannelInfo } from "../../core/protocol.js" */
/** @import { Child } from "../../lib/tree.js" */

import { partitionChannels, treeLevel } from "../../core/channels.js";
import { hasJoined } from "../../core/conversations.js";
import { channelKey, channelTitle, previewUrl } from "../../core/names.js";
import { $, query } from "../../lib/dom.js";
import { formatNumber, pluralize } from "../../lib/format.js";
import { searchForm, singleLine } from "../../lib/text.js";
import { h, icon, renderTree } from "../../lib/tree.js";
import { textButton } from "../controls.js";
import { renderSection } from "../delivery/parts.js";
import { channelIcon, renderLabel } from "../labels.js";

const PAGE_SIZE = 100;
/** A filter with at most this many matches shows them as a list instead of a tree. */
const MAX_FLAT_MATCHES = 30;
/** The key of the first section's row limit. It is not a valid path. */
const TEAM_LIST = ".";

/**
 * @param {Readonly<Pick<ChannelInfo, "name" | "private">>} channel
 * @param {string} label
 * @param {Child} detail
 * @param {string} [status]
 */
const renderChannel = (channel, label, detail, status) =>
  h(
    "li",
    {},
    h(
      "a",
      { class: "tree-row", href: previewUrl(channelKey(channel.name)), title: channel.name },
      renderLabel(channelIcon(channel.private), channelTitle(label)),
      detail,
      status && h("small", {}, status),
    ),
  );

export class ChannelBrowser {
  #state;
  #actions;
  #pane = $("#channel-browser");
  #filter = query("#channel-filter", HTMLInputElement);
  #results = $("#channel-results");
  /** @type {Set<string>} The paths of the expanded branches. */
  #expanded = new Set();
  /** @type {Map<string, number>} The number of rows by path, where the user has asked for more. */
  #limits = new Map();
  /** @type {unknown[]} The inputs of the last render. */
  #inputs = [];

  /**
   * @param {ViewContext} context
   * @param {() => void} onNewChannel
   */
  constructor({ state, actions, on }, onNewChannel) {
    this.#state = state;
    this.#actions = actions;
    $("#new-channel").onclick = onNewChannel;
    this.#filter.oninput = () => this.#update();
    on("route", () => {
      this.#pane.hidden = state.page !== "channels";
      this.#inputs = [];
      if (this.#pane.hidden) this.#results.replaceChildren();
    });
  }

  /** @param {string} filter */
  open(filter) {
    this.#filter.value = filter;
    this.#actions.navigation.navigate("/?channels");
  }

  render() {
    if (this.#pane.hidden) return;
    const { availableChannels, channels, conversations, people } = this.#state;
    const inputs = [availableChannels, channels.values, channels.error, conversations.size, people];
    if (inputs.every((input, index) => input === this.#inputs[index])) return;
    this.#inputs = inputs;
    this.#update();
  }

  /** @param {string} path */
  #toggleBranch(path) {
    if (this.#expanded.delete(path)) return;
    this.#expanded.add(path);
    this.#actions.channels.loadValues(`#${path}.>`);
  }

  #update() {
    const { availableChannels, channels } = this.#state;
    const groups = partitionChannels(this.#state);
    // A retained value can outlive the history of its channel.
    const others = new Set([...groups.machine.map(({ name }) => name), ...channels.values.keys()]);
    for (const { name } of groups.team) others.delete(name);

    const words = searchForm(this.#filter.value).split(/\s+/).filter(Boolean);
    /** @param {string} text */
    const matches = (text) => words.every((word) => searchForm(text).includes(word));
    const team = groups.team.filter(({ name, topic }) => matches(`${name} ${topic}`));
    const machine = [...others].filter(matches);
    const isFlat = words.length > 0 && machine.length <= MAX_FLAT_MATCHES;
    const nodes = isFlat
      ? machine.map((path) => ({ path, label: path, descendants: null }))
      : treeLevel(machine, "");

    const count = pluralize(team.length + machine.length, words.length ? "result" : "channel");
    const limit = channels.isTruncated ? ". The hub has more than it can list." : "";
    const status = channels.error ?? (availableChannels ? count + limit : "");
    renderTree($("#channel-browser .topic"), [status]);
    const teamList = this.#renderList(TEAM_LIST, team, (row) => this.#renderTeamChannel(row));
    const sections = [
      team.length > 0 && renderSection("Team", null, teamList),
      nodes.length > 0 && renderSection("Programs", null, this.#renderBranch("", nodes)),
    ];
    renderTree(this.#results, sections, () => this.#update());
  }

  /**
   * Renders the first pages of a list, and a button for the next one.
   * @template T
   * @param {string} path
   * @param {readonly T[]} items
   * @param {(item: T) => Child} renderItem
   */
  #renderList(path, items, renderItem) {
    const limit = this.#limits.get(path) ?? PAGE_SIZE;
    const rows = items.slice(0, limit).map(renderItem);
    const rest = items.length - rows.length;
    const showMore = () => this.#limits.set(path, limit + PAGE_SIZE);
    const more = h("li", {}, textButton(`Show more (${formatNumber(rest)})`, showMore));
    return h("ul", { class: "tree" }, ...rows, rest > 0 && more);
  }

  /** @param {Readonly<ChannelInfo>} channel */
  #renderTeamChannel(channel) {
    const { name, topic, followers } = channel;
    const status = [
      hasJoined(this.#state.conversations, channelKey(name)) && "joined",
      followers && pluralize(followers, "person", "people"),
    ];
    const detail = topic ? h("span", {}, singleLine(topic)) : this.#renderValue(name);
    return renderChannel(channel, name, detail, status.filter(Boolean).join(" · "));
  }

  /** @param {string} channel */
  #renderValue(channel) {
    return h("span", { class: "value" }, this.#state.channels.values.get(channel));
  }

  /**
   * @param {string} parent
   * @param {TreeNode[]} nodes
   * @returns {Child}
   */
  #renderBranch(parent, nodes) {
    return this.#renderList(parent, nodes, ({ path, label, descendants }) => {
      if (!descendants) return renderChannel({ name: path }, label, this.#renderValue(path));
      const isExpanded = this.#expanded.has(path);
      const onclick = () => this.#toggleBranch(path);
      const button = h(
        "button",
        { class: "tree-row", "aria-expanded": String(isExpanded), onclick },
        renderLabel(icon("forward", "", "kind"), label),
        h("small", {}, pluralize(descendants.length, "channel")),
      );
      return h(
        "li",
        {},
        button,
        isExpanded && this.#renderBranch(path, treeLevel(descendants, path)),
      );
    });
  }
}
