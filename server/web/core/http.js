// Requests that use the HTTP API instead of the WebSocket.

/** @import { NewToken, SignupArgs, TokenArgs } from "./protocol.js" */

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
  // Without `omit`, a 401 response could open the browser's own password prompt.
  /** @type {RequestInit} */
  const init = { method: args ? "POST" : "GET", credentials: "omit", body: JSON.stringify(args) };
  const response = await fetch(path, init).catch(() => null);
  if (!response) throw new Error("the hub is unreachable");
  const reply = await response.json().catch(() => ({}));
  if (response.ok) return reply;
  throw new HttpError(response.status, reply.error ?? `HTTP status ${response.status}`);
}

/**
 * Creates an account or, given only a token, checks the invitation.
 * @param {SignupArgs} args
 */
export const signUp = (args) => requestJson("/v1/signup", args);

/**
 * Uploads a file and returns the value for its `attachment` header.
 * @param {File} file
 * @param {string} subject The destination: a channel or `person:NAME`.
 * @param {string} [token]
 */
export async function uploadFile(file, subject, token) {
  const url = `/v1/file?${new URLSearchParams({ for: subject, filename: file.name })}`;
  const headers = token ? { Authorization: `Bearer ${token}` } : undefined;
  /** @type {{ attachment?: { url: string }, error?: string }} */
  const reply = await fetch(url, { method: "PUT", headers, body: file })
    .then((response) => response.json())
    .catch(() => ({}));
  if (!reply.attachment) throw new Error(reply.error ?? "the hub is unreachable");
  return reply.attachment;
}

/**
 * Creates a token with password authentication. The token remains valid after logout, unlike a
 * token that is created over the WebSocket.
 * @param {TokenArgs} args
 * @param {string} account
 * @param {string} password
 */
export async function createTokenWithPassword(args, account, password) {
  const utf8 = new TextEncoder().encode(`${account}:${password}`);
  const response = await fetch("/v1/token", {
    method: "POST",
    headers: { Authorization: `Basic ${btoa(String.fromCharCode(...utf8))}` },
    body: JSON.stringify({ action: "create", ...args }),
  });
  /** @type {NewToken & { error?: string }} */
  const reply = await response.json();
  if (!response.ok) throw new Error(reply.error);
  return reply;
}
