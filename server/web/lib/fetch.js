// Requests that pass a login proxy in front of the hub.

/**
 * Sends a request to the hub. The browser adds the cookies and the `Authorization` header that a
 * login proxy needs, so the credentials for the hub are moved to a header of its own.
 * @param {string} url
 * @param {RequestInit} init
 */
export function fetchFromHub(url, init) {
  const headers = new Headers(init.headers);
  headers.set("X-Hubbub-Authorization", headers.get("Authorization") || "none");
  headers.delete("Authorization");
  headers.set("Time-Zone", Intl.DateTimeFormat().resolvedOptions().timeZone);
  return fetch(url, { ...init, headers });
}
