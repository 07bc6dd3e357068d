// Reads and writes browser storage.

/** @import { Draft } from "./drafts.js" */
/** @import { UnsentMessage } from "./outbox.js" */
/** @import { SavedConversation } from "./saved-conversations.js" */

import { foldKey } from "./names.js";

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
 * @property {string} [author] The identity that was last online, and so writes the drafts.
 */
/**
 * @typedef {object} Snapshot
 * @property {Preferences} preferences
 * @property {SavedSession} session
 * @property {SavedConversation[]} conversations
 */
/**
 * The snapshot of version 0.5.0 and earlier, which also had the drafts and the unsent messages.
 * @typedef {Omit<Snapshot, "conversations"> & {
 *   conversations: (SavedConversation & { draft?: string })[],
 *   unsent: Omit<UnsentMessage, "queuedAt">[]
 * }} OldSnapshot
 */
/** @typedef {Partial<Draft> & { author?: string }} SavedDraft */
/**
 * The login that all tabs share. It is stored apart from the snapshot, which every tab saves.
 * @typedef {object} Login
 * @property {string} [token]
 * @property {number} [expiresAt] When the token expires, in Unix milliseconds.
 * @property {boolean} [isPersistent] Whether the login outlasts the browser's session.
 */
/** @typedef {{ token?: string, expiresAt?: number, cookie?: string, masked?: number[] }} StoredLogin */
/**
 * This browser's registration for push notifications. It is stored apart from the snapshot, which
 * every tab saves.
 * @typedef {{ account: string, contactId: number, endpoint: string }} SavedDevice
 */

const DEVICE_KEY = "hubbub-device";
const END_REASON_KEY = "end-reason";
const LOGIN_KEY = "hubbub-login";
const SNAPSHOT_KEY = "hubbub";
const TAB_TOKEN_KEY = "token";

/** Whether the login has ended, after which this page saves nothing more. */
let isCleared = false;

/**
 * Records with one item of local storage each, so that a tab writes only those that it changes.
 * @template T
 */
class SavedRecords {
  #prefix;

  /** @param {string} prefix Precedes each record's ID in the key of its item. */
  constructor(prefix) {
    this.#prefix = prefix;
  }

