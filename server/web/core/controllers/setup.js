// Runs the commands of the set-up checklist and of invitations.

/** @import { Changes } from "../changes.js" */
/** @import { Connection } from "../connection.js" */
/** @import { InviteArgs } from "../protocol.js" */
/** @import { Store } from "../store.js" */
/** @import { PeopleController } from "./people.js" */

import { firstChannel } from "../setup.js";

/** How far back to look for a message among those of test pages. */
const HISTORY_LIMIT = 30;
const TEST_PAGE_KEY = "test-page";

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

  /** @param {Changes} changes */
  start(changes) {
    changes.watch({
      kinds: ["database", "clients"],
      intervalMs: 3000,
      reload: () => Promise.all([this.refresh(), this.#people.refresh()]),
      isNeeded: () => !document.hidden && this.#store.state.page === "setup",
    });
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
      request("history", { channel: firstChannel(state), limit: HISTORY_LIMIT }),
    ]).catch(() => null);
    if (!replies) return;
    const [{ providers }, { messages }] = replies;
    state.setup = {
      mail: providers.find(({ kind }) => kind === "mail"),
      message: messages.filter(({ headers }) => !headers?.alert).at(-1),
    };
    this.#store.emit("change");
  }

  /** Opens an alert in the first channel, which pages like any other, and returns it. */
  async sendTestPage() {
    const { request } = this.#connection;
    const channel = firstChannel(this.#store.state);
    const key = TEST_PAGE_KEY;
    // Reporting an unresolved alert again would not page.
    const [previous] = (await request("alerts", { match: channel, key })).alerts;
    if (previous && previous.state !== "resolved") {
      await request("alert", { action: "resolve", channel, alert_id: previous.id });
    }
    const text = "This is a test page";
    await request("alert", { action: "open", channel, key, text, priority: "5" });
    const [alert] = (await request("alerts", { match: channel, key })).alerts;
    if (!alert) throw new Error("The hub did not open the alert.");
    return alert;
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
