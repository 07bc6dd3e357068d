// Reads and writes browser storage. Browsers retain this data across upgrades of the hub, so the
// format must stay backward compatible.

/** @import { UnsentMessage } from "./connection.js" */
/** @import { SavedConversation } from "./saved-conversations.js" */

/**
 * @typedef {object} Preferences
 * @property {string} theme "light", "dark", or empty to follow the system.
 * @property {boolean} notify Whether to show desktop notifications.
 * @property {boolean} showMembers
 * @property {boolean} stayLoggedIn
 * @property {string} lastAccount Prefills the login form.
 */
/**
 * The values that the next page load needs to resume the session.
 * @typedef {object} SavedSession
 * @property {string} [name] The client name.
 * @property {string} [token] Present only if the user chose to stay logged in.
 * @property {number} [expiresAt] When the token of a password login expires, in Unix milliseconds.
 * @property {string} [currentKey] The key of the open conversation.
 * @property {string} [owner] The identity that the saved conversations belong to.
 * @property {string} [author] The identity that was last online, and so wrote the queued messages.
 */
/**
 * @typedef {object} Snapshot
 * @property {Preferences} preferences
 * @property {SavedSession} session
 * @property {SavedConversation[]} conversations
 * @property {UnsentMessage[]} unsent
 */
/**
 * The JSON form of a {@link Snapshot} in local storage. `loadSnapshot` maps the keys.
 * @typedef {object} StoredSnapshot
 * @property {string} [theme]
 * @property {boolean} [notify]
 * @property {boolean} [people]
 * @property {boolean} [stay]
 * @property {string} [account]
 * @property {string} [name]
 * @property {string} [token]
 * @property {number} [expires]
 * @property {string} [current]
 * @property {string} [owner]
 * @property {string} [author]
 * @property {SavedConversation[]} [talks]
 * @property {UnsentMessage[]} [unsent]
 */
/**
 * This browser's registration for push notifications. It is stored apart from the snapshot, which
 * every tab overwrites with its own.
 * @typedef {{ account: string, routeId: number, endpoint: string }} SavedDevice
 */

const DEVICE_KEY = "hubbub-device";
const END_REASON_KEY = "end-reason";
const SNAPSHOT_KEY = "hubbub";
const TAB_TOKEN_KEY = "token";

/** @returns {Snapshot} */
export function loadSnapshot() {
  /** @type {StoredSnapshot} */
  const stored = JSON.parse(localStorage.getItem(SNAPSHOT_KEY) ?? "{}");
  return {
    preferences: {
      theme: stored.theme ?? "",
      notify: stored.notify ?? false,
      showMembers: stored.people ?? true,
      stayLoggedIn: stored.stay ?? false,
      lastAccount: stored.account ?? "",
    },
    session: {
      name: stored.name,
      token: stored.token,
      expiresAt: stored.expires,
      currentKey: stored.current,
      owner: stored.owner,
      author: stored.author,
    },
    conversations: stored.talks ?? [],
    unsent: stored.unsent ?? [],
  };
}

/** @param {Snapshot} snapshot */
export function saveSnapshot({ preferences, session, conversations, unsent }) {
  /** @type {StoredSnapshot} */
  const stored = {
    theme: preferences.theme,
    notify: preferences.notify,
    people: preferences.showMembers,
    stay: preferences.stayLoggedIn,
    account: preferences.lastAccount,
    name: session.name,
    token: session.token,
    expires: session.expiresAt,
    current: session.currentKey,
    owner: session.owner,
    author: session.author,
    talks: conversations,
    unsent,
  };
  localStorage.setItem(SNAPSHOT_KEY, JSON.stringify(stored));
}

/** Returns the token of a login that lasts only as long as this tab. */
export const loadTabToken = () => sessionStorage.getItem(TAB_TOKEN_KEY) ?? undefined;

/** @param {string | undefined} token */
export function saveTabToken(token) {
  if (token) sessionStorage.setItem(TAB_TOKEN_KEY, token);
  else sessionStorage.removeItem(TAB_TOKEN_KEY);
}

/** @returns {SavedDevice | null} */
export const loadDevice = () => JSON.parse(localStorage.getItem(DEVICE_KEY) ?? "null");

/** @param {SavedDevice | null} device */
export function saveDevice(device) {
  if (device) localStorage.setItem(DEVICE_KEY, JSON.stringify(device));
  else localStorage.removeItem(DEVICE_KEY);
}

/**
 * Calls `listener` when another tab changes the saved device.
 * @param {() => void} listener
 */
export function onDeviceSaved(listener) {
  addEventListener("storage", ({ key }) => {
    if (key === DEVICE_KEY) listener();
  });
}

/**
 * Deletes the snapshot and this tab's token.
 * @param {Preferences} [preferences] The preferences to keep.
 */
export function clearStorage(preferences) {
  localStorage.removeItem(SNAPSHOT_KEY);
  sessionStorage.clear();
  if (preferences) saveSnapshot({ preferences, session: {}, conversations: [], unsent: [] });
}

/**
 * Saves why the session has ended, for the next page load in this tab.
 * @param {string} reason
 */
export const saveEndReason = (reason) => sessionStorage.setItem(END_REASON_KEY, reason);

/** Removes and returns the text that {@link saveEndReason} has saved. */
export function takeEndReason() {
  const reason = sessionStorage.getItem(END_REASON_KEY) ?? "";
  sessionStorage.removeItem(END_REASON_KEY);
  return reason;
}
