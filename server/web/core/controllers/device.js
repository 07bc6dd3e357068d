// Registers this browser as a device: a contact method that uses Web Push.

/** @import { Connection } from "../connection.js" */
/** @import { ContactInfo } from "../protocol.js" */
/** @import { Obstacle } from "../push.js" */
/** @import { Store } from "../store.js" */
/** @import { NavigationController } from "./navigation.js" */
/** @import { OncallController } from "./oncall.js" */
/** @import { SessionController } from "./session.js" */

import { errorMessage } from "../../lib/format.js";
import { DISCONNECTED, hasCode } from "../connection.js";
import * as push from "../push.js";
import { loadDevice, onDeviceSaved, saveDevice } from "../storage.js";
import { warningText } from "../warnings.js";

/**
 * @typedef {object} DeviceState
 * @property {number | null} contactId This device's contact method, if the account has enabled it.
 * @property {Obstacle | null} obstacle
 * @property {boolean} isBusy Whether an action of the user is in progress.
 * @property {{ text: string, isError: boolean } | null} status The outcome of the last action.
 */
/**
 * @typedef {object} Controllers
 * @property {SessionController} session
 * @property {NavigationController} navigation
 * @property {OncallController} oncall
 */

/** A hub that does not respond must not keep the user from logging out. */
const PREVIEW_TIMEOUT_MS = 5000;
const REMOVED = "This device was removed from your contact methods, so it is no longer notified.";

export class DeviceController {
  #store;
  #connection;
  #controllers;
  /** Runs changes one at a time, so that a renewal cannot undo turning the device off. */
  #queue = Promise.resolve();

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {Controllers} controllers
   */
  constructor(store, connection, controllers) {
    this.#store = store;
    this.#connection = connection;
    this.#controllers = controllers;
  }

  /** Installs the service worker, and listens to it and to other tabs. */
  start() {
    this.#updateState();
    // The user may have changed the permission in the browser's settings.
    addEventListener("focus", () => this.#updateState());
    onDeviceSaved(() => this.#updateState());
    this.#store.on("contactsLoaded", (contacts) => {
      const { contactId } = this.#store.state.device;
      if (contactId && !contacts.some(({ id }) => id === contactId)) this.renew();
    });

    if (!("serviceWorker" in navigator)) return;
    // `enable` tries again and reports the error.
    push.registerWorker().catch(() => {});
    navigator.serviceWorker.onmessage = ({ data }) => {
      if (data.type === "subscriptionChanged") this.renew();
      else if (data.type === "navigate") this.#controllers.navigation.navigate(data.url);
    };
  }

