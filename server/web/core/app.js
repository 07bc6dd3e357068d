// Wires the connection, the store and the controllers together, and defines their interface to the
// views.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { On, State } from "./store.js" */

import { Connection } from "./connection.js";
import { DashboardController } from "./controllers/dashboard.js";
import { DeliveryController } from "./controllers/delivery.js";
import { DeviceController } from "./controllers/device.js";
import { MessageController } from "./controllers/messages.js";
import { NavigationController } from "./controllers/navigation.js";
import { SessionController } from "./controllers/session.js";
import { SlashCommandController } from "./controllers/slash-commands.js";
import { SubscriptionController } from "./controllers/subscriptions.js";
import { loadSnapshot } from "./storage.js";
import { Store } from "./store.js";

/**
 * The controller methods that views may call.
 * @typedef {object} Actions
 * @property {Pick<SessionController,
 *   "logIn" | "logOut" | "promptLogin" | "rename" | "changePassword" | "setPreferences">} session
 * @property {Pick<NavigationController,
 *   "navigate" | "open" | "openAt" | "openAdjacent" | "openNextUnread" | "leave" | "toggleMute"
 *   | "toggleExpanded" | "search" | "markReadIfViewing">} navigation
 * @property {Pick<SubscriptionController, "loadOlder" | "refreshDetails" | "refreshNames">
 *   } subscriptions
 * @property {Pick<MessageController,
 *   "setDraft" | "send" | "schedule" | "cancelScheduled" | "sendFiles" | "requireOnline">} messages
 * @property {Pick<SlashCommandController, "run">} commands
 * @property {Omit<DashboardController, "refresh">} dashboard
 * @property {Omit<DeliveryController, "refresh" | `handle${string}`>} delivery
 * @property {Pick<DeviceController, "enable" | "disable" | "sendTest">} device
 */
/** @typedef {DeepReadonly<State>} ReadonlyState */
/**
 * Everything that a view can access.
 * @typedef {Readonly<{ state: ReadonlyState, actions: Readonly<Actions>, on: On }>} ViewContext
 */

const DETAILS_POLL_INTERVAL_MS = 10_000;

/**
 * Creates the application. Call `start` once the views have subscribed to its events.
 * @param {() => boolean} isScrolledToEnd Whether the message list shows the newest message.
 * @returns {{ context: ViewContext, start: () => void }}
 */
export function createApp(isScrolledToEnd) {
  /** @type {Connection} */
  const connection = new Connection(`${location.origin.replace(/^http/, "ws")}/v1/connect`, {
    handshake: (request) => session.handshake(request),
    onReady() {
      if (store.state.page === "dashboard") dashboard.refresh();
      subscriptions.refreshDetails();
      subscriptions.refreshNames();
      delivery.handleReady();
      device.renew();
    },
    onEvent(event, size) {
      messages.handleEvent(event, size);
      session.handleEvent(event);
      delivery.handleEvent(event);
      store.notify();
    },
    onStatusChange: () => store.notify(),
  });

  const snapshot = loadSnapshot();
  const store = new Store(snapshot, connection);
  const dashboard = new DashboardController(store, connection);
  const subscriptions = new SubscriptionController(store, connection);
  const navigation = new NavigationController(store, connection, subscriptions, isScrolledToEnd);
  /** @type {SessionController} */
  const session = new SessionController(store, connection, subscriptions, navigation, {
    beforeLogOut: () => device.disable(),
    afterPasswordChange: () => device.renew({ mayRecreate: true }),
  });
  const delivery = new DeliveryController(store, connection);
  const device = new DeviceController(store, connection, { session, navigation, delivery });
  const messages = new MessageController(store, connection, subscriptions, navigation);
  const commands = new SlashCommandController(store, connection, {
    session,
    navigation,
    subscriptions,
    messages,
  });

  function start() {
    store.on("route", () => {
      if (store.state.page === "dashboard") dashboard.refresh();
      delivery.handleRoute();
    });
    addEventListener("popstate", () => navigation.route());
    addEventListener("focus", () => navigation.markReadIfViewing());
    addEventListener("pagehide", () => store.save());
    document.addEventListener("visibilitychange", () => {
      navigation.markReadIfViewing();
      delivery.refresh();
    });
    setInterval(() => {
      if (!document.hidden) subscriptions.refreshDetails();
    }, DETAILS_POLL_INTERVAL_MS);

    for (const message of snapshot.unsent) messages.resend(message);
    navigation.route();
    device.start();
    connection.connect();
  }

  const actions = {
    session,
    navigation,
    subscriptions,
    messages,
    commands,
    dashboard,
    delivery,
    device,
  };
  return { context: { state: store.state, actions, on: store.on }, start };
}
