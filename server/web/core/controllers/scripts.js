// Gives a script a token for one channel, and waits for its first message.

/** @import { Connection } from "../connection.js" */
/** @import { ChannelMessageEvent, HubEvent } from "../events.js" */
/** @import { Store } from "../store.js" */
/** @import { SyncController } from "./sync.js" */

import { searchForm } from "../../lib/text.js";
import { hasCode } from "../connection.js";
import { channelKey } from "../names.js";
import { foldName } from "../people.js";

/**
 * @typedef {object} Script
 * @property {string} name The sender of its messages: a program, or the user's own account.
 * @property {string} [token] Absent on a hub without accounts.
 * @property {Promise<ChannelMessageEvent>} firstMessage
 */

/**
 * Returns the sender name for what the user has typed: `nightly-backup` for "Nightly backup".
 * @param {string} text
 */
function toSenderName(text) {
  const name = searchForm(text).replace(/\s+/g, "-");
  if (/^\w[\w.-]*$/.test(name)) return name;
  throw new Error("Use letters from A to Z, digits and dashes in the name, such as nas-backup.");
}

export class ScriptController {
  #store;
  #connection;
  #sync;
  /**
   * The latest script. Without a `sender`, any sender counts.
   * @type {{ channel: string, sender?: string, resolve: (event: ChannelMessageEvent) => void } | null}
   */
  #awaited = null;

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {SyncController} sync
   */
  constructor(store, connection, sync) {
    this.#store = store;
    this.#connection = connection;
    this.#sync = sync;
  }

  /**
   * Opens the dialog that connects a script.
   * @param {string} channel
   */
  prompt(channel) {
    this.#store.emit("showScriptDialog", channel);
  }

  /** @param {string} channel */
  fetchMembership(channel) {
    return this.#connection.request("members", { channel: `#${channel}` });
  }

  /**
   * Creates a token that can only write to the channel, and outlasts the user's login and password.
   * It is a program's if the user is an admin, and otherwise a personal one.
   * @param {{ channel: string, label: string, notifiesAll: boolean }} options
   * @returns {Promise<Script>}
   */
  async connect({ channel, label, notifiesAll }) {
    const { state, conversations } = this.#store;
    const { isAdmin, needsSetup, user } = state;
    const name = user.account && !isAdmin ? user.account : toSenderName(label);
    const token = needsSetup ? undefined : await this.#createToken(name, channel, label);

    const conversation = conversations.getOrCreate(channelKey(channel));
    await this.#sync.join(conversation);
    if (notifiesAll) await this.#sync.setNotify("all", conversation);
    /** @type {Script["firstMessage"]} */
    const firstMessage = new Promise((resolve) => {
      this.#awaited = { channel, sender: token && foldName(name), resolve };
    });
    return { name, token, firstMessage };
  }

  /** @param {HubEvent} event */
  handleEvent(event) {
    if (!this.#awaited || event.event !== "message" || event.headers?.typed) return;
    const { channel, sender, resolve } = this.#awaited;
    if (event.channel !== channel || (sender && foldName(event.from) !== sender)) return;
    this.#awaited = null;
    resolve(event);
  }

  /**
   * @param {string} account
   * @param {string} channel
   * @param {string} label
   */
  async #createToken(account, channel, label) {
    if (this.#store.state.isAdmin) await this.#addProgram(account, channel);
    const args = { of: account, label, can: `write=#${channel}` };
    return (await this.#connection.request("token", { ...args, action: "create" })).token;
  }

  /**
   * Adds the account of a program. One that was connected to this channel before is used again, as
   * when its command was lost, but no existing account gains a permission.
   * @param {string} name
   * @param {string} channel
   */
  async #addProgram(name, channel) {
    const { request } = this.#connection;
    const { private: isPrivate } = await this.fetchMembership(channel);
    // The members of a private channel must be allowed to read it. The token still cannot.
    const can = `${isPrivate ? "read-write" : "write"}=#${channel}`;
    try {
      await request("account", { action: "add", name, can });
    } catch (error) {
      if (!hasCode(error, "name-taken")) throw error;
      if (await this.#isProgramOf(name, channel)) return;
      throw new Error(`The name ${name} is taken. Choose another, such as ${name}-2.`);
    }
    if (isPrivate) {
      await request("private", { action: "add", channel: `#${channel}`, members: [name] });
    }
  }

  /**
   * Whether an account is a program that may write to a channel.
   * @param {string} name
   * @param {string} channel
   */
  async #isProgramOf(name, channel) {
    const { request } = this.#connection;
    const { accounts = [] } = await request("access");
    const account = accounts.find((it) => foldName(it.name) === name);
    if (account?.role !== "user" || account.password || account.sso) return false;
    const check = { who: name, permission: "write", subject: `#${channel}` };
    return (await request("access", check)).allowed;
  }
}
