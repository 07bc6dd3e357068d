// The service worker: shows push notifications, handles their clicks, and serves an offline page.
//
// It caches nothing and has no credentials. It is a classic script without imports, because older
// browsers with Web Push do not support module workers.

/** @typedef {NotificationOptions & Record<string, unknown>} Options */

const worker = /** @type {ServiceWorkerGlobalScope} */ (/** @type {unknown} */ (self));

const IMAGES = { icon: "/static/icons/192.png", badge: "/static/icons/badge.png" };
const ACK_ACTION = { action: "ack", title: "Acknowledge" };
/** Precedes the choice in the action of a button that answers a question. */
const ANSWER_PREFIX = "answer:";
/** The statuses of an answer to a question that has ended in another way. */
const LATE_STATUSES = [409, 410];
const ACK_TIMEOUT_MS = 15_000;
/** Matches the paths of the web client: the root, or one channel name. */
const CLIENT_PATH = /^\/[^/]*$/;

/**
 * This page also hides the browser's warning about a certificate. Its link is not intercepted.
 * A script reloads it, because a `refresh` only scrolls if the URL has a fragment.
 */
const OFFLINE_PAGE = `<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width, initial-scale=1">
<meta name="color-scheme" content="light dark">
<script>setTimeout(() => location.reload(), 10000)</script>
<title>Offline · Hubbub</title>
<body style="max-width: 26rem; margin: 25vh auto 0; padding: 0 1.5rem; font: 1rem/1.5 system-ui">
<h1>The hub is unreachable</h1>
<p>Check your connection. This page tries again every 10 seconds.</p>
<p><a href="/v1/health">Test the address</a> to see the cause, such as an expired certificate.</p>
</html>`;

/** @param {unknown} value */
const stringOrEmpty = (value) => (typeof value === "string" ? value : "");

/**
 * Parses an absolute URL. Returns `undefined` unless it is one of the web.
 * @param {unknown} value
 */
function webUrl(value) {
  try {
    const url = new URL(stringOrEmpty(value));
    return /^https?:$/.test(url.protocol) ? url : undefined;
  } catch {
    return undefined;
  }
}

/**
 * Returns the buttons of a push that open a link.
 * @param {unknown} actions
 */
function linkButtons(actions) {
  return (Array.isArray(actions) ? actions : []).flatMap((button, index) => {
    const url = webUrl(button?.navigate)?.href;
    return url ? [{ action: `link-${index}`, title: stringOrEmpty(button.title), url }] : [];
  });
}

/**
 * Returns a button for each choice of a question, or else one that acknowledges.
 * @param {unknown} choices
 */
function responseButtons(choices) {
  if (!Array.isArray(choices)) return [ACK_ACTION];
  return choices.map(stringOrEmpty).map((title) => ({ action: ANSWER_PREFIX + title, title }));
}

/**
 * Returns the notification in a declarative push message, or an empty object if it is malformed.
 * @param {PushMessageData | null} data
 */
function parsePush(data) {
  try {
    return data?.json().notification ?? {};
  } catch {
    return {};
  }
}

/**
 * Shows a notification for every push, even a malformed one. Browsers end a subscription whose
 * pushes show nothing.
 * @param {PushMessageData | null} pushData
 */
async function showPush(pushData) {
  const push = parsePush(pushData);
  const { title, body, navigate, tag, silent, timestamp, requireInteraction, renotify } = push;
  const ackUrl = webUrl(push.data?.ack_url);
  const canAck = ackUrl?.href.startsWith(`${worker.location.origin}/v1/ack/`);
  const choices = push.data?.choices;
  const links = linkButtons(push.actions);
  const buttons = links.map((link) => ({ action: link.action, title: link.title }));

  /** @type {Options} */
  const options = {
    ...IMAGES,
    icon: webUrl(push.icon)?.href ?? IMAGES.icon,
    image: webUrl(push.image)?.href,
    body: stringOrEmpty(body) || (title ? "" : "You have a new notification."),
    tag: stringOrEmpty(tag),
    silent: silent === true ? true : null,
    timestamp: Number.isFinite(timestamp) ? timestamp : Date.now(),
    requireInteraction: requireInteraction === true,
    // `showNotification` rejects `renotify` without a tag.
    renotify: renotify === true && stringOrEmpty(tag) !== "",
    actions: canAck ? [...responseButtons(choices), ...buttons] : buttons,
    data: {
      url: webUrl(navigate)?.href,
      ackUrl: canAck ? ackUrl?.href : undefined,
      links,
      choices,
    },
  };
  const heading = stringOrEmpty(title) || "Hubbub";
  await worker.registration
    .showNotification(heading, options)
    .catch(() => worker.registration.showNotification(heading, { body: options.body }));
}

