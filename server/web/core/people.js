// Looks up accounts and their display names in `state.people`. Performs no I/O.

/** @import { ReadonlyState } from "./app.js" */
/** @import { PersonInfo, TokenInfo } from "./protocol.js" */

import { singleLine } from "../lib/text.js";
import { channelTitle, HUB_NAME, isHub, kindOf, nameOf } from "./names.js";

/** @typedef {ReadonlyMap<string, Readonly<PersonInfo>>} People By folded name. */
/** @typedef {{ readonly people: People }} HasPeople */

/** @type {WeakMap<People, Set<string>>} Caches the {@link skeleton} of every display name. */
const reservedNames = new WeakMap();

/**
 * Returns the form in which names are compared, which is the key of `state.people`.
 * @param {string} name
 */
export const foldName = (name) => name.toLowerCase();

/**
 * Returns the account with this name, if the user may see it.
 * @param {HasPeople} state
 * @param {string} name
 */
export const findPerson = ({ people }, name) => people.get(foldName(name));

/**
 * @param {{ readonly user: { readonly account?: string } }} state
 * @param {string} name
 */
export const isOwnAccount = ({ user }, name) => foldName(name) === foldName(user.account ?? "");

/**
 * Whether a sender is the account of a program or a device, or otherwise appears to be automated.
 * @param {HasPeople & { readonly bots: ReadonlySet<string> }} state
 * @param {string} name
 */
export const isAutomated = (state, name) => findPerson(state, name)?.bot ?? state.bots.has(name);

/**
 * Returns the accounts of people, except the user's own.
 * @param {HasPeople & { readonly user: { readonly account?: string } }} state
 */
export const colleagues = ({ people, user }) =>
  [...people.values()].filter(
    ({ name, bot }) => !bot && foldName(name) !== foldName(user.account ?? ""),
  );

/**
 * Returns a name without case, accents and punctuation, and with look-alike ASCII made equal.
 * @param {string} name
 */
const skeleton = (name) =>
  foldName(name.normalize("NFKD"))
    .replace(/[1i|]/g, "l")
    .replaceAll("0", "o")
    .replaceAll("m", "rn")
    .replace(/[^\p{L}\p{N}]/gu, "");

/**
 * Returns the display name of an account or of the hub, or else `name` itself. The hub keeps the names
 * of accounts distinct, but a connection may have used a name before it became somebody's display
 * name. Such a sender is marked.
 * @param {HasPeople} state
 * @param {string} name
 */
export function displayName({ people }, name) {
  const person = findPerson({ people }, name);
  if (person) {
    const shown = singleLine(person.display_name ?? "").trim() || name;
    return skeleton(shown) === skeleton(HUB_NAME) ? fullName({ people }, name) : shown;
  }
  if (isHub(name)) return hubSenderName(name);

  const reserved =
    reservedNames.get(people) ??
    new Set(
      [HUB_NAME, ...[...people.values()].map((it) => it.display_name ?? it.name)].map(skeleton),
    );
  reservedNames.set(people, reserved);
  return reserved.has(skeleton(name)) ? `unverified: ${name}` : name;
}

/**
 * Names one of the hub's senders. Whoever has a ping URL chooses what `$relay` says, and must not
 * speak for the hub.
 * @param {string} name
 */
const hubSenderName = (name) => (name === "$relay" ? "a monitored job" : HUB_NAME);

/**
 * Returns the display name followed by the account name, as in "Zoë Müller (zoe)".
 * @param {HasPeople} state
 * @param {string} name
 */
export function fullName(state, name) {
  if (isHub(name)) return hubSenderName(name);
  const shown = singleLine(findPerson(state, name)?.display_name ?? "").trim();
  return shown && shown !== name ? `${shown} (${name})` : name;
}

/**
 * Returns the name of a channel or pattern, or the display name of a person.
 * @param {HasPeople} state
 * @param {string} key
 */
export const conversationName = (state, key) =>
  kindOf(key) === "direct" ? displayName(state, nameOf(key)) : channelTitle(nameOf(key));

/**
 * Returns whether the user has logged in with a password or by single sign-on. Logging out revokes
 * only the token of such a login.
 * @param {{ readonly loginExpiresAt: number | null }} state
 */
export const hasSessionToken = ({ loginExpiresAt }) => loginExpiresAt !== null;

/** Advice for a session that the hub could not end at its logout. */
export const HOW_TO_END_LOGIN =
  "To end it later, run hubbub token logout with your user name, or change your password.";

/**
 * Returns the user's sessions, except the one of this browser.
 * @param {{ readonly user: { readonly account?: string } }} state
 * @param {readonly Pick<TokenInfo, "account" | "kind" | "current">[]} tokens
 */
export const otherSessions = (state, tokens) =>
  tokens.filter((it) => it.kind === "session" && !it.current && isOwnAccount(state, it.account));

/**
 * Whether the hub has accounts, and has admitted the user without a login.
 * @param {ReadonlyState} state
 */
export const isVisitor = ({ serverAddresses, user, hasToken, needsSetup }) =>
  serverAddresses !== null && !user.account && !hasToken && !needsSetup;
