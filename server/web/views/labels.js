// The icons and names that tell channels, private channels, patterns and people apart.

/** @import { ReadonlyState } from "../core/app.js" */
/** @import { Child } from "../lib/tree.js" */

import { HEALTH_CHANNEL, isHubConversation, kindOf, nameOf } from "../core/names.js";
import { conversationName, displayName, findPerson, foldName } from "../core/people.js";
import { h, icon } from "../lib/tree.js";

/**
 * @param {boolean} isOnline
 * @param {boolean} [isBot]
 */
export const presenceIcon = (isOnline, isBot) =>
  icon(
    isBot ? "bot" : "person",
    isOnline ? "Online" : "Offline",
    isOnline ? "kind present" : "kind",
  );

/** @param {boolean} [isPrivate] */
export const channelIcon = (isPrivate) =>
  isPrivate ? icon("lock", "Private channel", "kind") : icon("hash", undefined, "kind");

/**
 * Returns the icon of an account, or of a client without one.
 * @param {ReadonlyState} state
 * @param {string} address A name, optionally followed by `@SERVER`.
 */
function personIcon(state, address) {
  const person = findPerson(state, address);
  const name = foldName(address.split("@")[0] ?? "");
  const isOnline = person?.online ?? state.knownNames.users.some((user) => foldName(user) === name);
  return presenceIcon(isOnline, person?.bot);
}

/**
 * @param {ReadonlyState} state
 * @param {{ key: string, isPrivate?: boolean }} conversation
 */
export function conversationIcon(state, { key, isPrivate }) {
  if (isHubConversation(key)) return icon(key === HEALTH_CHANNEL ? "pulse" : "bell", "", "kind");
  if (kindOf(key) === "direct") return personIcon(state, nameOf(key));
  return kindOf(key) === "pattern" ? icon("asterisk", "Pattern", "kind") : channelIcon(isPrivate);
}

/**
 * Returns the name of a conversation where it has no icon: "ops", or "@ann" for a direct one.
 * @param {ReadonlyState} state
 * @param {string} key
 */
export const conversationLabel = (state, key) =>
  isHubConversation(key) ? conversationName(state, key) : key;

/**
 * Renders an icon and a name. The name is isolated, so that right-to-left text cannot reorder others.
 * @param {Child} symbol
 * @param {...Child} name
 */
export const renderLabel = (symbol, ...name) =>
  h("span", { class: "label" }, symbol, h("bdi", {}, ...name));

/**
 * Renders a person's presence and display name, followed by the account name if that differs.
 * @param {ReadonlyState} state
 * @param {string} name
 */
export function personLabel(state, name) {
  const shown = displayName(state, name);
  return h(
    "span",
    { class: "label" },
    personIcon(state, name),
    h("bdi", {}, shown),
    shown !== name && h("i", {}, ` ${name}`),
  );
}
