// The handshake, login and logout, and the user's own settings.
//
// Passwords are never stored. They are exchanged for a token, which all tabs share. The browser
// discards it when it closes, unless the user chooses to stay logged in.
//
// However a login ends, each tab deletes the saved data and reloads, which clears its memory. Only
// after an expiry, the drafts and the unsent messages wait for the same account's next login.

/** @import { Connection } from "../connection.js" */
/** @import { HubEvent, Request } from "../events.js" */
/** @import { Commands } from "../protocol.js" */
/** @import { Credentials } from "../events.js" */
/** @import { Preferences } from "../storage.js" */
/** @import { Store } from "../store.js" */
/** @import { NavigationController } from "./navigation.js" */
/** @import { SyncController } from "./sync.js" */

import { errorMessage } from "../../lib/format.js";
import { DISCONNECTED, hasCode, ProtocolError } from "../connection.js";
import { endSession } from "../http.js";
import { CLIENT_NAME } from "../names.js";
import { HOW_TO_END_LOGIN, hasSessionToken, otherSessions } from "../people.js";
import { pushedNotifications } from "../push.js";
import { deleteOrphanedFiles } from "../saved-files.js";
import { localZone } from "../schedules.js";
import {
  clearStorage,
  hasUnsentInput,
  loadLogin,
  onLoginSaved,
  savedOutbox,
  saveEndReason,
  saveLogin,
  setInputAside,
  takeEndReason,
} from "../storage.js";

/**
 * @typedef {object} SessionHooks
 * @property {(revokesToken: boolean) => Promise<void>} beforeLogOut Runs while the token is still valid.
 * @property {() => void} afterPasswordChange Runs once the revoked token has been replaced.
 */

const DAY_MS = 86_400_000;
const EXPIRY_CHECK_INTERVAL_MS = 5000;
const TOKEN = /^tk_\w{29}$/;
const LOGGED_OUT = "This login was ended, perhaps from another device or by a new password.";
const INPUT_DELETED = "Your drafts and unsent messages were deleted from this browser.";
const INPUT_KEPT = "Log in again to get back your drafts and unsent messages.";
const STILL_VALID = `This browser has forgotten your login, but the hub could not end it. ${HOW_TO_END_LOGIN}`;
const NEEDS_SESSION = "You are logged in with a token. Log in with your password and a code first.";

/**
 * Whether a login has failed only for want of a valid code of the second factor.
 * @param {unknown} error
 */
const needsCode = (error) => error instanceof ProtocolError && error.reason === "code-required";

/** @param {unknown} error */
const isRevoked = (error) => error instanceof ProtocolError && error.reason === "invalid-token";

/** @param {unknown} error */
const hasExpired = (error) => error instanceof ProtocolError && error.reason === "token-expired";

export class SessionController {
  #store;
  #connection;
  #sync;
  #navigation;
  #hooks;
  /** Tells the other tabs that a login has ended. */
  #tabs = new BroadcastChannel("session");
  /** Why the previous login or connection of this tab has ended. */
  #endReason = takeEndReason();
  /** Whether the hub has yet to accept the credentials that the user has entered. */
  #isLoggingIn = false;
  /** Whether a password change is revoking the token, and the new one is on its way. */
  #isReplacingToken = false;
  #wasOnline = false;
  #isEnding = false;

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {SyncController} sync
   * @param {NavigationController} navigation
   * @param {SessionHooks} hooks
   */
  constructor(store, connection, sync, navigation, hooks) {
    this.#store = store;
    this.#connection = connection;
    this.#sync = sync;
    this.#navigation = navigation;
    this.#hooks = hooks;
  }