/**
 * Acknowledges a page, or gives the `answer` to its question. Unless that has simply acknowledged one
 * alert, shows the notification again with the outcome.
 * @param {Notification} notification
 * @param {string} [answer]
 */
async function respond({ title, tag, data }, answer) {
  const query = answer ? `?answer=${encodeURIComponent(answer)}` : "";
  const response = await fetch(data.ackUrl + query, {
    method: "POST",
    headers: { Accept: "text/plain" },
    redirect: "manual",
    signal: AbortSignal.timeout(ACK_TIMEOUT_MS),
  }).catch(() => null);
  if (response && (response.ok || LATE_STATUSES.includes(response.status))) {
    const body = await response.text();
    if (body === "Acknowledged.") return;
    await worker.registration.showNotification(title, { ...IMAGES, body, tag, silent: true, data });
    return;
  }

  /** @type {Options} */
  const options = {
    ...IMAGES,
    body: `Not ${answer ? "answered" : "acknowledged"}: ${describeFailure(response)}.`,
    tag,
    requireInteraction: true,
    actions: responseButtons(data.choices),
    data,
  };
  await worker.registration.showNotification(title, options);
}

/** @param {Response | null} response */
function describeFailure(response) {
  if (!response) return "the hub is unreachable";
  // The hub itself never asks for a login here, but a proxy in front of it may.
  if (response.type === "opaqueredirect" || response.status === 401) return "tap here to log in";
  return `the hub responded with status ${response.status}`;
}

const openWindows = () => worker.clients.matchAll({ type: "window", includeUncontrolled: true });

/** @param {string} url */
function isClientUrl(url) {
  const { origin, pathname } = new URL(url);
  return origin === worker.location.origin && CLIENT_PATH.test(pathname);
}

/**
 * Shows a URL. For a page of the web client, it uses an open window if possible.
 * @param {string} url
 */
async function openUrl(url) {
  const windows = await openWindows();
  const existing =
    windows.find((client) => client.url === url) ??
    windows.find((client) => isClientUrl(url) && isClientUrl(client.url));
  const focused = await existing?.focus().catch(() => null);
  // The page navigates by itself, because a reload would close its connection.
  if (focused) focused.postMessage({ type: "navigate", url });
  else await worker.clients.openWindow(url);
}

/** Has a page register the device again. Only pages have the credentials for that. */
async function requestRegistration() {
  const page = (await openWindows()).find((client) => isClientUrl(client.url));
  if (page) {
    page.postMessage({ type: "subscriptionChanged" });
    return;
  }

  // This fails if the subscription ended because the user revoked the permission.
  await worker.registration
    .showNotification("Notifications are paused", {
      ...IMAGES,
      body: "The browser has ended this device's subscription. Open Hubbub to renew it.",
      tag: "subscription",
      requireInteraction: true,
    })
    .catch(() => {});
}

const offlineResponse = () =>
  new Response(OFFLINE_PAGE, {
    status: 503,
    headers: {
      "Content-Type": "text/html; charset=utf-8",
      "Content-Security-Policy":
        "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'",
    },
  });

worker.addEventListener("install", () => worker.skipWaiting());
worker.addEventListener("push", (event) => event.waitUntil(showPush(event.data)));
worker.addEventListener("pushsubscriptionchange", (event) =>
  event.waitUntil(requestRegistration()),
);

worker.addEventListener("notificationclick", (event) => {
  const { notification, action } = event;
  notification.close();
  /** @type {ReturnType<typeof linkButtons>} */
  const links = notification.data?.links ?? [];
  const link = links.find((it) => it.action === action);
  const url = link?.url ?? notification.data?.url ?? `${worker.location.origin}/`;
  const answer = action.startsWith(ANSWER_PREFIX) ? action.slice(ANSWER_PREFIX.length) : undefined;
  const isResponse = action === ACK_ACTION.action || answer;
  event.waitUntil(isResponse ? respond(notification, answer) : openUrl(url));
});

worker.addEventListener("fetch", (event) => {
  // Forwarding a request can change its `Sec-Fetch-*` headers, by which the hub detects cross-site
  // requests. Only the client's own page, which has no side effects, is therefore forwarded.
  const { request } = event;
  if (request.mode === "navigate" && request.method === "GET" && isClientUrl(request.url)) {
    event.respondWith(fetch(request).catch(offlineResponse));
  }
});
