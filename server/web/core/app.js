// Wires the connection, the store and the controllers together, and defines their interface to the
// views.

/** @import { DeepReadonly } from "../lib/types.js" */
/** @import { HubEvent } from "./events.js" */
/** @import { On, State } from "./store.js" */

import { Attention } from "./attention.js";
import { Backfill } from "./backfill.js";
import { Changes } from "./changes.js";
import { Connection } from "./connection.js";
import { AdminController } from "./controllers/admin.js";
import { ChannelController } from "./controllers/channels.js";
import { DeliveryController } from "./controllers/delivery.js";
import { DeviceController } from "./controllers/device.js";
import { DraftController } from "./controllers/drafts.js";
import { HistoryController } from "./controllers/history.js";
import { InboxController } from "./controllers/inbox.js";
import { MessageController } from "./controllers/messages.js";
import { NavigationController } from "./controllers/navigation.js";
import { OncallController } from "./controllers/oncall.js";
import { PeopleController } from "./controllers/people.js";
import { ScriptController } from "./controllers/scripts.js";
import { SearchController } from "./controllers/search.js";
import { SendingController } from "./controllers/sending.js";
import { SessionController } from "./controllers/session.js";
import { SetupController } from "./controllers/setup.js";
import { SignupController } from "./controllers/signup.js";
import { SlashCommandController } from "./controllers/slash-commands.js";
import { SsoController } from "./controllers/sso.js";
import { SubscriptionController } from "./controllers/subscriptions.js";
import { SyncController } from "./controllers/sync.js";
import { loadSnapshot } from "./storage.js";
import { Store } from "./store.js";

/**
 * The controller methods that views may call.
 * @typedef {object} Actions
 * @property {Pick<SessionController,
 *   "logIn" | "logOut" | "promptLogin" | "rename" | "changePassword" | "setPreferences"
 *   | "createOwnToken" | "fetchOwnAccess" | "prepareSecondFactor" | "turnOnSecondFactor"
 *   | "turnOffSecondFactor" | "countUnsent">} session
 * @property {Pick<SsoController, "findProvider" | "start">} sso
 * @property {Pick<NavigationController,
 *   "navigate" | "open" | "openAt" | "openAdjacent" | "openNextUnread" | "openMessage" | "leave"
 *   | "toggleExpanded" | "markSeen" | "markAllRead" | "resume">} navigation
 * @property {Pick<HistoryController, "open" | "showLatest" | "loadPage" | "fetchMessages">} history
 * @property {InboxController} inbox
 * @property {Pick<SearchController, "find" | "loadOlder">} search
 * @property {Pick<SyncController, "setNotify" | "toggleMute">} sync
 * @property {Pick<SubscriptionController, "refreshDetails" | "refreshNames">
 *   } subscriptions
 * @property {Pick<MessageController, "edit" | "delete">} messages
 * @property {Pick<DraftController,
 *   "update" | "attach" | "removeFile" | "beginEdit" | "endEdit" | "editedText"
 *   | "setEditedText">} drafts
 * @property {Pick<SendingController, "send" | "cancelScheduled" | "requireOnline">} sending
 * @property {Pick<SlashCommandController, "run">} commands
 * @property {Omit<ChannelController, "start" | `handle${string}`>} channels
 * @property {Omit<ScriptController, "handleEvent">} scripts
 * @property {Pick<PeopleController, "refresh" | "setDisplayName">} people
 * @property {Pick<SignupController, "check" | "accept">} signup
 * @property {Omit<SetupController, "start">} setup
 * @property {Omit<AdminController, "start" | "refresh">} admin
 * @property {Omit<DeliveryController, "start" | "refresh" | `handle${string}`>} delivery
 * @property {OncallController} oncall
 * @property {Pick<DeviceController, "enable" | "disable" | "previewDisable" | "sendTest">} device
 */
/** @typedef {DeepReadonly<State>} ReadonlyState */
/**
 * Everything that a view can access.
 * @typedef {Readonly<{ state: ReadonlyState, actions: Readonly<Actions>, on: On }>} ViewContext
 */

/** How often times such as "5 minutes ago" are rendered again. */
const CLOCK_INTERVAL_MS = 5000;

/**
 * Creates the application. Call `start` once the views have subscribed to its events.
 * @param {() => boolean} isScrolledToEnd Whether the message list shows the newest message.
 * @returns {{ context: ViewContext, start: () => void }}
 */