  /**
   * @param {string} id
   * @returns {T | null}
   */
  get(id) {
    return JSON.parse(localStorage.getItem(this.#prefix + id) ?? "null");
  }

  /** @returns {[id: string, record: T][]} */
  entries() {
    const keys = Object.keys(localStorage).filter((key) => key.startsWith(this.#prefix));
    return keys.flatMap((key) => {
      const id = key.slice(this.#prefix.length);
      const record = this.get(id);
      return record ? [[id, record]] : [];
    });
  }

  /**
   * Returns whether the record was saved.
   * @param {string} id
   * @param {T} record
   */
  set(id, record) {
    return write(this.#prefix + id, record);
  }

  /** @param {string} id */
  delete(id) {
    localStorage.removeItem(this.#prefix + id);
  }

  clear() {
    for (const [id] of this.entries()) this.delete(id);
  }

  /** @param {SavedRecords<T>} target */
  moveTo(target) {
    for (const [id, record] of this.entries()) {
      // There may be no room for a second copy.
      this.delete(id);
      target.set(id, record);
    }
  }

  /**
   * Calls `listener` when another tab changes a record.
   * @param {(id: string) => void} listener
   */
  onChange(listener) {
    addEventListener("storage", ({ key }) => {
      if (key?.startsWith(this.#prefix)) listener(key.slice(this.#prefix.length));
    });
  }
}

/** @type {SavedRecords<SavedDraft>} By folded conversation key. */
export const savedDrafts = new SavedRecords("hubbub-draft:");
/** @type {SavedRecords<UnsentMessage>} By idempotency key. */
export const savedOutbox = new SavedRecords("hubbub-unsent:");
/** @type {SavedRecords<SavedDraft>} */
export const setAsideDrafts = new SavedRecords("hubbub-aside-draft:");
/** @type {SavedRecords<UnsentMessage>} */
export const setAsideOutbox = new SavedRecords("hubbub-aside-unsent:");

/** Whether there are drafts or unsent messages. */
export const hasUnsentInput = () => savedDrafts.entries().length + savedOutbox.entries().length > 0;

/** Keeps the drafts and the unsent messages for the next login. No page shows or sends them. */
export function setInputAside() {
  savedDrafts.moveTo(setAsideDrafts);
  savedOutbox.moveTo(setAsideOutbox);
}

/**
 * Deletes the records that were set aside, and returns those that `identity` has written.
 * @template {{ author?: string }} T
 * @param {SavedRecords<T>} records
 * @param {string} identity
 */
export function takeSetAside(records, identity) {
  const own = records.entries().filter(([, { author }]) => author === identity);
  records.clear();
  return own;
}

/** @returns {Snapshot} */
export function loadSnapshot() {
  /** @type {Partial<OldSnapshot>} */
  const stored = JSON.parse(localStorage.getItem(SNAPSHOT_KEY) ?? "{}");
  if (stored.unsent) upgradeSnapshot(/** @type {OldSnapshot} */ (stored));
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
  };
}

/** @param {Snapshot} snapshot */
export function saveSnapshot(snapshot) {
  write(SNAPSHOT_KEY, snapshot);
}

/**
 * Saves the preferences and conversations that this tab has changed, and keeps what other tabs have
 * saved of the rest, such as direct messages that the hub does not store.
 * @param {Snapshot} snapshot
 * @param {Snapshot} previous The snapshot that this tab has last loaded or saved.
 */
export function saveChanges(snapshot, previous) {
  /** @type {Snapshot | null} */
  const stored = JSON.parse(localStorage.getItem(SNAPSHOT_KEY) ?? "null");
  const { session } = snapshot;
  // Nothing of another account may remain.
  if (!stored?.session || stored.session.owner !== session.owner) return saveSnapshot(snapshot);

  const snapshots = { stored, previous, snapshot };
  const preferences = merge(snapshots, ({ preferences }) => Object.entries(preferences));
  const conversations = merge(snapshots, ({ conversations }) =>
    conversations.map((conversation) => [conversation.key, conversation]),
  );
  saveSnapshot({
    preferences: { ...snapshot.preferences, ...Object.fromEntries(preferences) },
    session,
    conversations: [...conversations.values()],
  });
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
 * Deletes the snapshot, the drafts, the unsent messages and the login, and disables further saves.
 * What was set aside remains.
 * @param {Preferences} [preferences] The preferences to keep.
 */
export function clearStorage(preferences) {
  localStorage.removeItem(SNAPSHOT_KEY);
  savedDrafts.clear();
  savedOutbox.clear();
  saveLogin({});
  sessionStorage.clear();
  if (preferences) saveSnapshot({ preferences, session: {}, conversations: [] });
  isCleared = true;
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

/**
 * Applies the differences between `previous` and `snapshot` to `stored`, in a three-way merge.
 * @template T
 * @param {Record<"stored" | "previous" | "snapshot", Snapshot>} snapshots
 * @param {(snapshot: Snapshot) => [string, T][]} entriesOf Returns the part to merge.
 */
function merge({ stored, previous, snapshot }, entriesOf) {
  const merged = new Map(entriesOf(stored));
  const before = new Map(entriesOf(previous));
  const after = new Map(entriesOf(snapshot));
  for (const key of before.keys()) {
    if (!after.has(key)) merged.delete(key);
  }
  for (const [key, value] of after) {
    const isChanged = JSON.stringify(value) !== JSON.stringify(before.get(key));
    if (isChanged || !merged.has(key)) merged.set(key, value);
  }
  return merged;
}

/**
 * Moves the drafts and the unsent messages of an old snapshot to records of their own.
 * @param {OldSnapshot} snapshot
 */
function upgradeSnapshot({ preferences, session = {}, conversations = [], unsent }) {
  // This comes first, because there may be no room for a second copy.
  const withoutDrafts = conversations.map(({ draft: _, ...conversation }) => conversation);
  saveSnapshot({ preferences, session, conversations: withoutDrafts });

  const { author } = session;
  for (const { key, draft: text } of conversations) {
    if (text && !savedDrafts.get(foldKey(key))) savedDrafts.set(foldKey(key), { text, author });
  }
  for (const [queuedAt, message] of unsent.entries()) {
    savedOutbox.set(message.once, { ...message, author, queuedAt });
  }
}

/**
 * Saves a value as JSON. Returns false if the login has ended or the storage is full.
 * @param {string} key
 * @param {unknown} value
 */
function write(key, value) {
  if (isCleared) return false;
  try {
    localStorage.setItem(key, JSON.stringify(value));
    return true;
  } catch {
    return false;
  }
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
