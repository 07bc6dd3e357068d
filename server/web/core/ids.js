// Message IDs. See "Cursors" in docs/reference/protocol.md.
//
// The hub's IDs have 12 base-62 digits and sort chronologically. An item that the client creates
// has a local ID: one of the hub's IDs, a tilde and a suffix. It sorts directly after that ID.

const DIGITS = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
const LENGTH = 12;
/** The number of leading digits that encode the Unix time in milliseconds. */
const TIME_LENGTH = 7;

/** Sorts before the ID of every message. */
export const FIRST_ID = "0".repeat(LENGTH);
/** Sorts after the ID of every message. */
export const LAST_ID = "z".repeat(LENGTH);

/**
 * Returns the greatest of the hub's IDs that does not sort after `id`.
 * @param {string} id
 */
export const toHubId = (id) => /^[\dA-Za-z]{12}(?=~|$)/.exec(id)?.[0] ?? FIRST_ID;

/** @param {...string} ids */
export const maxId = (...ids) => ids.sort().at(-1) ?? "";

/** @param {...string} ids */
export const minId = (...ids) => ids.sort()[0] ?? "";

/**
 * Returns the first ID of a millisecond.
 * @param {string} timestamp In ISO 8601 format.
 */
export function idAt(timestamp) {
  let digits = "";
  for (let rest = Date.parse(timestamp); rest >= 1; rest = Math.floor(rest / DIGITS.length)) {
    digits = DIGITS[rest % DIGITS.length] + digits;
  }
  return digits.padStart(TIME_LENGTH, "0").padEnd(LENGTH, "0");
}

/**
 * Whether `id` belongs to a durable message. The last five digits of such an ID are a multiple of
 * 65,536.
 * @param {string} id
 */
export function isDurableId(id) {
  if (id.length !== LENGTH) return false;
  const suffix = [...id.slice(TIME_LENGTH)].reduce(
    (value, digit) => value * DIGITS.length + DIGITS.indexOf(digit),
    0,
  );
  return suffix % 65_536 === 0;
}
