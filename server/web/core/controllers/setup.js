// Runs the commands of the set-up checklist and of invitations.

/** @import { Connection } from "../connection.js" */
/** @import { InviteArgs } from "../protocol.js" */
/** @import { Store } from "../store.js" */
/** @import { PeopleController } from "./people.js" */

import { firstChannel } from "../setup.js";

/** The open checklist waits for things that happen elsewhere, so it polls. */
const POLL_INTERVAL_MS = 3000;

export class SetupController {
  #store;
  #connection;
  #people;

  /**
   * @param {Store} store
   * @param {Connection} connection
   * @param {PeopleController} people
   */
  constructor(store, connection, people) {
    this.#store = store;
    this.#connection = connection;
    this.#people = people;
  }

  start() {
    const poll = () => {
      const { page, connection } = this.#store.state;
      if (page !== "setup" || document.hidden || !connection.isOnline) return;
      this.refresh();
      this.#people.refresh();
    };
    this.#store.on("route", poll);
    setInterval(poll, POLL_INTERVAL_MS);
  }

  /** Reloads `state.setup`. On failure, the previous data stays. */
  async refresh() {
    const { state } = this.#store;
    const { request } = this.#connection;
    if (!state.isAdmin || !state.user.account) {
      state.setup = null;
      return;
    }
    const replies = await Promise.all([
      request("providers"),
      request("history", { channel: firstChannel(state), limit: 1 }),
    ]).catch(() => null);
    if (!replies) return;
    const [{ providers }, { messages }] = replies;
    state.setup = { mail: providers.find(({ kind }) => kind === "mail"), message: messages[0] };
    this.#store.emit("change");
  }

  /** Returns a token that can only publish to the first channel, for a day. */
  async createFirstToken() {
    const { token } = await this.#connection.request("token", {
      action: "create",
      of: this.#store.state.user.account,
      label: "first message",
      expires: "1d",
      can: `write=${firstChannel(this.#store.state)}`,
    });
    return token;
  }

  /** Opens an alert in the first channel, which pages like any other. */
  async sendTestPage() {
    await this.#connection.request("alert", {
      action: "open",
      channel: firstChannel(this.#store.state),
      // An acknowledged alert with the same key would not page again.
      key: `test-${Date.now()}`,
      text: "This is a test page",
      priority: "5",
    });
    await this.refresh();
  }

  async fetchInvitations() {
    return (await this.#connection.request("invites")).invites;
  }

  /** @param {InviteArgs} args */
  async createInvitation(args) {
    await this.#connection.request("invite", { ...args, action: "create" });
  }

  /** @param {string} id */
  async deleteInvitation(id) {
    await this.#connection.request("invite", { label: id, action: "delete" });
  }

  /**
   * Returns the rows of a QR code, in which `1` is a dark module.
   * @param {string} text
   */
  async fetchQrCode(text) {
    return (await this.#connection.request("qr", { text })).rows;
  }
}
