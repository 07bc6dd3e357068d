// Creates an account from an invitation link, `/?invite#TOKEN`, and logs in to it.

/** @import { Store } from "../store.js" */
/** @import { NavigationController } from "./navigation.js" */
/** @import { SessionController } from "./session.js" */

import { errorMessage } from "../../lib/format.js";
import { HttpError, signUp } from "../http.js";

/**
 * @typedef {object} Invitation
 * @property {"checking" | "valid" | "invalid" | "unchecked" | "accepted"} status An invitation is
 *   "unchecked" if the hub could not be asked, and "accepted" until the login completes.
 * @property {string} [error] Why it is unchecked.
 */

/**
 * Whether the hub has rejected the request itself, so that repeating it cannot help.
 * @param {unknown} error
 */
const isRejection = (error) =>
  error instanceof HttpError && error.status < 500 && error.status !== 429;

export class SignupController {
  #store;
  #session;
  #navigation;
  #token = "";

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
    // The account exists, so the login form is the place to retry a failed login.
    on("showLogin", () => {
      if (state.invitation?.status === "accepted") this.#setInvitation(null);
    });
  }

  /** Opens the first of the invitation's channels once the new account has logged in. */
  handleReady() {
    if (this.#store.state.invitation?.status !== "accepted") return;
    this.#setInvitation(null);
    this.#navigation.openAt(0);
  }

  /** Asks the hub whether the invitation can still be used. */
  async check() {
    const token = this.#token;
    this.#setInvitation({ status: "checking" });
    /** @type {Invitation} */
    const result = await signUp({ token }).then(
      () => ({ status: "valid" }),
      (error) => ({
        status: isRejection(error) ? "invalid" : "unchecked",
        error: errorMessage(error),
      }),
    );
    if (token === this.#token && this.#store.state.invitation) this.#setInvitation(result);
  }

  /**
   * Creates the account and starts to log in. Throws if the hub rejects the values.
   * @param {{ name: string, displayName: string, password: string }} account
   */
  async accept({ name, displayName, password }) {
    await signUp({ token: this.#token, name, password, display_name: displayName || undefined });
    this.#token = "";
    history.replaceState(null, "", "/");
    this.#setInvitation({ status: "accepted" });
    this.#session.logIn({ name, password });
  }

  /** Moves the token from the address bar to the history entry, where it survives a reload. */
  #readLink() {
    if (!new URLSearchParams(location.search).has("invite")) {
      this.#store.state.invitation = null;
      return;
    }
    this.#token = location.hash.slice(1) || (history.state?.invitation ?? "");
    history.replaceState({ invitation: this.#token }, "", "/?invite");
    this.check();
  }

  /** @param {Invitation | null} invitation */
  #setInvitation(invitation) {
    this.#store.state.invitation = invitation;
    this.#store.notify();
  }
}
