// The application state, its persistence, and the events that views subscribe to.
//
// Only controllers have access to the store. Views receive a read-only `State` and call actions.

/** @import { Connection, ConnectionStatus } from "./connection.js" */
/** @import { AdminData } from "./controllers/admin.js" */
/** @import { ChannelData } from "./controllers/channels.js" */
/** @import { DeliveryData } from "./controllers/delivery.js" */
/** @import { DeviceState } from "./controllers/device.js" */
/** @import { ScrollTarget } from "./controllers/history.js" */
/** @import { Search } from "./controllers/search.js" */
/** @import { Invitation } from "./controllers/signup.js" */
/** @import { Conversation, Message, User } from "./conversations.js" */
/** @import { Draft } from "./drafts.js" */
/** @import { AlertsView, PageName } from "./names.js" */
/** @import { People } from "./people.js" */
/** @import { ChannelInfo, ClientInfo, HelpRow } from "./protocol.js" */
/** @import { WireMessage } from "./events.js" */
/** @import { ContactInfo, PageEvent } from "./protocol.js" */
/** @import { Credentials } from "./events.js" */
/** @import { Preferences, Snapshot } from "./storage.js" */
/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { SetupData } from "./setup.js" */

import { createAdminData } from "./controllers/admin.js";
import { createChannelData } from "./controllers/channels.js";
import { createDeliveryData } from "./controllers/delivery.js";
import { Conversations, createConversation } from "./conversations.js";
import { EMPTY_DRAFT } from "./drafts.js";
import { restoreConversations, serializeConversations } from "./saved-conversations.js";
import { loadLogin, saveChanges } from "./storage.js";

/**
 * @typedef {object} State
 * @property {ConnectionStatus} connection
 * @property {User} user
 * @property {boolean} isAdmin
 * @property {boolean} hasToken Whether the session is authenticated with a token.
 * @property {boolean} hasPassword False for an account of single sign-on or of a program.
 * @property {number | null} loginExpiresAt When the session token expires, in Unix milliseconds.
 *   `null` unless the user has logged in with a password or by single sign-on.
 * @property {string[] | null} serverAddresses `null` until the first handshake.
 * @property {Preferences} preferences
 * @property {PageName} page On wide screens, "sidebar" looks the same as "conversation".
 * @property {AlertsView} alertsView
 * @property {Record<string, string>} query The parameters of the URL.
 * @property {Map<string, Conversation>} conversations By key.
 * @property {Conversation} current The open conversation. Its key is empty on the start page.
 * @property {Draft} draft What the composer holds for the current conversation.
 * @property {ClientInfo[]} members The clients in the current conversation.
 * @property {WireMessage[]} scheduled The scheduled messages of the current conversation.
 * @property {boolean} isPositioning Whether the list is about to scroll to messages that are still
 *   being loaded.
 * @property {Search | null} search
 * @property {string | null} error The error that is displayed above the composer.
 * @property {Set<string>} bots The names of senders that appear to be automated.
 * @property {HelpRow[]} commands
 * @property {{ users: string[], services: string[] }} knownNames The connected clients and the
 *   services, for completion and the switcher.
 * @property {ChannelInfo[] | null} availableChannels The hub's channels.
 * @property {ChannelData} channels
 * @property {People} people
 * @property {boolean} needsSetup Whether the hub has no accounts yet.
 * @property {SetupData | null} setup `null` until it is loaded, which it is only for admins.
 * @property {Invitation | null} invitation Present while the sign-up page is open.
 * @property {AdminData} admin
 * @property {DeliveryData} delivery
 * @property {DeviceState} device
 */
/** @typedef {"general" | "shortcuts" | "password" | "secondFactor" | "token"} SettingsPanel */
/**
 * The store's events and their arguments. Listeners run synchronously.
 * @typedef {object} Events
 * @property {[]} change The state changed and must be rendered.
 * @property {[]} route The URL changed and `page` was updated.
 * @property {[]} accountChanged Another account logged in. The previous one's input must go.
 * @property {[]} loggedIn A handshake has succeeded, and not anonymously.
 * @property {[]} sessionEnded The login has ended, and the page is about to reload.
 * @property {[isForced: boolean]} conversationSwitched `current` changed. `isForced` means that the
 *   previous one was removed, and not by the user on this page.
 * @property {[]} conversationOpened The user opened a conversation with a command or shortcut.
 * @property {[conversation: Conversation, isForced: boolean]} conversationRemoved `isForced` is false
 *   if the user has left it on this page.
 * @property {[conversation: Conversation]} joined A conversation is subscribed and counted.
 * @property {[conversation: DeepReadonly<Conversation>]} read The read marker advanced.
 * @property {[message: Message, previous: unknown]} amended A message was edited or deleted.
 *   `previous` is its former payload, if that was in memory.
 * @property {[payloads: unknown[]]} historyLoaded The hub has returned a page of older messages.
 * @property {[target: ScrollTarget]} scroll The message list must scroll.
 * @property {[]} draftChanged `draft` changed, or another draft or an unfinished edit did.
 * @property {[contacts: ContactInfo[]]} contactsLoaded The hub listed the user's contact methods.
 * @property {[page: PageEvent]} paged An escalation policy has paged the user.
 * @property {[]} silencesChanged
 * @property {[message: DeepReadonly<Message>]} message Another client sent a message to `current`.
 * @property {[key: string, message: DeepReadonly<Message>]} alert An unread message calls for a
 *   notification, at its conversation's notification level.
 * @property {[text: string]} warning A command from a form or button succeeded with a warning.
 * @property {[text: string]} failure `error`, or that of `draft`, was set to this text.
 * @property {[error: string, needsCode: boolean]} showLogin
 * @property {[]} hideLogin
 * @property {[channel: string]} showScriptDialog
 * @property {[query: string]} showSearch
 * @property {[panel: SettingsPanel]} showSettings
 */
