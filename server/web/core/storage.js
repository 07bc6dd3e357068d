// Reads and writes browser storage.

/** @import { UnsentMessage } from "./connection.js" */
/** @import { SavedConversation } from "./saved-conversations.js" */

/**
 * @typedef {object} Preferences
 * @property {string} theme "light", "dark", or empty to follow the system.
 * @property {boolean} notify Whether to show desktop notifications.
 * @property {boolean} showMembers
 * @property {boolean} hidesCharts Whether channels omit the chart of their readings.
 * @property {boolean} stayLoggedIn
 * @property {string} lastAccount Prefills the login form.
 * @property {boolean} hidesSetup Whether the sidebar omits the unfinished checklist.
 * @property {readonly string[]} skippedSteps The names of the steps that the checklist does without.
 */
/**
 * The values that the next page load needs to resume the session.
 * @typedef {object} SavedSession
 * @property {string} [name] The client name.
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
 * The login that all tabs share. It is stored apart from the snapshot, which every tab overwrites.
 * @typedef {object} Login
 * @property {string} [token]
 * @property {number} [expiresAt] When the token expires, in Unix milliseconds.
 * @property {boolean} [isPersistent] Whether the login outlasts the browser's session.
 */
/** @typedef {{ token?: string, expiresAt?: number, cookie?: string, masked?: number[] }} StoredLogin */
/**
 * This browser's registration for push notifications. It is stored apart from the snapshot, which
 * every tab overwrites with its own.
 * @typedef {{ account: string, contactId: number, endpoint: string }} SavedDevice
 */

const DEVICE_KEY = "hubbub-device";
const END_REASON_KEY = "end-reason";
const LOGIN_KEY = "hubbub-login";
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
      hidesCharts: false,
      stayLoggedIn: false,
      lastAccount: "",
      hidesSetup: false,
      skippedSteps: [],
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

/**
 * Returns the browser's login. It has no token if the browser has closed since, unless it is
 * persistent.
 * @returns {Login}
 */
export function loadLogin() {
  /** @type {StoredLogin | null} */
  const stored = JSON.parse(localStorage.getItem(LOGIN_KEY) ?? "null");
  // Browser automation can give a single tab a token.
  if (!stored) return { token: sessionStorage.getItem(TAB_TOKEN_KEY) ?? undefined };
  const { token, expiresAt, cookie, masked } = stored;
  if (!masked) return { token, expiresAt, isPersistent: true };

  const pad = readCookie(cookie)?.split(".").map(Number);
  if (!pad) return {};
  return { token: new TextDecoder().decode(Uint8Array.from(xor(masked, pad))), expiresAt };
}

/**
 * Replaces the browser's login. Without a token, it only deletes the previous one.
 *
 * Only a session cookie is shared by all tabs and also ends with the browser. But cookies are sent
 * to every port of the host, so this one holds a one-time pad, and local storage the masked token.
 * Neither reveals the token alone.
 * @param {Login} login
 */
export function saveLogin({ token, expiresAt, isPersistent }) {
  /** @type {StoredLogin} */
  const previous = JSON.parse(localStorage.getItem(LOGIN_KEY) ?? "{}");
  if (previous.cookie) writeCookie(`${previous.cookie}=; Max-Age=0`);
  sessionStorage.removeItem(TAB_TOKEN_KEY);

  if (!token) {
    localStorage.removeItem(LOGIN_KEY);
  } else if (isPersistent) {
    localStorage.setItem(LOGIN_KEY, JSON.stringify({ token, expiresAt }));
  } else {
    const bytes = [...new TextEncoder().encode(token)];
    const pad = [...crypto.getRandomValues(new Uint8Array(bytes.length))];
    // With a name of its own, a pad is never applied to another login, such as another hub's.
    const cookie = `hubbub-${crypto.getRandomValues(new Uint32Array(1))[0]}`;
    writeCookie(`${cookie}=${pad.join(".")}`);
    // Reading waits for the write, which other tabs must see before they hear of the login.
    readCookie(cookie);
    localStorage.setItem(LOGIN_KEY, JSON.stringify({ cookie, masked: xor(bytes, pad), expiresAt }));
  }
}

/**
 * Calls `listener` when another tab changes the login.
 * @param {() => void} listener
 */
export function onLoginSaved(listener) {
  addEventListener("storage", ({ key }) => {
    if (key === LOGIN_KEY) listener();
  });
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
 * Deletes the snapshot and the login.
 * @param {Preferences} [preferences] The preferences to keep.
 */
export function clearStorage(preferences) {
  localStorage.removeItem(SNAPSHOT_KEY);
  saveLogin({});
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

/** @param {string | undefined} name */
function readCookie(name) {
  const cookies = document.cookie.split("; ").map((cookie) => cookie.split("="));
  return cookies.find(([key]) => key === name)?.[1];
}

/** @param {string} cookie */
function writeCookie(cookie) {
  const secure = location.protocol === "https:" ? "; Secure" : "";
  // With `Strict`, some browsers hide it from a page that was opened from a webmail site.
  // biome-ignore lint/suspicious/noDocumentCookie: The Cookie Store API needs HTTPS.
  document.cookie = `${cookie}; Path=/; SameSite=Lax${secure}`;
}

/**
 * @param {number[]} bytes
 * @param {number[]} pad
 */
const xor = (bytes, pad) => bytes.map((byte, index) => byte ^ (pad[index] ?? 0));
