// Reads and writes browser storage.

/** @import { UnsentMessage } from "./connection.js" */
/** @import { SavedConversation } from "./saved-conversations.js" */

/**
 * @typedef {object} Preferences
 * @property {string} theme "light", "dark", or empty to follow the system.
 * @property {boolean} notify Whether to show desktop notifications.
 * @property {boolean} showMembers
 * @property {boolean} stayLoggedIn
 * @property {string} lastAccount Prefills the login form.
 * @property {boolean} hidesSetup Whether the sidebar omits the unfinished checklist.
 * @property {boolean} skipsMail Whether the checklist does without mail.
 */
/**
 * The values that the next page load needs to resume the session.
 * @typedef {object} SavedSession
 * @property {string} [name] The client name.
 * @property {string} [token] Present only if the user chose to stay logged in.
 * @property {number} [expiresAt] When the token of the login expires, in Unix milliseconds.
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
 * This browser's registration for push notifications. It is stored apart from the snapshot, which
 * every tab overwrites with its own.
 * @typedef {{ account: string, contactId: number, endpoint: string }} SavedDevice
 */

const DEVICE_KEY = "hubbub-device";
const END_REASON_KEY = "end-reason";
const SNAPSHOT_KEY = "hubbub";
const TAB_TOKEN_KEY = "token";

/** @returns {Snapshot} */
export function loadSnapshot() {
  /** @type {Partial<Snapshot>} */
  const stored = JSON.parse(localStorage.getItem(SNAPSHOT_KEY) ?? "{}");
  return {
    preferences: {
      theme: "",
      notify: false,
      showMembers: true,
      stayLoggedIn: false,
      lastAccount: "",
      hidesSetup: false,
      skipsMail: false,
      ...stored.preferences,
    },
    session: stored.session ?? {},
    conversations: stored.conversations ?? [],
    unsent: stored.unsent ?? [],
  };
}

/** @param {Snapshot} snapshot */
export function saveSnapshot(snapshot) {
  localStorage.setItem(SNAPSHOT_KEY, JSON.stringify(snapshot));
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