/**
 * Adds a listener for one of the store's events.
 * @typedef {<E extends keyof Events>(event: E, listener: (...args: Events[E]) => void) => void} On
 */

const SAVE_DELAY_MS = 300;

export class Store {
  /** @type {{ [E in keyof Events]?: ((...args: Events[E]) => void)[] }} */
  #listeners = {};
  /** @type {number | undefined} */
  #saveTimer;
  /** @type {Snapshot} What this tab has last loaded or saved. */
  #saved;
  /** @type {Credentials} */
  #credentials = {};

  /**
   * @param {Snapshot} snapshot
   * @param {Connection} connection
   */
  constructor({ preferences, session, conversations }, connection) {
    this.savedSession = session;
    const { token, expiresAt } = loadLogin();

    /** @type {User} */
    const user = { name: session.name ?? "" };
    this.conversations = new Conversations(user);
    restoreConversations(this.conversations, conversations);

    /** @type {State} */
    this.state = {
      connection: connection.status,
      user,
      isAdmin: false,
      hasToken: false,
      hasPassword: true,
      loginExpiresAt: expiresAt ?? null,
      serverAddresses: null,
      preferences,
      page: "conversation",
      alertsView: { id: null, showsResolved: false },
      query: {},
      conversations: this.conversations.byKey,
      current: createConversation(""),
      draft: EMPTY_DRAFT,
      members: [],
      scheduled: [],
      isPositioning: false,
      search: null,
      error: null,
      bots: this.conversations.bots,
      commands: [],
      knownNames: { users: [], services: [] },
      availableChannels: null,
      channels: createChannelData(),
      people: new Map(),
      needsSetup: false,
      setup: null,
      invitation: null,
      admin: createAdminData(),
      delivery: createDeliveryData(),
      device: { contactId: null, obstacle: null, isBusy: false, status: null },
    };
    this.credentials = { token };
    this.#saved = this.#snapshot();
  }

  /** The credentials for the next handshake. They are not part of `state`, which views can read. */
  get credentials() {
    return this.#credentials;
  }

  set credentials(credentials) {
    this.#credentials = credentials;
    this.state.hasToken = Boolean(credentials.token);
  }

  /**
   * Who is logged in, once the hub has answered `hello`: an account's name in lowercase,
   * `$operator`, or "" for an anonymous session.
   */
  get identity() {
    const { user, hasToken } = this.state;
    return user.account?.toLowerCase() ?? (hasToken ? "$operator" : "");
  }

  /** @type {On} */
  on = (event, listener) => {
    this.#listeners[event] ??= [];
    this.#listeners[event].push(listener);
  };

  /**
   * @template {keyof Events} E
   * @param {E} event
   * @param {Events[E]} args
   */
  emit(event, ...args) {
    for (const listener of this.#listeners[event] ?? []) listener(...args);
  }

  /** Notifies views of a state change and schedules a save. */
  notify() {
    this.emit("change");
    this.scheduleSave();
  }

  /**
   * Displays and announces an error, or clears it.
   * @param {string | null} message
   */
  setError(message) {
    this.state.error = message;
    if (message) this.emit("failure", message);
    this.notify();
  }

  scheduleSave() {
    this.#saveTimer ??= setTimeout(() => this.save(), SAVE_DELAY_MS);
  }

  save() {
    clearTimeout(this.#saveTimer);
    this.#saveTimer = undefined;
    const snapshot = this.#snapshot();
    saveChanges(snapshot, this.#saved);
    this.#saved = snapshot;
  }

  /** @returns {Snapshot} */
  #snapshot() {
    // The URL can name a private conversation before anybody has logged in.
    const wasOnline = this.savedSession.author !== undefined;
    return {
      preferences: { ...this.state.preferences },
      session: wasOnline ? this.savedSession : { ...this.savedSession, currentKey: undefined },
      conversations: wasOnline ? serializeConversations(this.conversations) : [],
    };
  }
}
