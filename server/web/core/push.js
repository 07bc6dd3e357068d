// The browser's side of Web Push: the service worker, the subscription, and its form as a target.

/** @typedef {"insecure" | "homeScreen" | "unsupported" | "denied"} Obstacle */

/** Browsers wait indefinitely if they cannot reach their push service. */
const SUBSCRIBE_TIMEOUT_MS = 30_000;

// User agent strings also name the products that they imitate, so the first match counts.
const BROWSERS = Object.entries({
  Edge: /Edg(A|iOS)?\//,
  Opera: /OPR\//,
  "Samsung Internet": /SamsungBrowser\//,
  Firefox: /Firefox\/|FxiOS\//,
  Chrome: /Chrome\/|CriOS\//,
  Safari: /AppleWebKit\//,
});
const SYSTEMS = Object.entries({
  iPhone: /iPhone/,
  iPad: /iPad/,
  Android: /Android/,
  ChromeOS: /CrOS/,
  Windows: /Windows/,
  macOS: /Macintosh/,
  Linux: /Linux/,
});

/** @typedef {Pick<Navigator, "userAgent" | "maxTouchPoints">} Agent */

/** @param {Agent} agent */
function systemOf({ userAgent, maxTouchPoints }) {
  const system = SYSTEMS.find(([, pattern]) => pattern.test(userAgent))?.[0];
  // An iPad reports itself as a Mac.
  return system === "macOS" && maxTouchPoints > 1 ? "iPad" : system;
}

/**
 * Returns a label such as "Firefox on Linux".
 * @param {Agent} agent
 */
export function deviceName(agent) {
  const browser = BROWSERS.find(([, pattern]) => pattern.test(agent.userAgent))?.[0] ?? "Browser";
  const system = systemOf(agent);
  return system ? `${browser} on ${system}` : browser;
}

/**
 * Returns the target of the contact method that leads to a subscription.
 * @param {PushSubscriptionJSON} subscription
 * @param {string} origin The origin that the links in notifications lead to.
 */
export function deviceTarget({ endpoint, keys = {} }, origin) {
  const fields = Object.entries({ p256dh: keys.p256dh, auth: keys.auth, origin });
  const fragment = fields.map(([key, value = ""]) => `${key}=${encodeURIComponent(value)}`);
  return `webpush:${endpoint}#${fragment.join("&")}`;
}

/**
 * Returns what prevents this browser from receiving pushes, if anything.
 * @returns {Obstacle | null}
 */
export function findObstacle() {
  if (!isSecureContext) return "insecure";
  if (!("serviceWorker" in navigator && "PushManager" in window && "Notification" in window)) {
    return /^iP/.test(systemOf(navigator) ?? "") ? "homeScreen" : "unsupported";
  }
  return Notification.permission === "denied" ? "denied" : null;
}

/** Installs or updates the service worker. Rejects if the browser does not permit one. */
export async function registerWorker() {
  await navigator.serviceWorker.register("/static/service-worker.js", { scope: "/" });
  return navigator.serviceWorker.ready;
}

/** Returns the browser's push subscription, or `null` if there is none. */
export async function currentSubscription() {
  const registration = await navigator.serviceWorker?.getRegistration("/");
  return (await registration?.pushManager?.getSubscription()) ?? null;
}

export async function unsubscribe() {
  await (await currentSubscription())?.unsubscribe();
}

/** @param {string} key In URL-safe Base64. */
function decodeKey(key) {
  const binary = atob(key.replaceAll("-", "+").replaceAll("_", "/"));
  return Uint8Array.from(binary, (char) => char.charCodeAt(0));
}

/**
 * @param {PushSubscription} subscription
 * @param {string} key The VAPID public key, in URL-safe Base64.
 */
export const isForKey = ({ options }, key) =>
  new Uint8Array(options.applicationServerKey ?? []).join() === decodeKey(key).join();

/**
 * Returns a subscription for the hub's key. A subscription for another key is replaced.
 * @param {string} key The VAPID public key, in URL-safe Base64.
 * @returns {Promise<PushSubscription>}
 */
export async function subscribe(key) {
  const { pushManager } = await registerWorker();

  const existing = await pushManager.getSubscription();
  if (existing && isForKey(existing, key)) return existing;
  await existing?.unsubscribe();

  return new Promise((resolve, reject) => {
    /** @param {string} reason */
    const fail = (reason) => reject(new Error(`the browser's push service failed (${reason})`));
    setTimeout(() => fail("no response"), SUBSCRIBE_TIMEOUT_MS);
    pushManager
      .subscribe({ userVisibleOnly: true, applicationServerKey: decodeKey(key) })
      .then(resolve, (error) => fail(error.message));
  });
}

/** Returns the notifications that the service worker is showing. */
export async function pushedNotifications() {
  const registration = await navigator.serviceWorker?.getRegistration("/").catch(() => null);
  return (await registration?.getNotifications?.().catch(() => null)) ?? [];
}
