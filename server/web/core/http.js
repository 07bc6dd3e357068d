// Requests that use the HTTP API instead of the WebSocket.

/** @import { UploadedFile } from "./drafts.js" */
/** @import { SignupArgs } from "./protocol.js" */

import { fetchFromHub } from "../lib/fetch.js";

const DIAGNOSIS_TIMEOUT_MS = 10_000;
const LOGOUT_TIMEOUT_MS = 5000;
/** How the hub refuses an unknown origin, among others, and an unknown host. */
const WRONG_ADDRESS_STATUSES = [403, 421];

/** An error response from the hub. */
export class HttpError extends Error {
  /**
   * @param {number} status
   * @param {string} message
   */
  constructor(status, message) {
    super(message);
    this.status = status;
  }
}

/**
 * Sends an anonymous request, as a POST if there are `args`, and returns the reply. It does not use
 * the WebSocket, which is closed while a login is required. Throws an {@link HttpError} if the hub
 * refuses.
 * @param {string} path
 * @param {object} [args]
 */
export async function requestJson(path, args) {
  const init = { method: args ? "POST" : "GET", body: JSON.stringify(args) };
  const response = await fetchFromHub(path, init).catch(() => null);
  if (!response) throw new Error("the hub is unreachable");
  const reply = await response.json().catch(() => ({}));
  if (response.ok) return reply;
  throw new HttpError(response.status, reply.error ?? `HTTP status ${response.status}`);
}

/** Returns why a WebSocket has failed to open. Browsers do not say, so this asks over HTTP. */
export async function diagnoseConnection() {
  // Like a WebSocket and unlike a GET, a POST has an `Origin`, which the hub checks.
  const response = await fetchFromHub("/v1/ping", {
    method: "POST",
    redirect: "manual",
    signal: AbortSignal.timeout(DIAGNOSIS_TIMEOUT_MS),
  }).catch(() => null);
  const isHttps = location.protocol === "https:";
  if (!response) {
    if (!navigator.onLine) return "This device is not connected to a network.";
    // Browsers hide certificate errors from scripts.
    const certificate = isHttps ? ", or the browser does not accept its certificate" : "";
    return `The hub is down or unreachable${certificate}.`;
  }

  const { status } = response;
  /** @type {{ pong?: boolean, http?: number, error?: string } | null} */
  const reply = await response.json().catch(() => null);
  if (reply?.pong) {
    // Safari does not apply an exception for a certificate to WebSockets.
    const isSafari = isHttps && navigator.vendor?.startsWith("Apple");
    return (
      "The hub is running, but a proxy in front of it does not forward WebSockets. For nginx, add: " +
      "proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; " +
      "proxy_set_header Connection upgrade;" +
      (isSafari ? " If there is no proxy, Safari does not trust the hub's certificate." : "")
    );
  }
  if (reply?.http === status) {
    const refusal = `The hub refuses the connection: ${reply.error}.`;
    if (!WRONG_ADDRESS_STATUSES.includes(status)) return refusal;
    return `${refusal} If it does not know this address, start it with --base-url ${location.origin} or, if that is a second address, name it in --allow-origin.`;
  }
  if (status >= 500) return `The hub is down, or its proxy cannot reach it (status ${status}).`;
  return "A proxy or the network answers in place of the hub. It may want you to log in.";
}

/**
 * Creates an account or, given only a token, checks the invitation.
 * @param {SignupArgs} args
 */
export const signUp = (args) => requestJson("/v1/signup", args);

/**
 * Whether the hub has an account with this name and password.
 * @param {string} name
 * @param {string} password
 */
export async function hasAccount(name, password) {
  const bytes = new TextEncoder().encode(`${name}:${password}`);
  const headers = { Authorization: `Basic ${btoa(String.fromCharCode(...bytes))}` };
  const body = JSON.stringify({ who: name });
  /** @type {{ accounts?: unknown[] }} */
  const reply = await fetchFromHub("/v1/access", { method: "POST", headers, body })
    .then((response) => response.json())
    .catch(() => ({}));
  // Success alone proves nothing, because a hub without accounts ignores the password.
  return Boolean(reply.accounts?.length);
}

/**
 * Ends a session without logging in, which also works during a ban. Returns whether it is over.
 * @param {string} token
 */
export async function endSession(token) {
  try {
    const response = await fetchFromHub("/v1/token", {
      method: "POST",
      body: JSON.stringify({ action: "delete", of: token }),
      redirect: "error",
      signal: AbortSignal.timeout(LOGOUT_TIMEOUT_MS),
    });
    // The hub asks for a login if the session is already over.
    return response.ok || response.headers.get("Hubbub-Login") === "required";
  } catch {
    return false;
  }
}

/**
 * Uploads a file and returns the value for its `attachment` header.
 * @param {File} file
 * @param {string} subject The destination: a channel or `person:NAME`.
 * @param {string} [token]
 */
export async function uploadFile(file, subject, token) {
  const url = `/v1/file?${new URLSearchParams({ for: subject, filename: file.name })}`;
  const headers = token ? { Authorization: `Bearer ${token}` } : undefined;
  /** @type {{ attachment?: UploadedFile, error?: string }} */
  const reply = await fetchFromHub(url, { method: "PUT", headers, body: file })
    .then((response) => response.json())
    .catch(() => ({}));
  if (!reply.attachment) throw new Error(reply.error ?? "the hub is unreachable");
  return reply.attachment;
}