export function createApp(isScrolledToEnd) {
  /** @type {Connection} */
  const connection = new Connection(`${location.origin.replace(/^http/, "ws")}/v1/connect`, {
    handshake(request) {
      sync.handleOpen();
      return session.handshake(request);
    },
    onReady() {
      sending.resume();
      changes.handleReady();
      sync.handleReady();
      history.handleReady(isWatchingEnd());
      search.handleReady();
      admin.refresh();
      subscriptions.refreshDetails();
      subscriptions.refreshNames();
      people.refresh();
      channels.handleReady();
      signup.handleReady();
      setup.refresh();
      delivery.handleReady();
      device.renew();
      backfill.handleReady(store.state.serverAddresses ?? []);
    },
    onEvent: handleEvent,
    onWarning: (text) => store.emit("warning", text),
    onStatusChange: () => store.notify(),
  });

  const store = new Store(loadSnapshot(), connection);
  const drafts = new DraftController(store);
  const changes = new Changes(connection);
  const subscriptions = new SubscriptionController(store, connection);
  const sync = new SyncController(store, connection, subscriptions);
  const backfill = new Backfill(store.conversations, connection, {
    isOnline: () => store.state.connection.isOnline,
    deliver: (event) => handleEvent(event, JSON.stringify(event).length),
  });
  const history = new HistoryController(store, connection, sync);
  const search = new SearchController(store, connection);
  const loaders = { subscriptions, sync, history };
  const inbox = new InboxController(store, loaders);
  const attention = new Attention(() => navigation.resume());
  const isWatchingEnd = () => attention.isPresent && isScrolledToEnd();
  /** @type {NavigationController} */
  const navigation = new NavigationController(store, connection, loaders, {
    attention,
    isScrolledToEnd,
  });
  /** @type {SessionController} */
  const session = new SessionController(store, connection, sync, navigation, {
    beforeLogOut: (revokesToken) => device.disable({ endsWithToken: revokesToken }),
    afterPasswordChange: () => device.renew({ mayRecreate: true }),
  });
  const sso = new SsoController(store, session);
  const people = new PeopleController(store, connection);
  const channels = new ChannelController(store, connection, navigation);
  const scripts = new ScriptController(store, connection, sync);
  const signup = new SignupController(store, session, navigation);
  const setup = new SetupController(store, connection, people);
  const delivery = new DeliveryController(store, connection);
  const admin = new AdminController(store, connection, { delivery, people });
  const oncall = new OncallController(connection, delivery);
  const device = new DeviceController(store, connection, { session, navigation, oncall });
  const messages = new MessageController(store, connection, { sync, navigation });
  const sending = new SendingController(store, connection, { ...loaders, navigation, drafts });
  const commands = new SlashCommandController(store, connection, {
    ...loaders,
    session,
    navigation,
    drafts,
    delivery,
  });

  /**
   * @param {HubEvent} event
   * @param {number} size In characters.
   */
  function handleEvent(event, size) {
    if (changes.handleEvent(event) || backfill.handleNotice(event)) return;
    if (!sync.handleEvent(event)) messages.handleEvent(event, size);
    backfill.handleMessage(event);
    session.handleEvent(event);
    delivery.handleEvent(event);
    channels.handleEvent(event);
    scripts.handleEvent(event);
    store.notify();
  }

  function start() {
    const ssoLogin = sso.finish();
    session.start();
    subscriptions.start(changes);
    sync.start(changes);
    people.start(changes);
    search.start(changes);
    channels.start(changes);
    signup.start();
    setup.start(changes);
    delivery.start(changes);
    admin.start(changes);
    store.on("change", () => changes.update());
    store.on("route", () => delivery.handleRoute());
    addEventListener("popstate", () => navigation.route());
    attention.start();
    addEventListener("pagehide", () => {
      sync.sendMarkers();
      sending.handlePageHide();
      store.save();
    });
    document.addEventListener("visibilitychange", () => {
      sync.sendMarkers();
      changes.update();
    });
    setInterval(() => {
      if (!document.hidden) store.emit("change");
    }, CLOCK_INTERVAL_MS);

    sending.resume();
    navigation.route();
    device.start();
    if (!ssoLogin) connection.connect();
  }

  const actions = {
    session,
    sso,
    navigation,
    history,
    inbox,
    search,
    sync,
    subscriptions,
    messages,
    drafts,
    sending,
    commands,
    channels,
    scripts,
    people,
    signup,
    setup,
    admin,
    delivery,
    oncall,
    device,
  };
  return { context: { state: store.state, actions, on: store.on }, start };
}