  /** Watches for the changes of the login that the hub cannot report to this tab. */
  start() {
    const { state, savedSession } = this.#store;
    onLoginSaved(() => this.#adoptLogin());
    this.#tabs.onmessage = ({ data }) => {
      const isAffected = state.hasToken
        ? data.token === this.#store.credentials.token
        : savedSession.owner;
      if (data.isLogout) this.#followLogOut();
      else if (isAffected && !this.#isReplacingToken) this.#end(data.reason, data);
    };
    const checkExpiry = () => {
      if ((state.loginExpiresAt ?? Infinity) <= Date.now()) {
        this.#end("your login has expired", { isExpiry: true });
      }
    };
    checkExpiry();
    setInterval(checkExpiry, EXPIRY_CHECK_INTERVAL_MS);
  }

  /**
   * Authenticates a new connection and restores its subscriptions. If the hub requires a login,
   * shows the login form and throws.
   * @param {Request} request
   */
  async handshake(request) {
    // A page that is about to reload would take the input that was set aside, and not save it.
    if (this.#isEnding) throw new Error("the login has ended");
    const { state } = this.#store;
    state.error = this.#endReason || null;
    const { name, account, server, servers, needs_setup, limits } = await this.#hello(request);
    this.#connection.maxFrameSize = limits.max_frame;
    if (this.#isLoggingIn && state.hasToken) this.#saveLogin();
    this.#isLoggingIn = false;
    Object.assign(state.user, { account, server });
    state.serverAddresses = servers;
    state.needsSetup = needs_setup ?? false;
    // Save even a generated name, so that the user's earlier messages are recognized after a
    // reconnect.
    this.setName(name);

    if (account) {
      const access = await request("access", { who: account }).catch(() => null);
      state.isAdmin = access?.accounts?.[0]?.role === "admin";
      state.hasPassword = access?.accounts?.[0]?.password ?? true;
    } else {
      // Only the operator token has no account.
      state.isAdmin = state.hasToken;
    }

    if (this.#store.credentials.password) {
      await this.#exchangePassword(request).catch((error) => {
        if (hasCode(error, "not-allowed")) {
          this.promptLogin(`${account} has no permissions yet. Ask an admin for access.`);
        } else if (!hasCode(error, DISCONNECTED)) {
          this.promptLogin(errorMessage(error));
        }
        throw error;
      });
    }
    if (!state.commands.length) state.commands = (await request("help")).commands;

    const hasAccess = await this.#resubscribe(request);
    if (!account && !hasAccess) {
      this.promptLogin(this.#endReason);
      throw new Error("login required");
    }
    this.#store.savedSession.author = this.#store.identity;
    if (this.#store.identity) this.#store.emit("loggedIn");
    this.#wasOnline = true;
    this.#endReason = "";
    this.#store.emit("hideLogin");
  }

  /**
   * Handles the events that report revoked credentials or permissions.
   * @param {HubEvent} event
   */
  handleEvent(event) {
    const store = this.#store;
    if (event.event === "closing" && event.code === "not-allowed") {
      if (this.#hasLogin) {
        // A kick has the same code as a revocation. The next `hello` tells them apart.
        this.#endReason = event.message;
      } else {
        store.credentials = {};
        store.savedSession.name = undefined;
      }
      store.setError(event.message);
    } else if (event.event === "notice" && event.code === "access" && event.channel) {
      // A subscription was revoked, perhaps because the hub's first account was created. A new
      // handshake determines whether a login is now required.
      if (!store.state.hasToken && store.state.connection.isOnline) this.#connection.connect();
    }
  }

  promptLogin(error = "", { asksForCode = false } = {}) {
    this.#store.emit("showLogin", error, asksForCode);
  }

  /**
   * Reconnects with new credentials.
   * @param {Credentials} credentials
   * @param {number} [expiresAt] When the token expires, in Unix milliseconds.
   */
  logIn(credentials, expiresAt) {
    this.#isLoggingIn = true;
    // A token also works as a password, but the hub does not exchange it for another.
    const { password = "" } = credentials;
    this.#reconnect(TOKEN.test(password) ? { token: password } : credentials, expiresAt ?? null);
  }

  /**
   * Connects with the previous credentials, if any, and shows why a login has failed.
   * @param {string} error
   */
  connectAfter(error) {
    this.#endReason = error;
    this.#connection.connect();
  }

  /** Creates a personal token for the command line. */
  createOwnToken() {
    const of = this.#store.state.user.account;
    return this.#connection.request("token", { action: "create", of, label: "command line" });
  }

  /** Keeps the current token after the browser closes. This does not extend the token's lifetime. */
  stayLoggedIn() {
    this.#store.state.preferences.stayLoggedIn = true;
    this.#saveLogin();
    this.#store.save();
  }

  /** Returns the number of messages that a logout would discard, in all tabs. */
  countUnsent() {
    return savedOutbox.entries().length;
  }

  /**
   * Deletes all saved data, revokes the session token and reloads all tabs of this browser. A token
   * that the user has entered stays valid.
   */
  async logOut() {
    const { token } = this.#store.credentials;
    const isSessionToken = hasSessionToken(this.#store.state);
    this.#tabs.postMessage({ isLogout: true });
    this.#clear();
    const filesDeleted = deleteOrphanedFiles();
    await this.#hooks.beforeLogOut(isSessionToken);
    if (token && isSessionToken) {
      const isEnded = await this.#connection.request("token", { action: "delete", of: token }).then(
        () => true,
        () => endSession(token),
      );
      if (!isEnded) saveEndReason(STILL_VALID);
    }
    this.#connection.disconnect();
    for (const notification of await pushedNotifications()) notification.close();
    await filesDeleted;
    location.replace("/");
  }

  /**
   * Requests a new client name from the hub.
   * @param {string} name
   */
  async rename(name) {
    this.setName((await this.#connection.request("name", { name })).name);
  }

  /**
   * Records a client name that the hub has accepted.
   * @param {string} name
   */
  setName(name) {
    this.#store.state.user.name = name;
    this.#store.savedSession.name = name;
    this.#store.notify();
  }

  /**
   * @param {string} currentPassword
   * @param {string} newPassword
   */
  async changePassword(currentPassword, newPassword) {
    const { request } = this.#connection;
    await this.#provePassword(currentPassword);
    // The change revokes the token, which other tabs may report before the reply arrives.
    this.#isReplacingToken = true;
    try {
      await request("password", { password: newPassword }).catch((error) => {
        // Reconnect, so that the session is authenticated with its token again.
        this.#connection.connect();
        throw error;
      });
      await this.#exchangePassword(request);
      this.#hooks.afterPasswordChange();
    } finally {
      this.#isReplacingToken = false;
    }
  }

  /** Fetches whether the user has a second factor, and how many sessions besides this one. */
  async fetchOwnAccess() {
    const who = this.#store.state.user.account;
    const { accounts = [], tokens = [] } = await this.#connection.request("access", { who });
    return {
      hasSecondFactor: accounts[0]?.second_factor ?? false,
      otherSessionCount: otherSessions(this.#store.state, tokens).length,
    };
  }

  /**
   * Checks the password, and returns a new secret. Nothing changes until it is turned on.
   * @param {string} password
   */
  prepareSecondFactor(password) {
    return this.#totp(password, { action: "setup" });
  }

  /**
   * Returns the recovery codes.
   * @param {string} password
   * @param {string} secret
   * @param {string} code
   */
  async turnOnSecondFactor(password, secret, code) {
    const reply = await this.#totp(password, { action: "on", secret, code });
    return reply.recovery_codes;
  }

  /** @param {string} password */
  async turnOffSecondFactor(password) {
    await this.#totp(password, { action: "off" });
  }

  /** @param {Partial<Preferences>} changes */
  setPreferences(changes) {
    Object.assign(this.#store.state.preferences, changes);
    this.#store.notify();
    this.#store.save();
  }

  /** Whether the credentials are a token with which this browser has loaded data. */
  get #hasLogin() {
    const { state, savedSession } = this.#store;
    return state.hasToken && Boolean(savedSession.owner) && !this.#isLoggingIn;
  }

  /**
   * @param {Credentials} credentials
   * @param {number | null} expiresAt In Unix milliseconds.
   */
  #reconnect(credentials, expiresAt) {
    this.#endReason = "";
    this.#store.credentials = credentials;
    this.#store.savedSession.name = undefined;
    this.#store.state.loginExpiresAt = expiresAt;
    this.#connection.connect();
  }

  /**
   * Authenticates the connection with the password instead of its token, which is not enough to
   * change the password or the second factor.
   * @param {string} password
   */
  async #provePassword(password) {
    const name = this.#store.state.user.account;
    await this.#connection.request("login", { name, password }).catch((error) => {
      if (needsCode(error)) throw new Error(NEEDS_SESSION);
      throw hasCode(error, "not-allowed") ? new Error("The current password is incorrect.") : error;
    });
  }

  /**
   * Runs `totp` under the password, and then returns to the token.
   * @param {string} password
   * @param {Commands["totp"]["args"]} args
   */
  async #totp(password, args) {
    const { request } = this.#connection;
    await this.#provePassword(password);
    try {
      return await request("totp", args);
    } finally {
      await request("login", this.#store.credentials).catch(() => this.#connection.connect());
    }
  }

  /** Switches to the login that another tab has saved. Returns whether there is a new one. */
  #adoptLogin() {
    const { token, expiresAt = null, isPersistent = false } = loadLogin();
    if (!token || this.#isEnding) return false;
    this.#store.state.preferences.stayLoggedIn = isPersistent;
    if (token === this.#store.credentials.token) return false;
    this.#isLoggingIn = false;
    this.#reconnect({ token }, expiresAt);
    return true;
  }

  /** Clears this tab, because another one is logging out. */
  #followLogOut() {
    this.#clear();
    this.#connection.disconnect();
    location.replace("/");
  }

  /**
   * Deletes the data of a login that was revoked or has expired, and reloads the page. The device
   * and the notifications of open alerts remain, so that an expiry does not stop anybody's pages.
   * @param {string} reason
   * @param {{ isExpiry?: boolean, hadInput?: boolean }} details `hadInput` means that another tab
   *   has found drafts or unsent messages.
   */
  async #end(reason, { isExpiry = false, hadInput = false }) {
    // Another tab may have replaced the token, as it does when it changes the password.
    if (this.#isEnding || this.#adoptLogin()) return;
    hadInput ||= hasUnsentInput();
    if (isExpiry) setInputAside();
    this.#clear(this.#store.state.preferences);
    this.#connection.disconnect();
    const fate = isExpiry ? INPUT_KEPT : INPUT_DELETED;
    saveEndReason(hadInput ? `${reason.replace(/\.$/, "")}. ${fate}` : reason);
    this.#tabs.postMessage({ reason, isExpiry, hadInput, token: this.#store.credentials.token });
    await deleteOrphanedFiles();
    for (const notification of await pushedNotifications()) {
      if (!notification.data?.ackUrl) notification.close();
    }
    // A link that the user has just opened must still work after the login.
    if (this.#wasOnline) history.replaceState(null, "", "/");
    location.reload();
  }

  /** @param {Preferences} [preferences] The preferences to keep. */
  #clear(preferences) {
    this.#isEnding = true;
    clearStorage(preferences);
    this.#store.emit("sessionEnded");
  }

  /**
   * Sends `hello` with the saved name, or without it if the name is taken.
   * @param {Request} request
   */
  async #hello(request) {
    const store = this.#store;
    // A code works once, so a reconnect must not send it again.
    const { code, ...credentials } = store.credentials;
    store.credentials = credentials;
    /** @param {string} [name] @param {string} [code] */
    const hello = (name, code) =>
      request("hello", {
        client: CLIENT_NAME,
        ids: true,
        tz: localZone(),
        name,
        code,
        ...credentials,
      });
    try {
      return await hello(store.savedSession.name, code).catch((error) => {
        if (!hasCode(error, "name-taken")) throw error;
        store.setError(errorMessage(error));
        return hello();
      });
    } catch (error) {
      if (hasCode(error, "not-allowed") && store.state.hasToken && !this.#isLoggingIn) {
        const reason = isRevoked(error) ? LOGGED_OUT : errorMessage(error);
        if (this.#hasLogin) this.#end(reason, { isExpiry: hasExpired(error) });
        else if (!this.#adoptLogin()) saveLogin({});
      }
      if (needsCode(error))
        this.promptLogin(code ? errorMessage(error) : "", { asksForCode: true });
      else if (!hasCode(error, DISCONNECTED)) this.promptLogin(errorMessage(error));
      throw error;
    }
  }

  /**
   * Subscribes to all conversations. Returns whether the hub permitted at least one request.
   * @param {Request} request
   */
  async #resubscribe(request) {
    const { state } = this.#store;
    const results = await this.#sync.handshake(request);
    // On a new device, the account's conversations were unknown until now.
    if (!state.current.key && state.conversations.size) this.#navigation.route();
    if (!state.current.key) results.push(await this.#navigation.loadStartPage(request));
    if (results.includes("accepted")) return true;
    if (results.includes("rejected")) return false;

    // No request was sent, because direct conversations need no subscription. Test the permissions
    // with another command.
    return request("channels", { sample: 0 }).then(
      () => true,
      (error) => !hasCode(error, "not-allowed"),
    );
  }

  /**
   * Creates a token on a connection that logged in with a password, and discards the password.
   * @param {Request} request
   */
  async #exchangePassword(request) {
    const { user, preferences } = this.#store.state;
    preferences.lastAccount = user.account ?? "";
    const days = preferences.stayLoggedIn ? 90 : 1;
    const { token } = await request("token", {
      action: "create",
      of: user.account,
      label: "web client",
      expires: `${days}d`,
    });
    this.#store.credentials = { token };
    this.#store.state.loginExpiresAt = Date.now() + days * DAY_MS;
    this.#saveLogin();
    // Otherwise this connection would outlive the revocation of the token.
    await request("login", { token });
  }

  #saveLogin() {
    const { credentials, state } = this.#store;
    saveLogin({
      token: credentials.token,
      expiresAt: state.loginExpiresAt ?? undefined,
      isPersistent: state.preferences.stayLoggedIn,
    });
  }
}
