// Creates an account from an invitation link, `/?invite#TOKEN`, and logs in to it. The set-up link,
// which creates the first admin, has the same form.

/** @import { Store } from "../store.js" */
/** @import { NavigationController } from "./navigation.js" */
/** @import { SessionController } from "./session.js" */

import { errorMessage } from "../../lib/format.js";
import { HttpError, hasAccount, signUp } from "../http.js";

/**
 * @typedef {object} Invitation
 * @property {"checking" | "valid" | "invalid" | "unchecked" | "accepted"} status An invitation is
 *   "unchecked" if the hub could not be asked, and "accepted" until the login completes.
 * @property {string} [error] Why it is unchecked.
 * @property {string} [invitedBy] The name to show for the admin who invites.
 * @property {string[]} [channels] Those that the account starts with.
 * @property {string} [setupCode] Present if the account is the first admin. Empty without a link.
 */

/**
 * Whether the hub has rejected the request itself, so that repeating it cannot help.
 * @param {unknown} error
 */
const isRejection = (error) =>
  error instanceof HttpError && error.status < 500 && error.status !== 429;

const SETUP_PREFIX = "setup_";
const SETUP_URL = "/?setup";

export class SignupController {
  #store;
  #session;
  #navigation;
  #token = "";
  /** Whether an account was created, and has yet to log in. */
  #isNewAccount = false;

  /**
   * @param {Store} store
   * @param {SessionController} session
   * @param {NavigationController} navigation
   */
  constructor(store, session, navigation) {
    this.#store = store;
    this.#session = session;
    this.#navigation = navigation;
  }

  start() {
    const { state, on } = this.#store;
    on("route", () => this.#readLink());
    on("showLogin", (error) => {
      // The account exists, so the login form is the place to retry a failed login.
      if (state.invitation?.status === "accepted") this.#setInvitation(null);
      // No password can exist yet.
      if (state.needsSetup && !state.invitation && !state.connection.isOnline && !error) {
        history.replaceState(null, "", SETUP_URL);
        this.#navigation.route();
      }
    });
  }

  /** Leads a new account to its first steps, once it has logged in. */
  handleReady() {
    if (this.#isNewAccount && this.#store.state.user.account) {
      this.#isNewAccount = false;
      history.replaceState(null, "", SETUP_URL);
      this.#navigation.route();
    }
    this.#offerSetup();
  }

  /** Asks the hub whether the invitation can still be used. */
  async check() {
    const token = this.#token;
    const setupCode = token.startsWith(SETUP_PREFIX) ? token : undefined;
    this.#setInvitation({ status: "checking" });
    /** @type {Invitation} */
    const result = await signUp({ token }).then(
      ({ invited_by, channels }) => ({
        status: "valid",
        invitedBy: invited_by,
        channels,
        setupCode,
      }),
      (error) => ({
        status: isRejection(error) ? "invalid" : "unchecked",
        error: errorMessage(error),
        setupCode,
      }),
    );
    if (token === this.#token && this.#store.state.invitation) this.#setInvitation(result);
  }

  /**
   * Creates the account and starts to log in. Throws if the hub rejects the values.
   * @param {{ name: string, displayName: string, password: string, code?: string }} account `code`
   *   is the set-up code, or the link that contains it.
   */
  async accept({ name, displayName, password, code }) {
    const token = code?.split("#").at(-1) ?? this.#token;
    try {
      await signUp({ token, name, password, display_name: displayName || undefined });
    } catch (error) {
      // An attempt whose reply was lost may have taken the name and used up the invitation. The
      // browser can repeat a request without telling.
      if (!isRejection(error) || !(await hasAccount(name, password))) throw error;
    }
    this.#token = "";
    this.#isNewAccount = true;
    history.replaceState(null, "", "/");
    this.#setInvitation({ status: "accepted" });
    this.#session.logIn({ name, password });
  }

  /** Moves the token from the address bar to the history entry, where it survives a reload. */
  #readLink() {
    if (!new URLSearchParams(location.search).has("invite")) {
      this.#store.state.invitation = null;
      this.#offerSetup();
      return;
    }
    this.#token = location.hash.slice(1) || (history.state?.invitation ?? "");
    history.replaceState({ invitation: this.#token }, "", "/?invite");
    this.check();
  }

  /** Shows the form of the first admin in place of the checklist, while there is no account. */
  #offerSetup() {
    const { needsSetup, page, invitation } = this.#store.state;
    if (needsSetup && page === "setup" && !invitation) {
      this.#setInvitation({ status: "valid", setupCode: "" });
    }
  }

  /** @param {Invitation | null} invitation */
  #setInvitation(invitation) {
    this.#store.state.invitation = invitation;
    this.#store.notify();
  }
}
