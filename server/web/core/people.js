// Looks up accounts and their display names in `state.people`. Performs no I/O.

/** @import { PersonInfo } from "./protocol.js" */

import { singleLine } from "../lib/text.js";

/** @typedef {ReadonlyMap<string, Readonly<PersonInfo>>} People By folded name. */
/** @typedef {{ readonly people: People }} HasPeople */

/** @type {WeakMap<People, Map<string, string>>} Caches the result of {@link resolveNames}. */
const resolvedNames = new WeakMap();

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
 * Whether a sender is an account without a password, or otherwise appears to be automated.
 * @param {HasPeople & { readonly bots: ReadonlySet<string> }} state
 * @param {string} name
 */
export const isAutomated = (state, name) => findPerson(state, name)?.bot ?? state.bots.has(name);

/**
 * Returns the accounts that have a password, except the user's own.
 * @param {HasPeople & { readonly user: { readonly account?: string } }} state
 */
export const colleagues = ({ people, user }) =>
  [...people.values()].filter(
    ({ name, bot }) => !bot && foldName(name) !== foldName(user.account ?? ""),
  );

/**
 * Returns the display names by folded account name. One that equals another account's name or
 * display name is preceded by its own account name, so that it cannot pass for the other.
 * @param {People} people
 */
function resolveNames(people) {
  const entries = [...people].flatMap(([key, { name, display_name }]) => {
    const shown = singleLine(display_name ?? "").trim();
    return shown ? [{ key, name, shown, folded: foldName(shown.normalize("NFKC")) }] : [];
  });
  /** @type {Map<string, number>} */
  const counts = new Map();
  for (const { folded } of entries) counts.set(folded, (counts.get(folded) ?? 0) + 1);

  return new Map(
    entries.map(({ key, name, shown, folded }) => {
      const isAmbiguous = folded !== key && (people.has(folded) || counts.get(folded) !== 1);
      return [key, isAmbiguous ? `${name}: ${shown}` : shown];
    }),
  );
}

/**
 * Returns the display name of an account, or else `name` itself. Different display names can look
 * alike, so views must also offer `name`, at least in a tooltip.
 * @param {HasPeople} state
 * @param {string} name
 */
export function displayName({ people }, name) {
  const names = resolvedNames.get(people) ?? resolveNames(people);
  resolvedNames.set(people, names);
  return names.get(foldName(name)) ?? name;
}

/**
 * Returns the display name followed by the account name, as in "Zoë Müller (zoe)".
 * @param {HasPeople} state
 * @param {string} name
 */
export function fullName(state, name) {
  const shown = singleLine(findPerson(state, name)?.display_name ?? "").trim();
  return shown && shown !== name ? `${shown} (${name})` : name;
}
