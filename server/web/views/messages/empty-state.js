// The content of an empty conversation: how to begin, or the start page's channel list.

/** @import { ReadonlyState, ViewContext } from "../../core/app.js" */
/** @import { Child } from "../../lib/tree.js" */

import { partitionChannels } from "../../core/channels.js";
import { acceptsScripts, channelKey, kindOf, nameOf, urlOf } from "../../core/names.js";
import { fullName } from "../../core/people.js";
import { pluralize } from "../../lib/format.js";
import { h, icon } from "../../lib/tree.js";
import { channelIcon } from "../labels.js";

const MAX_CHANNELS = 20;

/**
 * @param {string} title
 * @param {string} text
 * @param {Child} [extra]
 */
function renderIntro(title, text, extra) {
  const content = h("div", { class: "content" }, h("h2", {}, title), h("p", {}, text), extra);
  return h("li", { key: "intro", class: "message" }, content);
}

/**
 * Lists people's channels, and links to the channel browser for all others.
 * @param {ReadonlyState} state
 */
function renderChannelList(state) {
  const { team, machine } = partitionChannels(state);
  const total = team.length + machine.length + state.channels.omitted;
  const links = (total <= MAX_CHANNELS ? [...team, ...machine] : team)
    .slice(0, MAX_CHANNELS)
    .map(({ name, topic, followers, private: isPrivate }) =>
      h(
        "a",
        { href: urlOf(channelKey(name)) },
        h("b", { class: "label" }, channelIcon(isPrivate), h("bdi", {}, name)),
        h("span", {}, topic),
        h("small", {}, followers ? pluralize(followers, "person", "people") : ""),
      ),
    );
  const browse = h("a", { href: "/?channels" }, `Browse all ${pluralize(total, "channel")}`);
  return h(
    "div",
    {},
    h("div", { class: "channel-list" }, ...links),
    links.length < total && h("p", { class: "browse" }, browse),
  );
}

/**
 * @param {ReadonlyState} state
 * @param {ViewContext["actions"]} actions
 */
export function renderEmptyState(state, actions) {
  const { current, serverAddresses } = state;
  if (current.error || !serverAddresses) return [];
  if (!current.key) {
    const hint = "The channels that you join appear in the sidebar.";
    return [renderIntro("Join a channel", hint, renderChannelList(state))];
  }

  const name = nameOf(current.key);
  switch (kindOf(current.key)) {
    case "direct":
      return [
        renderIntro(
          "No messages yet",
          `Messages that you send here go only to ${fullName(state, name)}.`,
        ),
      ];
    case "pattern":
      return [
        renderIntro("No messages yet", `Messages from channels matching ${name} appear here.`),
      ];
    default: {
      if (!acceptsScripts(current.key)) return [renderIntro("No messages yet", "")];
      if (current.hasChecks) {
        return [renderIntro("No alerts or messages", "The hub's checks appear only in the chart.")];
      }
      const readers = current.isPrivate
        ? `Only the members of ${name} and the hub's admins can read this channel. `
        : "";
      const text = `${readers}Type the first message below, or let a script send it.`;
      const onclick = () => actions.scripts.prompt(name);
      const connect = h(
        "button",
        { class: "button", onclick },
        icon("terminal"),
        "Connect a script",
      );
      return [renderIntro("No messages yet", text, connect)];
    }
  }
}
