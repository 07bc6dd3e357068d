// Single sign-on: sends the tab to the identity provider, and logs in when it returns.

/** @import { Store } from "../store.js" */
/** @import { SessionController } from "./session.js" */

import { errorMessage } from "../../lib/format.js";
import { requestJson } from "../http.js";

/**
 * A login in progress. It is kept in the tab, so that no other site or browser can finish it.
 * @typedef {{ state: string, verifier: string, returnTo: string }} PendingLogin
 */

const CALLBACK_PATH = "/v1/sso/callback";
const PENDING_KEY = "sso";

export class SsoController {
  #store;
  #session;

  /**
   * @param {Store} store
   * @param {SessionController} session
   */
  constructor(store, session) {
    this.#store = store;
    this.#session = session;
  }

  /** Returns the host name of the identity provider, or `null` if the hub has none. */
  async findProvider() {
    const { issuer } = await requestJson("/v1/sso");
    return issuer ? new URL(issuer).hostname : null;
  }

  /** Leaves for the provider's login page. Throws if that is not possible. */
  async start() {
    const { url, verifier } = await requestJson("/v1/sso/start", {});
    const query = new URL(url).searchParams;
    const { origin } = new URL(query.get("redirect_uri") ?? "");
    if (origin !== location.origin) throw new Error(`Single sign-on works only at ${origin}.`);

    const pending = { state: query.get("state"), verifier, returnTo: location.href };
    sessionStorage.setItem(PENDING_KEY, JSON.stringify(pending));
    location.assign(url);
  }

  /**
   * If the provider has just sent the tab back, restores its earlier URL at once, and returns a
   * promise that resolves when the session has started to connect. Otherwise returns `null`.
   */
  finish() {
    if (location.pathname !== CALLBACK_PATH) return null;
    const query = new URLSearchParams(location.search);
    /** @type {PendingLogin | null} */
    const pending = JSON.parse(sessionStorage.getItem(PENDING_KEY) ?? "null");
    sessionStorage.removeItem(PENDING_KEY);
    history.replaceState(null, "", pending?.returnTo ?? "/");

    return this.#redeem(query, pending).then(
      ({ token, expires_at }) => this.#session.logIn({ token }, Date.parse(expires_at)),
      (error) => this.#session.connectAfter(`Single sign-on failed: ${errorMessage(error)}`),
    );
  }

  /**
   * Exchanges the provider's response for a token.
   * @param {URLSearchParams} query
   * @param {PendingLogin | null} pending
   */
  async #redeem(query, pending) {
    if (!pending || pending.state !== query.get("state")) {
      throw new Error("this login was already used, or started in another tab; log in again");
    }
    const error = query.get("error");
    const reason = query.get("error_description") ?? error;
    if (error === "invalid_scope") {
      throw new Error(`the provider rejects a scope (${reason}); an admin must set --oidc-scopes`);
    }
    if (reason !== null) throw new Error(reason);
    return requestJson("/v1/sso/finish", {
      code: query.get("code"),
      state: pending.state,
      verifier: pending.verifier,
      stay_logged_in: this.#store.state.preferences.stayLoggedIn,
    });
  }
}