  /** Asks for the permission and registers the device. Browsers require a click for this. */
  enable() {
    const permission = Notification.requestPermission();
    return this.#runAction("Not turned on", async () => {
      if ((await permission) === "denied") return;
      if ((await permission) !== "granted") throw new Error("you did not allow notifications");
      // A subscription that another account has left behind must not serve both accounts.
      if (loadDevice() && !this.#saved) await this.#forget();
      await this.#register();
      // A notification may be opened after the browser has closed.
      this.#controllers.session.stayLoggedIn();
    });
  }

  /**
   * Ends the subscription and deletes the contact method. Either stops the notifications.
   * @param {{ endsWithToken?: boolean }} options Set `endsWithToken` if the session's token is about
   *   to be revoked. That deletes the contact method too, without causing a security notice.
   */
  disable({ endsWithToken = false } = {}) {
    return this.#runAction("Not turned off", () =>
      endsWithToken ? this.#forget() : this.#remove(),
    );
  }

  /**
   * Returns the hub's warnings about the policies that would page fewer people without this device.
   * @returns {Promise<string | undefined>}
   */
  async previewDisable() {
    const { contactId } = this.#store.state.device;
    if (!contactId) return;
    const target = String(contactId);
    const preview = this.#controllers.oncall.contact({ action: "delete", target, dry_run: true });
    const timeout = new Promise((_, reject) => setTimeout(reject, PREVIEW_TIMEOUT_MS));
    const unknown = "The hub cannot say whether anything else pages you.";
    return Promise.race([preview, timeout]).then(warningText, () => unknown);
  }

  sendTest() {
    return this.#runAction("The test failed", async () => {
      const target = String(this.#saved?.contactId);
      const [result] = (await this.#controllers.oncall.contact({ action: "test", target })).results;
      if (!result?.accepted) throw new Error(result?.response ?? "the device is not registered");
      return "The push service accepted the test. It should appear in a moment.";
    });
  }

  /**
   * Registers an enabled device again, because its subscription, the hub's key or the user's token
   * may have changed. A device that was deleted is turned off instead.
   * @param {{ mayRecreate?: boolean }} options Set `mayRecreate` if the device may have been deleted
   *   with the token that this session has just replaced.
   */
  renew({ mayRecreate = false } = {}) {
    this.#updateState();
    return this.#enqueue(async () => {
      const saved = this.#saved;
      if (!saved) return;
      if (push.findObstacle() || Notification.permission !== "granted") {
        await this.#remove();
        return;
      }

      const { contacts } = await this.#connection.request("contacts", { person: saved.account });
      const contact = contacts.find(({ id }) => id === saved.contactId);
      const { key } = await this.#connection.request("pushkey");
      const subscription = await push.currentSubscription();
      // If the browser has replaced the subscription, or the hub its key, the hub may have dropped
      // the device although nobody has deleted it.
      const isSameSubscription =
        subscription?.endpoint === saved.endpoint && push.isForKey(subscription, key);
      if (!contact && isSameSubscription && !mayRecreate) {
        await this.#forget();
        this.#store.state.device.status = { text: REMOVED, isError: false };
        return;
      }

      if (contact?.state === "ended" && isSameSubscription) await push.unsubscribe();
      await this.#register(contact);
    }, "Could not renew this device's registration");
  }

  /** The saved registration, unless it belongs to another account. */
  get #saved() {
    const saved = loadDevice();
    return saved && saved.account === this.#store.state.user.account ? saved : null;
  }

  /** @param {ContactInfo} [previous] The device's contact method, whose options are kept. */
  async #register(previous) {
    const { account = "" } = this.#store.state.user;
    const subscription = await push.subscribe((await this.#connection.request("pushkey")).key);
    const { contact } = await this.#controllers.oncall.contact({
      action: "add",
      target: push.deviceTarget(subscription.toJSON(), location.origin),
      label: previous ? previous.label : push.deviceName(navigator),
      after: previous && `${previous.after_s}s`,
      priority: previous?.priority?.toString(),
      hours: previous?.hours,
      tz: previous?.tz,
    });

    const previousId = this.#saved?.contactId;
    saveDevice({ account, contactId: contact.id, endpoint: subscription.endpoint });
    if (previousId !== contact.id) await this.#deleteContact(previousId);
  }

  /**
   * Ignores errors, because the hub also ends a contact method once its subscription has ended.
   * @param {number | undefined} id
   */
  async #deleteContact(id) {
    if (!id) return;
    await this.#controllers.oncall
      .contact({ action: "delete", target: String(id) })
      .catch(() => {});
  }

  /** Unsubscribes first, because the hub sends a last push to a device that is deleted. */
  async #remove() {
    const id = this.#saved?.contactId;
    await this.#forget().finally(() => this.#deleteContact(id));
  }

  async #forget() {
    saveDevice(null);
    await push.unsubscribe();
  }

  /**
   * Runs an action of the user and displays its outcome.
   * @param {string} errorPrefix
   * @param {() => Promise<string | undefined> | Promise<void>} action Resolves to a status text.
   */
  async #runAction(errorPrefix, action) {
    const { device } = this.#store.state;
    device.isBusy = true;
    device.status = null;
    this.#store.notify();
    await this.#enqueue(async () => {
      const text = await action();
      device.status = text ? { text, isError: false } : null;
    }, errorPrefix);
    device.isBusy = false;
    this.#store.notify();
  }

  /**
   * @param {() => Promise<void>} change
   * @param {string} errorPrefix
   */
  #enqueue(change, errorPrefix) {
    const { device } = this.#store.state;
    this.#queue = this.#queue
      .then(change)
      .catch((error) => {
        // The next connection repeats a renewal.
        if (hasCode(error, DISCONNECTED) && !device.isBusy) return;
        device.status = { text: `${errorPrefix}: ${errorMessage(error)}`, isError: true };
      })
      .then(() => this.#updateState());
    return this.#queue;
  }

  #updateState() {
    const { device } = this.#store.state;
    device.contactId = this.#saved?.contactId ?? null;
    device.obstacle = push.findObstacle();
    this.#store.notify();
  }
}
